"""Counts the work that the server does in a block, so that tests of cost need no clock."""

import re
import sys
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from types import CodeType, FrameType
from typing import Any, Final

import trioetcd

Tracer = Callable[[FrameType, str, Any], Any]

BYTES_PER_UNIT: Final = 16
"""Reading this much from the engine counts like one bytecode."""

_PACKAGE: Final = Path(trioetcd.__file__).parent
_ENGINE: Final = str(_PACKAGE / "storage/engine/memory.py")
_SERVER: Final = (f"{_PACKAGE}/", "<proto ", "<log ")  # the package and its generated codecs
_NOT_SERVER: Final = (f"{_PACKAGE}/testing/", f"{_PACKAGE}/client/")


class Counts:
    """The bytecodes and calls of each function. Resuming a coroutine or a generator counts as a call."""

    def __init__(self) -> None:
        self._functions: dict[int, tuple[CodeType, list[int], Tracer]] = {}

    def trace(self, frame: FrameType, _event: str, _argument: Any) -> Tracer | None:
        """The function for `sys.settrace`."""
        code = frame.f_code
        _, counts, step = self._functions.get(id(code)) or self._add(code)
        counts[1] += 1
        frame.f_trace = step  # Python ignores the next line for a frame that has no tracer yet
        frame.f_trace_lines, frame.f_trace_opcodes = False, True
        return step

    def _add(self, code: CodeType) -> tuple[CodeType, list[int], Tracer]:
        counts = [0, 0]

        def step(_frame: FrameType, event: str, _argument: Any) -> None:
            if event == "opcode":
                counts[0] += 1

        found = self._functions[id(code)] = (code, counts, step)
        return found

    def by_function(self, without: tuple[str, ...] = ()) -> dict[str, list[int]]:
        """Return the bytecodes and calls of each function, by "module path:name", except under some paths."""
        found: dict[str, list[int]] = defaultdict(lambda: [0, 0])
        for code, (bytecodes, calls), _ in self._functions.values():
            if not code.co_filename.startswith(without):
                path = re.sub(r".*/(site-packages/|(?=trioetcd/)|(?=python3))", "", code.co_filename)
                total = found[f"{path}:{code.co_qualname}"]
                total[:] = total[0] + bytecodes, total[1] + calls
        return found


class Work(Counts):
    """The server's bytecodes, and the bytes that it reads from a `MemoryEngine`. Other work in C is invisible."""

    def __init__(self) -> None:
        super().__init__()
        self.read_bytes = 0

    @property
    def so_far(self) -> int:
        return sum(counts[0] for _, counts, _ in self._functions.values()) + self.read_bytes // BYTES_PER_UNIT

    @property
    def total(self) -> int:
        assert self.so_far, "nothing was counted"
        return self.so_far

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
    sys.settrace(work.trace)
    try:
        yield work
    finally:
        sys.settrace(former)
