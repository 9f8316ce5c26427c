"""A sampling CPU profiler for `--enable-pprof`, which records the stack every 10 ms of CPU time.

The signal handler runs in the main thread between bytecodes, so it samples the event loop. Time in C code is attributed
to the calling line, and idle time is not counted.
"""

import signal
from collections import Counter
from types import CodeType, FrameType

import trio

from trioetcd.node.diagnostics.profiling import PERIOD_SECONDS, CodeLocation, ProfilerBusy


class Profiler:
    """Samples the stacks of the process, for one profile at a time."""

    def __init__(self) -> None:
        self._stacks: Counter[tuple[tuple[CodeType, int], ...]] | None = None

    async def sample(self, seconds: float) -> Counter[tuple[CodeLocation, ...]]:
        """Return sample counts by stack, innermost frame first. Raises `ProfilerBusy` if a profile is running."""
        if self._stacks is not None:
            raise ProfilerBusy
        stacks: Counter[tuple[tuple[CodeType, int], ...]] = Counter()
        self._stacks = stacks
        before = signal.signal(signal.SIGPROF, self._record_stack)
        signal.setitimer(signal.ITIMER_PROF, PERIOD_SECONDS, PERIOD_SECONDS)
        try:
            await trio.sleep(seconds)
        finally:
            signal.setitimer(signal.ITIMER_PROF, 0)
            signal.signal(signal.SIGPROF, before)
            self._stacks = None
        return Counter({tuple(_location(*step) for step in stack): count for stack, count in stacks.items()})

    def _record_stack(self, _number: int, frame: FrameType | None) -> None:
        steps = []
        while frame is not None:
            steps.append((frame.f_code, frame.f_lineno))
            frame = frame.f_back
        if self._stacks is not None:
            self._stacks[tuple(steps)] += 1


def _location(code: CodeType, line: int) -> CodeLocation:
    return CodeLocation(code.co_qualname, code.co_filename, line, code.co_firstlineno)
