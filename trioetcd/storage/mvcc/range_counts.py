"""Recent key counts of large ranges, at positions that the journal does not cover.

Every page of a list reports how many keys remain, so scanning them for each page would take quadratic time. The next
page's range differs in only one bound, and it is enough to scan that difference.

The keys at a position never change, so a count needs no invalidation.
"""

from collections import deque
from typing import Final, NamedTuple

from trioetcd.storage.mvcc.index import KeyIndex

COUNTS_MAX: Final = 128
BOUNDS_BYTES_MAX: Final = 1 << 20
"""At either limit, the oldest count is dropped."""


class CountPlan(NamedTuple):
    """The wanted count is `base`, plus `sign` times the count of the range from `key` to `end`."""

    base: int
    sign: int
    key: bytes
    end: bytes | None


class RangeCounts:
    def __init__(self) -> None:
        self._counts: deque[tuple[bytes, bytes | None, int, int]] = deque()
        self._bounds_bytes = 0

    def add(self, key: bytes, end: bytes | None, position: int, count: int) -> None:
        self._counts.append((key, end, position, count))
        self._bounds_bytes += len(key) + len(end or b"")
        while len(self._counts) > COUNTS_MAX or self._bounds_bytes > BOUNDS_BYTES_MAX:
            key, end, _, _ = self._counts.popleft()
            self._bounds_bytes -= len(key) + len(end or b"")

    def plan(self, key: bytes, end: bytes | None, position: int, index: KeyIndex) -> CountPlan:
        """Return the plan that scans the fewest keys. Here and in `add`, `key` must be below `end`."""
        known = [one for one in self._counts if one[2] == position]
        plans = [CountPlan(0, 1, key, end)]
        if earlier := [(start, count) for start, stop, _, count in known if stop == end and start <= key]:
            start, count = max(earlier)
            plans.append(CountPlan(count, -1, start, key))
        if end and (
            later := [(stop, count) for start, stop, _, count in known if start == key and stop and stop >= end]
        ):
            stop, count = min(later)
            plans.append(CountPlan(count, -1, end, stop))
        return min(plans, key=lambda plan: index.count_retained(plan.key, plan.end))
