"""Counts the work that the server does in a block, so that tests of cost need no clock."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import FrameType
from typing import Any, Final

import trioetcd
from bench.work.counting import Counts, Tracer

BYTES_PER_UNIT: Final = 16
"""Reading this much from the engine counts like one bytecode."""

_PACKAGE: Final = Path(trioetcd.__file__).parent
_ENGINE: Final = str(_PACKAGE / "storage/engine/memory.py")
_SERVER: Final = (f"{_PACKAGE}/", "<proto ", "<log ")  # the package and its generated codecs
_NOT_SERVER: Final = (f"{_PACKAGE}/testing/", f"{_PACKAGE}/client/")


class Work(Counts):
    """The server's bytecodes, and the bytes that it reads from a `MemoryEngine`. Other work in C is invisible."""

    def __init__(self) -> None:
        super().__init__()
        self.read_bytes = 0

    @property
    def total(self) -> int:
        bytecodes = sum(counts[0] for _, counts, _ in self._functions.values())
        assert bytecodes, "nothing was counted"
        return bytecodes + self.read_bytes // BYTES_PER_UNIT

    def trace(self, frame: FrameType, event: str, argument: Any) -> Tracer | None:
        path = frame.f_code.co_filename
        if path == _ENGINE:
            return self._trace_engine if frame.f_code.co_name in ("get", "_iterate") else None
        is_server = path.startswith(_SERVER) and not path.startswith(_NOT_SERVER)
        return super().trace(frame, event, argument) if is_server else None

    def _trace_engine(self, _frame: FrameType, event: str, result: Any) -> None:
        if event == "return" and result is not None:
            self.read_bytes += len(result if isinstance(result, bytes) else result[1])


@contextmanager
def counting() -> Iterator[Work]:
    """Count the work of this thread, in all of its tasks."""
    work, former = Work(), sys.gettrace()
    sys._getframe().f_trace_opcodes = True  # Python 3.12 reports no bytecodes unless some frame has asked first
    sys.settrace(work.trace)
    try:
        yield work
    finally:
        sys.settrace(former)
