"""`trioetcd serve` for `bench.instructions`: with a clock that can be slowed, and a count of bytecodes by layer.

    python -m bench.slowed_member SLOWDOWN COUNTS serve ...

After the signal `SLOW_DOWN` the member's clock is SLOWDOWN times slower: for a member that takes longer for everything
but its waits, as under valgrind. `COUNT` starts the count, and ends it: the numbers are then written to the file
COUNTS, as JSON.
"""

from __future__ import annotations

import json
import signal
import sys
import time
from functools import partial
from itertools import repeat, starmap
from operator import add, mul
from pathlib import Path
from types import FrameType
from typing import Any

from bench.package_layers import NAMES, layer_of

SLOW_DOWN = signal.SIGRTMIN + 1  # members have uses of their own for SIGUSR1 and SIGUSR2
COUNT = signal.SIGRTMIN + 2


class SlowClock:
    """Takes the place of `time.perf_counter`, which a put reads fifteen times: so `read` has no Python code in it."""

    def __init__(self, slowdown: float) -> None:
        self._slowdown = slowdown
        self._read_system = time.perf_counter
        self.read: Any = partial(time.perf_counter)
        self.factor = 1.0  # seconds of the system that one second of this clock takes

    def slow_down(self, *_: object) -> None:
        """Run as much slower from now on. `read` is changed in place: everybody has a reference to it."""
        self.factor = self._slowdown
        offset = self.read() * (1 - 1 / self.factor)
        slowed = map(mul, repeat(1 / self.factor), starmap(self._read_system, repeat(())))
        self.read.__setstate__((next, (map(add, repeat(offset), slowed),), None, None))

    def deadline_to_sleep_time(self, deadline: float) -> float:
        """The seconds of the system until `deadline`."""
        seconds: float = (deadline - self.read()) * self.factor
        return seconds


class BytecodeCounter:
    """Counts bytecodes as they run; those of the standard library count for the layer that called it."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._counts = dict.fromkeys(NAMES, 0)
        self._tracers = {name: self._tracer(name) for name in NAMES}
        self._is_on = False

    def switch(self, _: int, frame: FrameType | None) -> None:
        """Start, or end and write the file."""
        self._is_on = not self._is_on
        if self._is_on:
            self._counts.update(dict.fromkeys(NAMES, 0))
            sys.settrace(self._enter)
            while frame is not None:  # those that run already
                frame.f_trace = self._enter(frame, "call", None)
                frame = frame.f_back
            return
        sys.settrace(None)
        aside = self._file.with_suffix(".part")
        aside.write_text(json.dumps(self._counts))
        aside.rename(self._file)

    def _enter(self, frame: FrameType, _event: str, _argument: object) -> Any:
        frame.f_trace_opcodes, frame.f_trace_lines = True, False
        found = layer_of(frame.f_code.co_filename)
        if found is not None:
            return self._tracers[found[0]]
        caller = frame.f_back.f_trace if frame.f_back is not None else None
        return caller or self._tracers["other"]

    def _tracer(self, name: str) -> Any:
        counts = self._counts

        def trace(_frame: FrameType, event: str, _argument: object) -> Any:
            if event == "opcode":
                counts[name] += 1
            return trace

        return trace


def main() -> None:
    """Prepare clock and counter, then serve."""
    slowdown, counts, *arguments = sys.argv[1:]
    clock = SlowClock(float(slowdown))
    time.perf_counter = clock.read  # before anybody takes a reference to it

    from trioetcd.cli.production.clock import PlainClock  # noqa: PLC0415 # see above

    PlainClock.deadline_to_sleep_time = clock.deadline_to_sleep_time  # type: ignore[method-assign,assignment]
    signal.signal(SLOW_DOWN, clock.slow_down)
    signal.signal(COUNT, BytecodeCounter(Path(counts)).switch)

    from trioetcd.cli import main as trioetcd  # noqa: PLC0415 # see above

    sys.argv = ["trioetcd", *arguments]
    trioetcd()


if __name__ == "__main__":
    main()
