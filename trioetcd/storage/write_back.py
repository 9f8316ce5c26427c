"""Write-back of the page cache to the disk: Linux's `sync_file_range`, which Python does not have.

It starts the writing of a range's dirty pages, and need not wait for it. (`posix_fadvise` with DONTNEED starts it as
well, but then tries to drop the pages, and for those that are being written it may wait for every processor.)
"""

from __future__ import annotations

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
    """Let the disk begin with a range of a file, where the system can; elsewhere the next sync does it all.

    Whether it worked does not matter: whatever goes wrong with the writing, the sync that follows tells.
    """
    if _HINT is not None:
        _HINT(descriptor, offset, size_bytes, _WRITE)


def write_in_steps(descriptor: int) -> None:
    """Write a file back step by step, so that a sync of another one waits for a step and not for all. No sync.

    It follows a file that grows, to leave little to the sync; a log of LevelDB ends with its write buffer.
    Raises OSError: a failure that was waited for here is not told again by the sync that follows.
    """
    offset = 0
    while _HINT is not None and (status := os.fstat(descriptor)).st_nlink and offset + STEP_BYTES <= status.st_size:
        if _HINT(descriptor, offset, STEP_BYTES, _WRITE_AND_WAIT):
            error = ctypes.get_errno()
            if error in _UNSUPPORTED:
                return
            raise OSError(error, os.strerror(error))
        offset += STEP_BYTES
