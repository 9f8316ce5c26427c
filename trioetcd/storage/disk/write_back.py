"""Page cache writeback using Linux's `sync_file_range`, which Python does not expose.

It can start writing dirty pages without waiting. `posix_fadvise` with DONTNEED also starts writeback, but then tries to
evict the pages, which can require waiting for every CPU.
"""

import ctypes
import errno
import os
import sys
from collections.abc import Callable
from typing import Final

_WRITE: Final = 2  # SYNC_FILE_RANGE_WRITE
_WRITE_AND_WAIT: Final = 7  # with SYNC_FILE_RANGE_WAIT_BEFORE and _AFTER
_UNSUPPORTED: Final = frozenset({errno.ENOSYS, errno.EINVAL, errno.EOPNOTSUPP, errno.EPERM})
STEP_BYTES: Final = 1 << 20


def _find_hint() -> Callable[[int, int, int, int], int] | None:
    function = getattr(ctypes.CDLL(None, use_errno=True), "sync_file_range", None)
    if function is not None:
        function.argtypes = (ctypes.c_int, ctypes.c_int64, ctypes.c_int64, ctypes.c_uint)
        function.restype = ctypes.c_int
    return function


_HINT: Final = _find_hint() if sys.platform == "linux" else None


def begin_writing(descriptor: int, offset: int, size_bytes: int) -> None:
    """Start writeback for a range of a file, if the platform supports it.

    The result is ignored because the next fsync reports any write error.
    """
    if _HINT is not None:
        _HINT(descriptor, offset, size_bytes, _WRITE)


def write_in_slices(descriptor: int) -> None:
    """Write back a file in small slices, so that an fsync of another file waits for at most one slice.

    The caller must still fsync the file. Data appended during the call is included; a LevelDB log is bounded by the
    write buffer size, so the loop terminates. Raises OSError, because fsync will not report the same error again.
    """
    offset = 0
    while _HINT is not None and (status := os.fstat(descriptor)).st_nlink and offset + STEP_BYTES <= status.st_size:
        if _HINT(descriptor, offset, STEP_BYTES, _WRITE_AND_WAIT):
            error = ctypes.get_errno()
            if error in _UNSUPPORTED:
                return
            raise OSError(error, os.strerror(error))
        offset += STEP_BYTES
