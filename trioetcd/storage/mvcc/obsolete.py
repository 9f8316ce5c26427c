"""Records that compaction has dropped from the index but that are still in the engine.

Deleting them right away would scatter tombstones over the whole key space, and LevelDB would rewrite every table after
every compaction, however little it freed. So they are only listed here, at 8 bytes each, until there are enough to
justify a rewrite (`node/space/defragment.py`). The list is not stored: a restart repeats the last compaction.

A key's records must be deleted oldest first. If its tombstone were deleted before an older value, a restart would
resurrect the key.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterator
from typing import Self

from sortedcontainers import SortedDict

from trioetcd.storage.engine import View
from trioetcd.storage.mvcc.revision import BUCKET_SHIFT, MAIN_SHIFT, OFFSET_MASK, revision_of_record
from trioetcd.storage.schema import REVISION_PREFIX


class ObsoleteRecords:
    """A set of revisions (the numbers of `mvcc.revision`), grouped into buckets of neighboring revisions."""

    def __init__(self) -> None:
        self.size_bytes = 0
        self._buckets = SortedDict()  # number -> offsets; views share the arrays, so they are only appended to
        self._bucket_bytes: dict[int, int] = {}

    def add(self, rev: int, size_bytes: int) -> None:
        """Add a record. Add each key's records oldest first."""
        number = rev >> BUCKET_SHIFT
        if number not in self._bucket_bytes:
            self._buckets[number], self._bucket_bytes[number] = array("Q"), 0
        self._buckets[number].append(rev & OFFSET_MASK)
        self._bucket_bytes[number] += size_bytes
        self.size_bytes += size_bytes

    def take(self, before: int, count_max: int) -> list[int]:
        """Remove and return the next revisions to delete. The result is empty if none are below revision `before`."""
        taken: list[int] = []
        while self._buckets and len(taken) < count_max:
            number, offsets = self._buckets.peekitem(0)
            first, count = number << BUCKET_SHIFT, count_max - len(taken)
            if first >= before << MAIN_SHIFT:
                break
            taken += [first | offset for offset in offsets[:count]]
            if len(offsets) > count:
                self._buckets[number] = offsets[count:]
            else:
                del self._buckets[number]
                self.size_bytes -= self._bucket_bytes.pop(number)
        return taken

    def hide_from(self, view: View) -> View:
        """Wrap a newly created view so that it omits the currently obsolete records."""
        buckets = {number: (offsets, len(offsets)) for number, offsets in self._buckets.items()}
        return _FilteredView(view, buckets) if buckets else view


class _FilteredView:
    def __init__(self, view: View, buckets: dict[int, tuple[array[int], int]]) -> None:
        self._view = view
        self._buckets = buckets
        self._number = -1  # the bucket that `_hidden` holds
        self._hidden: set[int] = set()

    def get(self, key: bytes, /) -> bytes | None:
        return None if self._is_hidden(key) else self._view.get(key)

    def range(self, start: bytes, end: bytes | None, /) -> Iterator[tuple[bytes, bytes]]:
        return (pair for pair in self._view.range(start, end) if not self._is_hidden(pair[0]))

    def _is_hidden(self, key: bytes) -> bool:
        if not key.startswith(REVISION_PREFIX):
            return False
        rev = revision_of_record(key)
        if rev >> BUCKET_SHIFT != self._number:
            self._number = rev >> BUCKET_SHIFT
            offsets, count = self._buckets.get(self._number, ((), 0))
            self._hidden = set(offsets[:count])
        return rev & OFFSET_MASK in self._hidden

    def close(self) -> None:
        self._view.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *args: object) -> None:
        self.close()
