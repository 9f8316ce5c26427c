"""Syncs files by name, for callers that did not write them through a `File`."""

import errno
import os
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from trioetcd.storage.disk import syscalls
from trioetcd.util import file_checks

_SKIPPED_ERRNOS: Final = syscalls.UNSUPPORTED_ERRNOS | {
    *(errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.ENXIO),  # no file is there
    *(errno.EACCES, errno.EPERM),  # it is someone else's, like `lost+found` or the parent of a home directory
    *(errno.EROFS, errno.EBADF),  # its file system has nothing to sync, like a container's root
}


def make_durable(paths: Iterable[Path]) -> None:
    """Sync files and all directories that lead to them. For a missing file, that makes its deletion durable.

    Files are opened only for reading, so they may be read-only, and overlayfs does not copy them to its upper layer.
    Paths that this user or their file system cannot sync are skipped. Any other failure raises `OSError` with the path.
    """
    if sys.platform == "win32":  # it can sync neither a directory nor a file that is open for reading
        return
    directories: set[Path] = set()
    for path in paths:
        _sync(path)
        directories.update(path.parents)
    for directory in sorted(directories):
        with _if_possible(directory):
            if directory == Path() or file_checks.is_symlink(directory):
                directories.update(file_checks.real_path(directory).parents)
    for directory in sorted(directories, reverse=True):
        _sync(directory)


def _sync(path: Path) -> None:
    with _if_possible(path):
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)  # a named pipe would block
        try:
            syscalls.sync_all(descriptor)
        finally:
            os.close(descriptor)


@contextmanager
def _if_possible(path: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        if error.errno not in _SKIPPED_ERRNOS:
            raise OSError(error.errno, error.strerror, str(path)) from error
