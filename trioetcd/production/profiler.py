"""Samples what the event loop does, for `--enable-pprof`: a signal for each 10 ms of processor time looks at the stack.

The handler runs in the main thread, between two steps of Python, so it sees the code that runs there. Time in C code
counts for the line that called it; waiting does not count at all.
"""

from __future__ import annotations

import signal
from collections import Counter
from types import CodeType, FrameType

import trio

from trioetcd.node.monitoring.profiling import PERIOD_SECONDS, CodeLocation, ProfilerBusy


class Profiler:
    """Samples the stacks of the process, for one profile at a time."""

    def __init__(self) -> None:
        self._stacks: Counter[tuple[tuple[CodeType, int], ...]] | None = None

    async def sample(self, seconds: float) -> Counter[tuple[CodeLocation, ...]]:
        """Count how often each stack was seen, innermost first. Raises `ProfilerBusy` while another profile is made."""
        if self._stacks is not None:
            raise ProfilerBusy
        stacks: Counter[tuple[tuple[CodeType, int], ...]] = Counter()
        self._stacks = stacks
        before = signal.signal(signal.SIGPROF, self._note)
        signal.setitimer(signal.ITIMER_PROF, PERIOD_SECONDS, PERIOD_SECONDS)
        try:
            await trio.sleep(seconds)
        finally:
            signal.setitimer(signal.ITIMER_PROF, 0)
            signal.signal(signal.SIGPROF, before)
            self._stacks = None
        return Counter({tuple(_place(*step) for step in stack): count for stack, count in stacks.items()})

    def _note(self, _number: int, frame: FrameType | None) -> None:
        steps = []
        while frame is not None:
            steps.append((frame.f_code, frame.f_lineno))
            frame = frame.f_back
        if self._stacks is not None:
            self._stacks[tuple(steps)] += 1


def _place(code: CodeType, line: int) -> CodeLocation:
    return CodeLocation(code.co_qualname, code.co_filename, line, code.co_firstlineno)
