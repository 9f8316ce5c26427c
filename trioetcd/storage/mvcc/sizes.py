"""The size of each value's record, and the number of tombstones in each revision.

With the sizes, compaction can account for a record without reading it from the disk. Together, the two tell how many
records a scan must find.
"""

from array import array
from bisect import bisect_left, bisect_right
from typing import Final

from trioetcd.storage.mvcc.revision import BUCKET_SHIFT, OFFSET_MASK

_SIZE_BITS: Final = 64 - BUCKET_SHIFT
_LARGE: Final = (1 << _SIZE_BITS) - 1  # 4 MiB


class RecordSizes:
    """Maps revisions (the numbers of `mvcc.revision`) to sizes, in 8 bytes each."""

    def __init__(self) -> None:
        self._buckets: dict[int, array[int]] = {}  # ascending items of a revision's offset and its size
        self._large: dict[int, int] = {}  # the sizes that do not fit into an item

    def add(self, rev: int, size_bytes: int) -> None:
        """Add a record, which must be newer than all others."""
        if size_bytes >= _LARGE:
            self._large[rev], size_bytes = size_bytes, _LARGE
        items = self._buckets.get(rev >> BUCKET_SHIFT)
        if items is None:
            items = self._buckets[rev >> BUCKET_SHIFT] = array("Q")
        items.append((rev & OFFSET_MASK) << _SIZE_BITS | size_bytes)

    def get(self, rev: int) -> int:
        """Return a record's size."""
        first, items = (rev & OFFSET_MASK) << _SIZE_BITS, self._buckets[rev >> BUCKET_SHIFT]
        size_bytes = items[bisect_left(items, first)] - first
        return self._large[rev] if size_bytes == _LARGE else size_bytes

    def count(self, first: int, end: int) -> int:
        """Return the number of records from revision `first` up to, but not including, `end`."""
        if (number := first >> BUCKET_SHIFT) == end >> BUCKET_SHIFT:  # usual for a watch
            items = self._buckets.get(number, ())
            before = bisect_left(items, (first & OFFSET_MASK) << _SIZE_BITS)
            return bisect_left(items, (end & OFFSET_MASK) << _SIZE_BITS) - before
        buckets, numbers = self._buckets, range(first >> BUCKET_SHIFT, (end >> BUCKET_SHIFT) + 1)
        # After a restore, a range can span a million buckets that do not exist.
        found = buckets.keys() & numbers if len(numbers) <= len(buckets) else filter(numbers.__contains__, buckets)
        return sum(map(len, map(buckets.__getitem__, found))) - self._split(first)[0] - self._split(end)[1]

    def _split(self, rev: int) -> tuple[int, int]:
        """Return how many records in the bucket of `rev` are before it, and how many are not."""
        items = self._buckets.get(rev >> BUCKET_SHIFT, ())
        before = bisect_left(items, (rev & OFFSET_MASK) << _SIZE_BITS)
        return before, len(items) - before

    def pop(self, rev: int) -> int:
        """Remove a record and return its size."""
        number, first = rev >> BUCKET_SHIFT, (rev & OFFSET_MASK) << _SIZE_BITS
        items = self._buckets[number]
        size_bytes = items.pop(bisect_left(items, first)) - first
        assert size_bytes <= _LARGE, f"the size of record {rev:x} is unknown"
        if not items:
            del self._buckets[number]
        elif len(items).bit_count() == 1:  # an array never shrinks by itself
            self._buckets[number] = items[:]
        return self._large.pop(rev) if size_bytes == _LARGE else size_bytes


class TombstoneCounts:
    """Running totals, in 16 bytes for each uncompacted revision that deletes keys."""

    def __init__(self) -> None:
        self._mains = array("q", [-1])
        self._totals = array("Q", [0])  # of all tombstones up to the main revision in the same place

    def add(self, main: int, count: int = 1) -> None:
        """Add tombstones to a revision, which must not be older than any other."""
        if self._mains[-1] == main:
            self._totals[-1] += count
        else:
            self._mains.append(main)
            self._totals.append(self._totals[-1] + count)

    def up_to(self, main: int) -> int:
        """Return the total up to a revision, which may be at most one below that of `forget_before`."""
        return self._totals[bisect_right(self._mains, main, 1) - 1]

    def forget_before(self, main: int) -> None:
        """Keep only the total of the revisions before `main`."""
        end = bisect_left(self._mains, main, 1) - 1
        del self._mains[:end], self._totals[:end]
