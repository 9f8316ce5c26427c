"""The file operations that differ between Linux and macOS.

This module can be imported on Windows, where only in-memory members run.
"""

from __future__ import annotations

import errno
import os
import sys
from typing import Final

if sys.platform != "win32":
    import fcntl

UNSUPPORTED_ERRNOS: Final = frozenset({errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY, errno.ENOSYS, errno.EINVAL})
"""The errors with which different file systems and C libraries report that they lack an operation."""


def sync_all(descriptor: int) -> None:
    """Make a file or directory durable, including its metadata."""
    if sys.platform == "darwin":
        # On macOS, fsync leaves the data in the drive's volatile cache.
        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
            return
        except OSError as error:
            # Fall back only if the file system lacks the command. After an I/O error, a second sync proves nothing.
            if error.errno not in UNSUPPORTED_ERRNOS:
                raise
    os.fsync(descriptor)


def sync_data(descriptor: int) -> None:
    """Make a file's contents and size durable."""
    if sys.platform != "darwin" and hasattr(os, "fdatasync"):
        os.fdatasync(descriptor)
    else:
        sync_all(descriptor)


def preallocate(descriptor: int, size: int) -> None:
    """Extend a file with zeros. Without `posix_fallocate` no space is reserved, so a full disk fails a later write."""
    if hasattr(os, "posix_fallocate"):
        try:
            os.posix_fallocate(descriptor, 0, size)
        except OSError as error:
            if error.errno not in UNSUPPORTED_ERRNOS:
                raise
    if os.fstat(descriptor).st_size < size:
        os.ftruncate(descriptor, size)


def lock_nowait(descriptor: int, *, shared: bool = False) -> None:
    """Lock a file until it is closed. Raises BlockingIOError if a conflicting lock is held."""
    if sys.platform == "win32":
        raise OSError(errno.ENOSYS, "data directories are not supported on Windows")
    fcntl.flock(descriptor, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)
