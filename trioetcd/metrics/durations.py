"""Histograms that are recorded as work happens. `histograms.py` exports them.

Some are recorded for every request, where prometheus_client's `observe` would cost several microseconds. Recording here
is one binary search and two additions.
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from itertools import accumulate
from typing import Any, Final

_FINE_BELOW: Final = 5
"""Extra doublings below etcd's first bound, whose bucket would hold nearly every fsync of a fast disk."""


class Histogram:
    """Counts durations in `bounds` doubling buckets. Only one thread may record at a time.

    Internally the buckets are twice as fine and start lower, so that the dashboard can estimate percentiles.
    """

    __slots__ = ("_bounds_seconds", "_counts", "in_progress", "sum_seconds")

    def __init__(self, first_bound_seconds: float, bounds: int) -> None:
        halves = range(-2 * _FINE_BELOW, 2 * bounds - 1)
        self._bounds_seconds: Final = [first_bound_seconds * 2 ** (half / 2) for half in halves]
        self._counts = [0] * (len(self._bounds_seconds) + 1)
        self.sum_seconds = 0.0
        self.in_progress = 0  # open `timing` blocks

    def observe(self, seconds: float) -> None:
        self._counts[bisect_left(self._bounds_seconds, seconds)] += 1
        self.sum_seconds += seconds

    @contextmanager
    def timing(self, clock: Callable[[], float]) -> Iterator[None]:
        """Record the duration of a block, unless it raises. Too slow to use for every request."""
        started = clock()
        self.in_progress += 1
        try:
            yield
        finally:
            self.in_progress -= 1
        self.observe(clock() - started)

    def totals(self) -> Mapping[str, Any]:
        """Return the count, the sum and the fine buckets, for the dashboard."""
        used = max((number for number, count in enumerate(self._counts, start=1) if count), default=0)
        return {
            "count": sum(self._counts),
            "sum_seconds": self.sum_seconds,
            "first_bound_seconds": self._bounds_seconds[0],
            "buckets": self._counts[:used],
        }

    def buckets(self) -> list[tuple[float, int]]:
        """Return etcd's upper bounds with cumulative counts, ending with infinity."""
        coarse = slice(2 * _FINE_BELOW, None, 2)
        *below, total = accumulate(self._counts)
        return [*zip(self._bounds_seconds[coarse], below[coarse], strict=True), (float("inf"), total)]


class Durations:
    """A member's histograms, with etcd's bucket bounds. `clock` is a stopwatch that threads may also read."""

    def __init__(self, clock: Callable[[], float] = lambda: 0.0) -> None:
        self.clock = clock
        # The first key is whether the request succeeded. The second is the RPC's name, or the operation's type.
        self.request: dict[bool, dict[str, Histogram]] = {
            ok: defaultdict(partial(Histogram, 0.001, 14)) for ok in (True, False)
        }
        self.apply: dict[bool, dict[type, Histogram]] = {
            ok: defaultdict(partial(Histogram, 0.0001, 20)) for ok in (True, False)
        }
        self.range = {ok: Histogram(0.0001, 20) for ok in (True, False)}
        self.wal_write = Histogram(0.001, 14)
        self.wal_fsync = Histogram(0.001, 14)
        self.backend_commit = Histogram(0.001, 14)
        self.defragment = Histogram(0.1, 13)
        self.compaction = Histogram(0.1, 14)
        self.compaction_db_pause = Histogram(0.001, 13)
        self.compaction_index_pause = Histogram(0.0005, 14)
        self.hash = Histogram(0.01, 15)
        self.hash_kv = Histogram(0.01, 15)
        self.backup = Histogram(0.01, 17)
        self.snapshot = Histogram(0.001, 14)
        self.snapshot_fsync = Histogram(0.001, 14)
        self.received_snapshot = Histogram(0.1, 10)
        self.received_snapshot_fsync = Histogram(0.001, 14)
        self.watch_events = Histogram(0.001, 14)
        self.watch_per_event = Histogram(0.001, 14)
        self.watch_control = Histogram(0.001, 14)
        self.watch_progress = Histogram(0.001, 14)
        self.lease_ttl = Histogram(1, 24)
