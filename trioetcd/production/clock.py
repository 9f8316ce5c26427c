"""The clock of a member's event loop."""

import time

import trio


class PlainClock(trio.abc.Clock):
    """The system's monotonic clock, read without a Python-level call.

    Trio's default clock adds a random offset, which triples the cost. Every write and event loop iteration reads the
    clock.
    """

    current_time = staticmethod(time.perf_counter)

    def start_clock(self) -> None:
        """Do nothing, because the system clock is always running."""

    def deadline_to_sleep_time(self, deadline: float) -> float:
        return deadline - time.perf_counter()
