"""Containers that hold millions of keys without pausing the member.

Sharded dicts. A full dict rehashes all its items at once, which takes 60 to 145 ms at 700,000 keys. So a key is stored
in `shards[crc32(key) % SHARDS]`. `hash` would make the iteration order, and thus simulations, differ between processes,
and a wrapper class would cost more than the lookup.

Untracked lists. A list of keys or revisions cannot be part of a reference cycle, but the garbage collector still scans
it (30 ms for 800,000 keys). `PyObject_GC_UnTrack` hides such a list from the collector.
"""

from __future__ import annotations

import ctypes
from bisect import bisect_left
from collections.abc import Iterable, Sequence
from itertools import islice
from typing import Final, TypeVar

from sortedcontainers import SortedList

from trioetcd.storage.slices import Steps

_untrack = ctypes.pythonapi.PyObject_GC_UnTrack
_untrack.argtypes = (ctypes.py_object,)
_untrack.restype = None


T = TypeVar("T", bytes, int)
V = TypeVar("V")

SHARDS: Final = 251  # 40,000 keys each at ten million keys

Shards = tuple[dict[bytes, V], ...]


def empty_shards() -> Shards[V]:
    return tuple({} for _ in range(SHARDS))


def untracked(items: list[T]) -> list[T]:
    """Hide a list from the garbage collector and return it. It must never hold containers."""
    _untrack(items)
    return items


class SortedKeys(SortedList):  # type: ignore[misc] # sortedcontainers is untyped
    """A `SortedList` of keys that hides its sublists from the garbage collector, except the one it starts with."""

    DEFAULT_LOAD_FACTOR = 400
    """A sublist holds up to twice this many keys. The library's default of 1,000 makes insertions slower."""

    def __init__(self, keys: Iterable[bytes] = ()) -> None:
        super().__init__(keys)
        for part in self._lists:
            _untrack(part)
        self._common: set[int] = set()  # IDs of copy-on-write sublists; the lists that share them also share this set

    def between(self, start: bytes, end: bytes | None, limit: int) -> list[bytes]:
        """Return the first `limit` keys of [start, end). Slicing the sublists is much faster than `irange`."""
        lists = self._lists
        keys: list[bytes] = []
        for number in range(bisect_left(self._maxes, start), len(lists)):
            part = lists[number]
            low = 0 if keys else bisect_left(part, start)
            high = len(part) if end is None or part[-1] < end else bisect_left(part, end)
            keys += part[low : min(high, low + limit - len(keys))]
            if high < len(part) or len(keys) == limit:
                break
        return keys

    def _expand(self, pos: int) -> None:
        """Split a long sublist and update the positional index. `SortedList` calls this after an insertion."""
        if not self._index and len(self._lists[pos]) <= 2 * self._load:
            return
        parts = len(self._lists)
        super()._expand(pos)
        if len(self._lists) > parts:
            _untrack(self._lists[pos + 1])

    @classmethod
    def of_run(cls, keys: list[bytes]) -> SortedKeys:
        """Build a list from keys that are already sorted."""
        run = cls()
        if keys:
            run.add_run(keys)
        return run

    def every(self, step: int) -> list[bytes]:
        """Return every `step`th key, starting with the first, without visiting the others."""
        keys: list[bytes] = []
        start = 0
        for part in self._lists:
            keys += part[start::step]
            start = (start - len(part)) % step
        return keys

    def shared(self, low: int, high: int) -> SortedKeys:
        """Return a copy-on-write slice [low, high), in time proportional to the number of sublists.

        The two lists share sublists, so call `own` before modifying either.
        """
        run = SortedKeys()
        run._common = self._common
        if low >= high:
            return run
        first, start = self._pos(low)
        last, end = self._pos(high - 1)
        parts = self._lists[first : last + 1]
        parts[-1] = untracked(parts[-1][: end + 1])
        parts[0] = untracked(parts[0][start:])
        run._lists, run._maxes = parts, [*self._maxes[first:last], parts[-1][-1]]
        run._len = high - low
        self._common.update(map(id, parts[1:-1]))
        return run

    def append_run(self, run: SortedKeys) -> None:
        """Append `run`, whose keys must all sort after this list's keys. Do not use `run` afterward."""
        self._lists += run._lists
        self._maxes += run._maxes
        self._len += run._len
        del self._index[:]

    def own(self, first: bytes, last: bytes) -> None:
        """Copy any shared sublists that an insertion or removal between `first` and `last` could modify.

        This includes the preceding sublist, because a short sublist is merged into its predecessor. Copying touches
        every key, so each sublist is copied only once.
        """
        common = self._common
        if not common:
            return
        lists, maxes = self._lists, self._maxes
        for part in range(max(0, bisect_left(maxes, first) - 1), min(len(lists), bisect_left(maxes, last) + 1)):
            shared = lists[part]
            if id(shared) in common:
                common.remove(id(shared))  # the other list is now the sole owner
                lists[part] = untracked(shared[:])

    def remove_run(self, keys: list[bytes]) -> None:
        """Remove consecutive keys. This is much faster than calling `remove` for each."""
        lists, maxes = self._lists, self._maxes
        part = bisect_left(maxes, keys[0])
        start = bisect_left(lists[part], keys[0])
        left = len(keys)
        while left:
            present = lists[part]
            taken = min(left, len(present) - start)
            del present[start : start + taken]
            left -= taken
            if present:
                maxes[part] = present[-1]
                part += 1
            else:
                del lists[part], maxes[part]
            start = 0
        self._len -= len(keys)
        del self._index[:]

    def remove_some(self, keys: list[bytes]) -> None:
        """Remove sorted keys, in bulk if they are consecutive."""
        if len(keys) > 1 and self.bisect_right(keys[-1]) - self.bisect_left(keys[0]) == len(keys):
            self.remove_run(keys)
        else:
            for key in keys:
                self.own(key, key)  # a merge can change which sublist is the predecessor
                self.remove(key)

    def add_run(self, keys: list[bytes]) -> None:
        """Add new, sorted keys, in bulk if no existing key falls between them."""
        lists, maxes = self._lists, self._maxes
        part = min(bisect_left(maxes, keys[0]), max(0, len(lists) - 1))
        present = lists[part] if lists else []
        place = bisect_left(present, keys[0])
        if place < len(present) and present[place] < keys[-1]:
            for key in keys:
                self.add(key)
            return
        joined = present[:place] + keys + present[place:]
        parts = [joined[start : start + self._load] for start in range(0, len(joined), self._load)]
        for one in parts:
            _untrack(one)
        lists[part : part + 1] = parts
        maxes[part : part + 1] = [one[-1] for one in parts]
        self._len += len(keys)
        del self._index[:]


def sort_in_slices(keys: Iterable[bytes], lasts: Sequence[bytes], keys_max: int) -> Steps[SortedKeys]:
    """Sort many keys incrementally, about `keys_max` per step.

    `lasts` holds sorted boundary keys that divide the input into buckets of similar size. Sorting each bucket is more
    than twice as fast as merging sorted runs.
    """
    groups: list[list[bytes]] = [[] for _ in range(len(lasts) + 1)]
    left = iter(keys)
    while run := list(islice(left, keys_max)):
        for key in run:
            groups[bisect_left(lasts, key)].append(key)
        yield
    ordered = SortedKeys()
    run = []
    for group in groups:
        group.sort()
        run += group
        group.clear()
        if len(run) >= keys_max:
            ordered.add_run(run)
            run = []
            yield
    if run:
        ordered.add_run(run)
    return ordered
