"""The clock of lease deadlines. It stops while this member cannot serve keep-alives.

That happens when the database stalls the applier, for which keep-alives may have to wait, and when the process does not
run, as on a paused host. The clock is set to stop in advance, so it is right for whichever task runs first afterwards.
"""

import math
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import trio

STALL_SECONDS: Final = 0.5
"""A delay is ordinary load for this long, and a stall afterwards."""


class LeaseClock:
    def __init__(self, *, tick_seconds: float) -> None:
        self._tick_seconds = tick_seconds
        self._tick_stalls_at = math.inf
        self._database_stalls_at = math.inf
        self._stops_at = math.inf
        self._stopped_seconds = 0.0  # before `_stops_at`

    def now(self) -> float:
        return min(trio.current_time(), self._stops_at) - self._stopped_seconds

    def tick(self) -> None:
        """Record that the event loop is running. The clock stops if the next call is late."""
        self._tick_stalls_at = trio.current_time() + self._tick_seconds + STALL_SECONDS
        self._update()

    @contextmanager
    def waiting_for_database(self) -> Iterator[None]:
        self._database_stalls_at = trio.current_time() + STALL_SECONDS
        self._update()
        try:
            yield
        finally:
            self._database_stalls_at = math.inf
            self._update()

    def _update(self) -> None:
        now = trio.current_time()
        self._stopped_seconds += max(now - self._stops_at, 0)
        self._stops_at = max(now, min(self._tick_stalls_at, self._database_stalls_at))
