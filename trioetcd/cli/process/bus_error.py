"""Reports SIGBUS, which the kernel sends when it cannot load a page of a memory-mapped file.

LevelDB maps its tables, so a truncated table or a failing disk would kill the process silently. This handler logs the
name of the file.

Python's signal handlers only run between bytecodes, and the faulting read never returns. The handler is therefore
installed through ctypes and runs in the faulting thread, which is inside LevelDB and holds neither the GIL nor the
allocator lock. If the handler faults or hangs, the process is still terminated.
"""

import ctypes
import os
import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from trioetcd.log import Logger

EXIT_CODE: Final = 1
_SECONDS_MAX: Final = 10
_HANDLER: Final = ctypes.CFUNCTYPE(None, ctypes.c_int)


@contextmanager
def explained_bus_errors(explain: Callable[[], str], log: Logger) -> Iterator[None]:
    """On SIGBUS during the block, log the result of `explain` and exit with `EXIT_CODE`."""
    set_handler = ctypes.CDLL(None).signal
    set_handler.argtypes = (ctypes.c_int, ctypes.c_void_p)
    set_handler.restype = ctypes.c_void_p

    def end(_: int) -> None:
        set_handler(signal.SIGBUS, None)  # restore the default, so that a second fault is fatal
        signal.alarm(_SECONDS_MAX)
        log.critical("cannot read a memory-mapped file (SIGBUS)", reason=explain())
        os._exit(EXIT_CODE)

    handler = _HANDLER(end)
    former = set_handler(signal.SIGBUS, ctypes.cast(handler, ctypes.c_void_p))
    try:
        yield
    finally:
        set_handler(signal.SIGBUS, former)
