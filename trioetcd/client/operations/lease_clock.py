"""The time by which leases expire, which includes the time that this machine was suspended.

Trio's clock stops during a suspend, but the servers' clocks do not. Only the suspended time is added here, so the
application's own clock still sets the pace. A mock clock gets no addition, because its time is simulated.

A sleeping event loop cannot notice a resume, so one task per loop polls for it while any deadline is pending.
"""

import math
import time
from typing import Final

import trio

from trioetcd.client.transport.stalls import has_mock_clock

_POLL_SECONDS: Final = 1.0
_SUSPEND_SECONDS_MIN: Final = 0.01
"""A smaller change is the jitter of reading two clocks."""


def _system_clocks() -> tuple[int, int] | None:
    """Return a clock that runs during a suspend, and its twin that stops. Windows needs none: Trio's clock runs."""
    for names in (("CLOCK_BOOTTIME", "CLOCK_MONOTONIC"), ("CLOCK_MONOTONIC_RAW", "CLOCK_UPTIME_RAW")):  # Linux, macOS
        if all(hasattr(time, name) for name in names):
            return getattr(time, names[0]), getattr(time, names[1])
    return None


class LeaseClock:
    """The clock of one Trio run. Any thread may call `now`."""

    def __init__(self) -> None:
        self._clock = trio.lowlevel.current_clock()
        self._pair = None if has_mock_clock() else _system_clocks()
        self._deadlines: dict[trio.CancelScope, float] = {}
        self._is_polling = False
        self._suspended_seconds = 0.0 if self._pair is None else -math.inf  # as of the latest `now`
        for _ in range(2):  # a delay in the only reading would later look like a suspend
            self.now()

    def now(self) -> float:
        if self._pair is not None:
            running, stopping = self._pair
            # In this order, a delay between the readings makes the result too small, and it is ignored.
            seconds = time.clock_gettime(running) - time.clock_gettime(stopping)
            if seconds > self._suspended_seconds + _SUSPEND_SECONDS_MIN:
                self._suspended_seconds = seconds
        return self._clock.current_time() + self._suspended_seconds

    def move_on_at(self, at: float) -> trio.CancelScope:
        """Like `trio.move_on_at`, for a time on this clock. Call `forget` when the scope exits."""
        if self._pair is not None and not self._is_polling:
            self._is_polling = True
            trio.lowlevel.spawn_system_task(self._poll, self._suspended_seconds, name="suspend detection")
        scope = trio.CancelScope(deadline=at - self._suspended_seconds)
        self._deadlines[scope] = at
        return scope

    def move(self, scope: trio.CancelScope, at: float) -> None:
        self._deadlines[scope] = at
        scope.deadline = at - self._suspended_seconds

    def forget(self, scope: trio.CancelScope) -> None:
        del self._deadlines[scope]

    async def sleep_until(self, at: float) -> None:
        with self.move_on_at(at) as scope:
            try:
                await trio.sleep_forever()
            finally:
                self.forget(scope)

    async def _poll(self, applied_seconds: float) -> None:
        while True:
            await trio.sleep(_POLL_SECONDS)
            if not self._deadlines:
                break
            self.now()
            if self._suspended_seconds != applied_seconds:
                applied_seconds = self._suspended_seconds
                for scope, at in self._deadlines.items():
                    scope.deadline = at - applied_seconds
        self._is_polling = False


def lease_clock() -> LeaseClock:
    """Return the clock of the current Trio run."""
    if (clock := _CLOCK.get()) is None:
        _CLOCK.set(clock := LeaseClock())
    return clock


_CLOCK: Final[trio.lowlevel.RunVar[LeaseClock | None]] = trio.lowlevel.RunVar("lease clock", None)
