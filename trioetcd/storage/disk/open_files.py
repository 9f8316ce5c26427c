"""Finds the process that writes to a file without holding a lock that this one could test."""

import os
import stat
from collections.abc import Collection
from pathlib import Path

from trioetcd.util import file_checks


def find_writer(paths: Collection[Path]) -> str | None:
    """Return the ID of a process that has one of these files open for writing.

    Only Linux has this information, and it hides the processes of other users and of other containers.
    """
    by_name = {path.name: path for path in paths}
    for process in filter(str.isdigit, _names_in("/proc") if by_name else ()):
        for descriptor in _names_in(f"/proc/{process}/fd"):
            link = f"/proc/{process}/fd/{descriptor}"
            try:
                # The name comes first, because `stat` on another process's file can hang on a dead network mount.
                path = by_name.get(os.readlink(link).rpartition("/")[2])  # noqa: PTH115 # a host may have a million
                if path is None or not os.lstat(link).st_mode & stat.S_IWUSR:
                    continue
                written = Path(link).stat()
            except OSError:  # the file has been closed since
                continue
            if (own := file_checks.status_of(path)) is not None and os.path.samestat(own, written):
                return process
    return None


def _names_in(directory: str) -> list[str]:
    try:
        return os.listdir(directory)  # noqa: PTH208 # only the names are needed
    except OSError:  # there is no /proc, or the process has exited or belongs to another user
        return []
