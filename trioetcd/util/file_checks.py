"""Queries about files that never mistake an error for an answer.

Only ENOENT and ENOTDIR mean that a file is absent. Any other error, such as EIO, ESTALE or EACCES, is raised as
`OSError`, because a caller that took it for absence would create, overwrite or skip data.

The standard library's queries cannot be used for that reason, and `tests/repository/test_tidy.py` rejects them.
`os.path.exists`, `glob`, `os.walk`, `resolve` and the queries of `Path` all hide errors.
"""

import errno
import os
import re
import stat
from collections.abc import Callable
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final

_ABSENT: Final = (FileNotFoundError, NotADirectoryError)
_LINK_DEPTH_MAX: Final = 40  # as in Linux


def status_of(path: Path, *, follow_symlinks: bool = True) -> os.stat_result | None:
    """Return the result of `stat`, or None if there is no such file."""
    try:
        return path.stat(follow_symlinks=follow_symlinks)
    except (*_ABSENT, ValueError):  # no file has a name that cannot be encoded, or that contains a null character
        return None


def exists(path: Path) -> bool:
    """Follows symbolic links, so a dangling one does not exist."""
    return status_of(path) is not None


def is_directory(path: Path) -> bool:
    return _has_type(status_of(path), stat.S_ISDIR)


def is_file(path: Path) -> bool:
    return _has_type(status_of(path), stat.S_ISREG)


def is_socket(path: Path) -> bool:
    return _has_type(status_of(path), stat.S_ISSOCK)


def is_symlink(path: Path) -> bool:
    return _has_type(status_of(path, follow_symlinks=False), stat.S_ISLNK)


def is_mount(path: Path) -> bool:
    """Like `os.path.ismount`, this does not detect a bind mount within one file system."""
    status = status_of(path, follow_symlinks=False)
    if status is None or stat.S_ISLNK(status.st_mode):
        return False
    parent = _without_links(path / "..").stat()
    return status.st_dev != parent.st_dev or status.st_ino == parent.st_ino


def names_in(directory: Path) -> list[str]:
    """Return the sorted names in a directory, or an empty list if there is no such directory."""
    try:
        return sorted(os.listdir(directory))  # noqa: PTH208 # only the names are needed
    except _ABSENT:
        return []


def matching(directory: Path, pattern: str) -> list[Path]:
    """Return the sorted entries of a directory whose names match a shell pattern. No entry is examined."""
    return [directory / name for name in names_in(directory) if fnmatchcase(name, pattern)]


def files_in(directory: Path, *, own: re.Pattern[str]) -> list[Path]:
    """Return the regular files in a directory, which must exist.

    An entry that cannot be examined is an error only if its name matches `own`. Any other belongs to someone else, like
    a link into a directory that this user may not enter, and is left out.
    """
    files = []
    for path in sorted(directory.iterdir()):
        try:
            if is_file(path):
                files.append(path)
        except OSError:
            if own.fullmatch(path.name):
                raise
    return files


def real_path(path: Path) -> Path:
    """Return the absolute path without symbolic links. The file and its parents need not exist."""
    return Path(os.path.normpath(_without_links(path).absolute()))


def _without_links(path: Path, depth: int = 0) -> Path:
    """A relative path stays relative, because this user may not be allowed to enter the working directory's parents."""
    if depth > _LINK_DEPTH_MAX:
        raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), str(path))
    found = Path()
    for part in path.parts:
        found = Path(os.path.normpath(found / ("/" if part == "//" else part)))  # Python keeps two leading slashes
        if part != ".." and is_symlink(found):
            found = _without_links(found.parent / found.readlink(), depth + 1)
    return found


def _has_type(status: os.stat_result | None, is_type: Callable[[int], bool]) -> bool:
    return status is not None and is_type(status.st_mode)
