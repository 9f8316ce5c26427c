"""The clock of a member's event loop."""

from __future__ import annotations

import time

import trio


class PlainClock(trio.abc.Clock):
    """The system's monotonic clock, read without a call of Python's.

    Trio's own adds a random offset, which triples the instructions. Each write and each turn of the loop read it.
    """

    current_time = staticmethod(time.perf_counter)

    def start_clock(self) -> None:
        """Do nothing: it runs already."""

    def deadline_to_sleep_time(self, deadline: float) -> float:
        """The seconds until `deadline`."""
        return deadline - time.perf_counter()
