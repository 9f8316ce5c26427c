"""Polls briefly for input before sleeping, when there is spare CPU capacity.

A client's next request often arrives within 100 microseconds. Sleeping and waking up takes about as long, so
polling reduces latency.

Under CPU contention polling is harmful, because the kernel charges us for it and runs other processes for milliseconds
at a time. Polling is therefore disabled:

- with a CPU quota or a single CPU (`is_processor_scarce`);
- for one second after several slow yields within a second. The pause doubles each time, up to 32 seconds, and is reset
  after a second without contention. Occasional slow yields happen on every machine and are ignored.
"""

import os
from collections.abc import Callable, Iterator
from typing import Final

from trioetcd.util.delays import DoublingDelay

REVIEW_SECONDS: Final = 1.0
PAUSE_SECONDS_MAX: Final = 32.0
YIELD_SECONDS_MAX: Final = 0.0002
"""Yields longer than this count as slow. A local client needs less time to send its next request."""
LATE_YIELDS_MAX: Final = 8
"""The number of slow yields within `REVIEW_SECONDS` that indicates CPU contention."""
ITERATIONS_MAX: Final = 500
"""Bounds the polling loop if the clock does not advance."""


class BusyPoll:
    """Decides whether to keep polling. All pollers of a member share one instance."""

    def __init__(
        self,
        *,
        stopwatch: Callable[[], float],
        is_enabled: bool = True,
        is_processor_scarce: Callable[[], bool] = lambda: False,
    ) -> None:
        """`stopwatch` returns seconds. `is_processor_scarce` is called at most once per second."""
        self._stopwatch = stopwatch
        self.is_enabled: Final = is_enabled
        self._is_cpu_limited = is_processor_scarce
        self._may_poll = False
        self._pause = DoublingDelay(REVIEW_SECONDS, PAUSE_SECONDS_MAX)
        self._late_yields = 0  # since the last review
        self._review_at = float("-inf")

    def turns(self, seconds_max: float) -> Iterator[None]:
        """Yield once per poll, for up to `seconds_max`. Stop early under CPU contention."""
        now = self._stopwatch()
        if not self.is_enabled or not self._is_free(now):
            return
        end = now + seconds_max
        for _ in range(ITERATIONS_MAX):
            os.sched_yield()
            after = self._stopwatch()
            if after - now > YIELD_SECONDS_MAX:
                self._note_late(after)
                return
            yield
            now = self._stopwatch()
            if now >= end:
                return

    def _note_late(self, now: float) -> None:
        self._late_yields += 1
        if self._late_yields >= LATE_YIELDS_MAX:
            self._may_poll, self._review_at = False, now + self._pause.next_seconds()

    def _is_free(self, now: float) -> bool:
        if now >= self._review_at:
            if self._may_poll:
                self._pause.reset()
            self._may_poll, self._review_at = not self._is_cpu_limited(), now + REVIEW_SECONDS
            self._late_yields = 0
        return self._may_poll
