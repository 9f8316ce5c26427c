"""The size of each value's record, so that compaction can account for a record without reading it from the disk."""

from array import array
from bisect import bisect_left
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
