r"""The key ranges that a user may read and write, merged from all of the user's roles.

Ranges follow the request convention: an empty range end selects one key, and `\0` selects all keys from `key` onward. A
range is permitted if the union of the grants covers it. As in etcd, a range that ends before it starts is permitted if
its start key is permitted.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from trioetcd.api import messages as m
from trioetcd.storage.auth.records import Grant
from trioetcd.storage.containers import SortedKeys
from trioetcd.storage.mvcc.index import FROM_KEY

READS: Final = frozenset((int(m.PermissionType.READ), int(m.PermissionType.READWRITE)))
WRITES: Final = frozenset((int(m.PermissionType.WRITE), int(m.PermissionType.READWRITE)))

type _Interval = tuple[bytes, bytes | None]  # [start, end); an end of None is unbounded


class KeyRanges:
    """A set of keys, stored as sorted intervals that neither overlap nor touch."""

    __slots__ = ("_ends", "_starts")

    def __init__(self, intervals: Iterable[_Interval]) -> None:
        self._starts: list[bytes] = []
        self._ends: list[bytes | None] = []
        for start, end in sorted(intervals, key=lambda interval: interval[0]):
            self._add(start, end)

    def _add(self, start: bytes, end: bytes | None) -> None:
        if self._starts:
            last = self._ends[-1]
            if last is None or start <= last:
                if last is not None and (end is None or end > last):
                    self._ends[-1] = end
                return
        self._starts.append(start)
        self._ends.append(end)

    def covers(self, key: bytes, range_end: bytes) -> bool:
        """Return whether the set contains every key in a request's range."""
        place = bisect_right(self._starts, key) - 1
        if place < 0:
            return False
        end = self._ends[place]
        return end is None or (key < end and range_end != FROM_KEY and range_end <= end)

    def within(self, start: bytes, end: bytes | None) -> Iterator[_Interval]:
        """Yield the parts of an interval that are in the set, in order."""
        for place in range(max(bisect_right(self._starts, start) - 1, 0), len(self._starts)):
            low = max(start, self._starts[place])
            if end is not None and low >= end:
                return
            high = min((one for one in (end, self._ends[place]) if one is not None), default=None)
            if high is None or low < high:
                yield low, high

    def includes(self, other: KeyRanges) -> bool:
        """Return whether the set contains every key of `other`."""
        intervals = zip(other._starts, other._ends, strict=True)
        return other is self or all(self.covers(start, end or FROM_KEY) for start, end in intervals)

    def covers_all(self, keys: Sequence[bytes]) -> bool:
        """Return whether the set contains all of the sorted `keys`. It checks one key in each interval."""
        place = 0
        while place < len(keys):
            key = keys[place]
            if not self.covers(key, b""):
                return False
            end = self._ends[bisect_right(self._starts, key) - 1]
            if end is None or keys[-1] < end:
                break
            place = keys.bisect_left(end) if isinstance(keys, SortedKeys) else bisect_left(keys, end, place)
        return True


ALL_KEYS: Final = KeyRanges([(b"", None)])


class Permitted(NamedTuple):
    """The keys that a user without the root role may read and write."""

    readable: KeyRanges
    writable: KeyRanges


def permitted_by(grants: Iterable[Grant]) -> Permitted:
    """Return the union of `grants`, ignoring any with an unknown type, an empty key or an empty range."""
    grants = [grant for grant in grants if holds_keys(grant.key, grant.range_end)]
    return Permitted(
        readable=KeyRanges(interval_of(grant.key, grant.range_end) for grant in grants if grant.kind in READS),
        writable=KeyRanges(interval_of(grant.key, grant.range_end) for grant in grants if grant.kind in WRITES),
    )


def holds_keys(key: bytes, range_end: bytes) -> bool:
    """Return whether the range has a start key and is not empty."""
    return bool(key) and (range_end in (b"", FROM_KEY) or key < range_end)


def interval_of(key: bytes, range_end: bytes) -> _Interval:
    """Return the start and the exclusive end of a range. The end is None if the range is unbounded."""
    if not range_end:
        return key, key + b"\0"
    return key, None if range_end == FROM_KEY else range_end
