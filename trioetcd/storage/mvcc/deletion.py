"""Deletions of very many keys: in effect at once, and finished in slices.

A deletion decides nothing by what it finds, so its outcome is known before its work is done: which keys, and the
revision of each tombstone. So it counts from the moment it is applied: `IndexInDeletion` hides its keys from readers.
Index and engine follow in slices, with reads and smaller writes in between.

Nor are the keys of a range copied: the deletion shares the parts of the index's sorted list, and `IndexInDeletion`
copies a part before it changes it. So a million keys are gone in less than a millisecond.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence

from sortedcontainers import SortedSet

from trioetcd.storage.mvcc.containers import SortedKeys
from trioetcd.storage.mvcc.index import KeyIndex, bounds
from trioetcd.storage.mvcc.revision import MAIN_SHIFT, NO_REVISION


class PendingDeletion:
    """The keys of one deletion that are still in the index, in order.

    Each has a revision for its tombstone: the first has `first`, and each has 2 more than the one before it.
    """

    __slots__ = ("first", "is_of_lease", "keys", "returned")

    def __init__(self, keys: SortedKeys, first: int, *, is_of_lease: bool) -> None:
        self.keys = keys
        self.is_of_lease = is_of_lease
        self.first = first  # a number of `mvcc.revision`
        self.returned = SortedSet()  # those that were put again since

    @property
    def main(self) -> int:
        """The revision of the deletion."""
        return self.first >> MAIN_SHIFT

    def revision_of(self, place: int) -> int:
        """The revision of the tombstone of `keys[place]`."""
        return self.first + 2 * place

    def find(self, key: bytes) -> int | None:
        """The place of a key that is to be hidden."""
        place: int = self.keys.bisect_left(key)
        is_hidden = place < len(self.keys) and self.keys[place] == key and key not in self.returned
        return place if is_hidden else None

    def count(self, key: bytes, end: bytes | None) -> int:
        """Count the hidden keys of a range."""
        hidden = _count(self.keys, key, end)
        return hidden - _count(self.returned, key, end) if self.returned else hidden

    def touches(self, key: bytes, end: bytes | None) -> bool:
        """True if any key of a range is among them, put again or not."""
        return _count(self.keys, key, end) > 0

    def among(self, first: bytes, last: bytes) -> set[bytes]:
        """The hidden keys from one key to another, both counted."""
        low, high = self.keys.bisect_left(first), self.keys.bisect_right(last)
        return set(self.keys.islice(low, high)).difference(self.returned)

    def take(self, keys_max: int) -> tuple[list[bytes], list[bytes], int]:
        """Take the next keys out: all of them, those that were not put again, and the revision of the first."""
        keys = left = list(self.keys.islice(0, keys_max))
        rev = self.first
        self.keys.own(keys[0], keys[-1])
        self.keys.remove_run(keys)
        self.first += 2 * len(keys)
        if self.returned and _count(self.returned, keys[0], keys[-1] + b"\0"):
            left = [key for key in keys if key not in self.returned]
            self.returned.difference_update(keys)
        return keys, left, rev


def _count(keys: SortedKeys | SortedSet, key: bytes, end: bytes | None) -> int:
    low: int = keys.bisect_left(key)
    high: int = len(keys) if end is None else keys.bisect_left(end)
    return max(0, high - low)


def _without(deletions: Sequence[PendingDeletion], keys: list[bytes]) -> list[bytes]:
    """The keys that are not hidden, of some that follow each other in the index."""
    hidden = sum([one.count(keys[0], keys[-1] + b"\0") for one in deletions]) if keys else 0
    if not hidden:
        return keys
    if hidden == len(keys):
        return []
    gone = set().union(*[one.among(keys[0], keys[-1]) for one in deletions])
    return [key for key in keys if key not in gone]


class IndexInDeletion(KeyIndex):
    """The index of the same keys, without those of pending deletions. It shares everything with that index."""

    def __init__(self, index: KeyIndex) -> None:
        self._newest, self._earlier = index._newest, index._earlier  # noqa: SLF001 # it is the same index
        self._live, self._dead = index._live, index._dead  # noqa: SLF001
        self.base = index
        self.deletions: list[PendingDeletion] = []

    @property
    def live_count(self) -> int:
        """See `KeyIndex`."""
        return self.count_live(b"", None)

    def add(self, key: bytes, rev: int) -> int:
        """See `KeyIndex`. A key whose deletion is pending gets its tombstone first."""
        for one in self.deletions:
            place = one.find(key)
            if place is not None:
                self._add(key, one.revision_of(place))
                one.returned.add(key)
        return self._add(key, rev)

    def _add(self, key: bytes, rev: int) -> int:
        self._live.own(key, key)
        return super().add(key, rev)

    def add_tombstones(self, keys: list[bytes], revs: Sequence[int]) -> None:
        """See `KeyIndex`."""
        self._live.own(keys[0], keys[-1])
        super().add_tombstones(keys, revs)

    def newest(self, key: bytes) -> int:
        """See `KeyIndex`."""
        return NO_REVISION if self.is_hidden(key) else super().newest(key)

    def before(self, key: bytes, position: int) -> int:
        rev = super().before(key, position)
        return NO_REVISION if rev and self.is_hidden(key, position) else rev

    def is_hidden(self, key: bytes, position: float = math.inf) -> bool:
        """Return whether a key was deleted before `position` but has no tombstone in the index yet."""
        return any(one.first < position and one.find(key) is not None for one in self.deletions)

    def count_live(self, key: bytes, end: bytes | None) -> int:
        """See `KeyIndex`."""
        return super().count_live(key, end) - sum(one.count(key, end) for one in self.deletions)

    def live(self, key: bytes, end: bytes | None, limit: int = 0) -> list[bytes]:
        """See `KeyIndex`."""
        found: list[bytes] = []
        for run in self._visible(self._live, *bounds(self._live, key, end), self.deletions):
            if isinstance(run, list):
                found += run
            else:
                low, high = run
                found += self._live.islice(low, min(high, low + limit - len(found)) if limit else high)
            if 0 < limit <= len(found):
                return found[:limit]
        return found

    def _visible(
        self, keys: SortedKeys, low: int, high: int, hiding: Sequence[PendingDeletion]
    ) -> Iterator[tuple[int, int] | list[bytes]]:
        """Iterate over the keys between two places that are not hidden: in lists, or the places of many at once.

        `hiding` are the deletions that may have hidden any of them.
        """
        spans = [(low, high)]
        while spans:
            low, high = spans.pop()
            if low == high:
                continue
            first, last = keys[low], keys[high - 1]
            end = last + b"\0"
            if not any(one.count(first, end) for one in hiding):
                yield low, high
            elif not self.count_live(first, end):
                continue  # there is nothing in it, however long it is
            elif high - low <= SortedKeys.DEFAULT_LOAD_FACTOR:
                gone = set().union(*[one.among(first, last) for one in hiding])
                yield [key for key in keys.islice(low, high) if key not in gone]
            else:
                middle = (low + high) // 2
                spans += (middle, high), (low, middle)

    def _share_visible(self, keys: SortedKeys, low: int, high: int, hiding: Sequence[PendingDeletion]) -> SortedKeys:
        shared = keys.shared(low, low)
        for run in self._visible(keys, low, high, hiding):
            shared.append_run(SortedKeys.of_run(run) if isinstance(run, list) else keys.shared(*run))
        return shared

    def left_of_lease(self, keys: Sequence[bytes]) -> Sequence[bytes]:
        """Those of the keys attached to a lease that are not hidden."""
        if isinstance(keys, SortedKeys):
            hiding = [one for one in self.deletions if not one.is_of_lease]  # a key has one lease, and this one is left
            return self._share_visible(keys, 0, len(keys), hiding)
        return [key for key in keys if not self.is_hidden(key)]

    def share_live(self, key: bytes, end: bytes | None) -> SortedKeys:
        """See `KeyIndex`."""
        return self._share_visible(self._live, *bounds(self._live, key, end), self.deletions)

    def _without_pending(self, run: list[bytes], position: int, /) -> list[bytes]:
        return _without([one for one in self.deletions if one.first < position], run)

    def add_next_tombstones(self, one: PendingDeletion, keys_max: int) -> tuple[list[bytes], list[bytes], int]:
        """Give the next keys of a deletion their tombstones; return what `PendingDeletion.take` does."""
        keys, left, rev = one.take(keys_max)
        revisions = range(rev, rev + 2 * len(keys), 2)
        if len(left) == len(keys):
            self.add_tombstones(keys, revisions)
        elif left:
            hidden = set(left)
            self.add_tombstones(left, [one for key, one in zip(keys, revisions, strict=True) if key in hidden])
        return keys, left, rev
