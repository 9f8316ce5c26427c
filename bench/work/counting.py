"""Counts the bytecodes and calls of each Python function, and the system calls of each member."""

from __future__ import annotations

import os
import re
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable
from pathlib import Path
from types import CodeType, FrameType
from typing import Any, Final

Tracer = Callable[[FrameType, str, Any], Any]

_HERE: Final = str(Path(__file__).parent)
_MARK: Final = "/counted-as/"
_LINE: Final = re.compile(rf'(\d+) +(\w+)\((?:"{_MARK}([^"]*)")?')
STRACE_OPTIONS: Final = ("-f", "-qq", "-e", "signal=none", "-e", "trace=!futex,pselect6,select,%memory,clock_gettime")
"""Leaves out the calls that lockstep itself makes, and those that depend on the allocator or the hardware."""


class Counts:
    """The work of one member. Resuming a coroutine or a generator counts as a call."""

    def __init__(self) -> None:
        self._functions: dict[int, tuple[CodeType, list[int], Tracer]] = {}

    def trace(self, frame: FrameType, _event: str, _argument: Any) -> Tracer | None:
        """The function for `sys.settrace`."""
        code = frame.f_code
        _, counts, step = self._functions.get(id(code)) or self._add(code)
        counts[1] += 1
        frame.f_trace_lines, frame.f_trace_opcodes = False, True
        return step

    def _add(self, code: CodeType) -> tuple[CodeType, list[int], Tracer]:
        counts = [0, 0]

        def step(_frame: FrameType, event: str, _argument: Any) -> None:
            if event == "opcode":
                counts[0] += 1

        found = self._functions[id(code)] = (code, counts, step)
        return found

    def by_function(self) -> dict[str, list[int]]:
        """Return the bytecodes and calls of each function, by "module path:name"."""
        found: dict[str, list[int]] = defaultdict(lambda: [0, 0])
        for code, (bytecodes, calls), _ in self._functions.values():
            if not code.co_filename.startswith(_HERE):
                path = re.sub(r".*/(site-packages/|(?=trioetcd/)|(?=python3))", "", code.co_filename)
                total = found[f"{path}:{code.co_qualname}"]
                total[:] = total[0] + bytecodes, total[1] + calls
        return found


def layer_of(function: str) -> str:
    """Return the package of trioetcd, or the library, that a key of `Counts.by_function` belongs to."""
    first, *rest = function.partition(":")[0].removesuffix(".py").split("/")
    if first == "trioetcd":
        return rest[0] if len(rest) > 1 else "other"
    if first.startswith("<"):
        return "generated code"
    return {"outcome": "trio", "OpenSSL": "TLS libraries", "cryptography": "TLS libraries"}.get(
        first, "standard library" if first.startswith("python3") else first
    )


def mark(label: str) -> None:
    """Attribute this thread's next system calls to `label`, with a call that shows up in strace's output."""
    os.access(_MARK + label, os.F_OK)


def system_calls(lines: Iterable[str]) -> dict[str, Counter[str]]:
    """Count the calls in strace's output, by label and name."""
    labels: dict[str, str] = {}
    found: dict[str, Counter[str]] = defaultdict(Counter)
    for match in filter(None, map(_LINE.match, lines)):
        thread, name, label = match.groups()
        if label is not None:
            labels[thread] = label
        elif labels.get(thread):
            found[labels[thread]][name] += 1
    return found
