"""The file operations that differ between Linux and macOS.

This module can be imported on Windows, where only in-memory members run.
"""

import errno
import os
import sys
from typing import Final

if sys.platform != "win32":
    import fcntl

UNSUPPORTED_ERRNOS: Final = frozenset({errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY, errno.ENOSYS, errno.EINVAL})
"""The errors with which different file systems and C libraries report that they lack an operation."""


def require_unix() -> None:
    """Raise `OSError` on Windows, which lacks positioned reads and writes, and `flock`."""
    if sys.platform == "win32":
        raise OSError(errno.ENOSYS, "this needs Unix file APIs; on Windows, use WSL or a container")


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
    """Extend a file with zeros. Without `fallocate` no space is reserved, so a full disk fails a later write."""
    if hasattr(os, "posix_fallocate") and not _is_fallocate_emulated(descriptor, size):
        try:
            os.posix_fallocate(descriptor, 0, size)
        except OSError as error:
            if error.errno not in UNSUPPORTED_ERRNOS:
                raise
    if os.fstat(descriptor).st_size < size:
        os.ftruncate(descriptor, size)


def _is_fallocate_emulated(descriptor: int, size: int) -> bool:
    """Where a file system lacks the system call, glibc writes to every block instead, which can take seconds."""
    import ctypes  # noqa: PLC0415 # client commands load this module too

    if (fallocate := getattr(ctypes.CDLL(None, use_errno=True), "fallocate64", None)) is None:
        return False
    has_failed = fallocate(descriptor, 0, ctypes.c_int64(0), ctypes.c_int64(min(size, 1))) != 0
    return has_failed and ctypes.get_errno() in UNSUPPORTED_ERRNOS


def lock_nowait(descriptor: int, *, shared: bool = False) -> None:
    """Lock a file until it is closed. Raises BlockingIOError if a conflicting lock is held.

    A file system without locks always causes ENOLCK, whichever error it reports.
    """
    require_unix()
    try:
        fcntl.flock(descriptor, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)
    except OSError as error:
        if error.errno in UNSUPPORTED_ERRNOS | {errno.ENOLCK}:
            raise OSError(errno.ENOLCK, f"the file system does not support flock ({error.strerror})") from error
        raise
