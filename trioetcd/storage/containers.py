"""Containers that hold millions of keys without pausing the member.

Sharded dicts. A full dict rehashes all its items at once, which takes 60 to 145 ms at 700,000 keys. So a key is stored
in `shards[crc32(key) % SHARDS]`. `hash` would make the iteration order, and thus simulations, differ between processes,
and a wrapper class would cost more than the lookup.

Untracked lists. A list of keys or revisions cannot be part of a reference cycle, but the garbage collector still scans
it (30 ms for 800,000 keys). `PyObject_GC_UnTrack` hides such a list from the collector.
"""

import ctypes
from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate, batched, chain, repeat
from typing import Final

from trioetcd.scheduling.slicing import Slices

_untrack = ctypes.pythonapi.PyObject_GC_UnTrack
_untrack.argtypes = (ctypes.py_object,)
_untrack.restype = None


SHARDS: Final = 251  # 40,000 keys each at ten million keys
_SPARSE_BYTES: Final = 128  # per key; a dict that has only grown uses less than half of that

type Shards[V] = tuple[dict[bytes, V], ...]


def empty_shards[V]() -> Shards[V]:
    return tuple(map(dict.copy, repeat({}, SHARDS)))


def pop_and_shrink[V](shard: dict[bytes, V], key: bytes) -> V | None:
    """Remove a key if it is present, and rebuild a mostly empty shard, because a dict never shrinks on removal."""
    value = shard.pop(key, None)
    if shard.__sizeof__() > _SPARSE_BYTES * (len(shard) + 8):
        rebuild(shard)
    return value


def rebuild[V](shard: dict[bytes, V]) -> None:
    """Release the slots of removed keys."""
    items = dict(shard)
    shard.clear()
    shard.update(items)


def untracked[T: (bytes, int)](items: list[T]) -> list[T]:
    """Hide a list from the garbage collector and return it. It must never hold containers."""
    _untrack(items)
    return items


class _Offsets:
    """The running totals of a list of sizes (a Fenwick tree). Updates and lookups take logarithmic time."""

    def __init__(self, sizes: Iterable[int]) -> None:
        totals = [0, *accumulate(sizes)]
        self._tree = [total - totals[node & (node - 1)] for node, total in enumerate(totals)]

    def grow(self, number: int, change: int) -> None:
        tree, node = self._tree, number + 1
        while node < len(tree):
            tree[node] += change
            node += node & -node

    def before(self, number: int) -> int:
        """Return the sum of the first `number` sizes."""
        tree, total = self._tree, 0
        while number:
            total += tree[number]
            number &= number - 1
        return total

    def locate(self, position: int) -> tuple[int, int]:
        """Return the number of the part that contains `position`, and the position within that part."""
        tree, number = self._tree, 0
        for bit in reversed(range(len(tree).bit_length())):
            node = number + (1 << bit)
            if node < len(tree) and tree[node] <= position:
                number, position = node, position - tree[node]
        return number, position


class SortedKeys(Sequence[bytes]):
    """A sorted set of keys with access by position, stored as a list of short, untracked lists.

    `sortedcontainers.SortedList` has the same layout, but keeps it private. Slices that share their parts, bulk
    insertion and removal, and untracked parts all need access to it.
    """

    PART_KEYS = 400
    """A part holds up to twice this many keys. Longer parts make insertions slower."""

    def __init__(self, keys: Iterable[bytes] = ()) -> None:
        self._parts: list[list[bytes]] = []  # none is empty
        self._lasts: list[bytes] = []  # the last key of each part
        self._is_shared: list[bool] = []  # a shared part is copied before its first change
        self._count = 0
        self._offsets: _Offsets | None = None  # built on demand, and dropped when parts are split or merged
        self._replace(0, 0, sorted(keys))

    @classmethod
    def of_run(cls, keys: list[bytes]) -> SortedKeys:
        """Build a set from keys that are already sorted."""
        run = cls()
        run._replace(0, 0, keys)
        return run

    # -- reads

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[bytes]:
        return chain.from_iterable(self._parts)

    def __contains__(self, key: object) -> bool:
        return isinstance(key, bytes) and self.between(key, None, 1) == [key]

    def __getitem__(self, position: int) -> bytes:  # type: ignore[override]  # `at` returns slices
        if not -self._count <= position < self._count:
            raise IndexError(f"position {position} is outside a set of {self._count} keys")
        if position == -1:
            return self._lasts[-1]
        number, place = self._locate(position % self._count)
        return self._parts[number][place]

    def bisect_left(self, key: bytes) -> int:
        """Return the number of keys that sort before `key`."""
        number = bisect_left(self._lasts, key)
        if number == len(self._parts):
            return self._count
        return (number and self._positions().before(number)) + bisect_left(self._parts[number], key)

    def stored(self, key: bytes) -> bytes:
        """Return the set's own object for a key that it contains."""
        part = self._parts[bisect_left(self._lasts, key)]
        return part[bisect_left(part, key)]

    def between(self, start: bytes, end: bytes | None, limit: int) -> list[bytes]:
        """Return the first `limit` keys of [start, end)."""
        parts = self._parts
        keys: list[bytes] = []
        for number in range(bisect_left(self._lasts, start), len(parts)):
            part = parts[number]
            low = 0 if keys else bisect_left(part, start)
            high = len(part) if end is None or part[-1] < end else bisect_left(part, end)
            keys += part[low : min(high, low + limit - len(keys))]
            if high < len(part) or len(keys) == limit:
                break
        return keys

    def at(self, low: int, high: int) -> list[bytes]:
        """Return the keys at positions [low, high)."""
        return self.between(self[low], None, high - low) if low < min(high, self._count) else []

    def every(self, step: int) -> list[bytes]:
        """Return every `step`th key, starting with the first, without visiting the others."""
        keys: list[bytes] = []
        start = 0
        for part in self._parts:
            keys += part[start::step]
            start = (start - len(part)) % step
        return keys

    def shared(self, low: int, high: int) -> SortedKeys:
        """Return a copy-on-write slice [low, high), in time proportional to the number of parts."""
        run = SortedKeys()
        if low >= high:
            return run
        (first, start), (last, end) = self._locate(low), self._locate(high - 1)
        parts = self._parts[first : last + 1]
        parts[-1] = untracked(parts[-1][: end + 1])
        parts[0] = untracked(parts[0][start:])
        run._parts, run._lasts, run._count = parts, [*self._lasts[first:last], parts[-1][-1]], high - low
        run._is_shared = [True] * len(parts)
        self._is_shared[first : last + 1] = run._is_shared
        return run

    def _positions(self) -> _Offsets:
        if self._offsets is None:
            self._offsets = _Offsets(map(len, self._parts))
        return self._offsets

    def _locate(self, position: int) -> tuple[int, int]:
        return (0, position) if position < len(self._parts[0]) else self._positions().locate(position)

    # -- changes

    def add(self, key: bytes) -> None:
        """Add a key that is not in the set."""
        lasts = self._lasts
        if not lasts:
            self._replace(0, 0, [key])
            return
        number = bisect_left(lasts, key)
        if number == len(lasts):
            number -= 1
            lasts[number] = key
        part = self._resize(number, 1)
        insort(part, key)
        if len(part) > 2 * self.PART_KEYS:
            self._replace(number, number + 1, part)

    def remove(self, key: bytes) -> None:
        """Remove a key, or raise KeyError."""
        number = bisect_left(self._lasts, key)
        if number == len(self._parts) or self._parts[number][place := bisect_left(self._parts[number], key)] != key:
            raise KeyError(key)
        part = self._resize(number, -1)
        del part[place]
        if number and len(part) < self.PART_KEYS // 2:
            self._replace(number - 1, number + 1, self._parts[number - 1] + part)
        elif part:
            self._lasts[number] = part[-1]
        else:
            self._replace(number, number + 1, [])

    def add_run(self, keys: list[bytes]) -> None:
        """Add new, sorted keys, in bulk if no existing key falls between them."""
        number = min(bisect_left(self._lasts, keys[0]), max(0, len(self._parts) - 1))
        present = self._parts[number] if self._parts else []
        place = bisect_left(present, keys[0])
        if place < len(present) and present[place] < keys[-1]:
            for key in keys:
                self.add(key)
        else:
            self._replace(number, number + 1, present[:place] + keys + present[place:])

    def remove_run(self, keys: list[bytes]) -> None:
        """Remove keys that are consecutive in the set."""
        first, last = bisect_left(self._lasts, keys[0]), bisect_left(self._lasts, keys[-1])
        head, tail = self._parts[first], self._parts[last]
        self._replace(first, last + 1, head[: bisect_left(head, keys[0])] + tail[bisect_right(tail, keys[-1]) :])

    def remove_some(self, keys: list[bytes]) -> None:
        """Remove sorted keys, in bulk if they are consecutive."""
        if len(keys) > 1 and self.between(keys[0], None, len(keys))[-1] == keys[-1]:
            self.remove_run(keys)
        else:
            for key in keys:
                self.remove(key)

    def append_run(self, run: SortedKeys) -> None:
        """Append `run`, whose keys must all sort after this set's keys. Do not use `run` afterward."""
        self._parts += run._parts
        self._lasts += run._lasts
        self._is_shared += run._is_shared
        self._count += run._count
        self._offsets = None

    def _resize(self, number: int, change: int) -> list[bytes]:
        """Account for a change in the length of a part, and return that part for modification."""
        self._count += change
        if self._offsets is not None:
            self._offsets.grow(number, change)
        if self._is_shared[number]:
            self._is_shared[number] = False
            self._parts[number] = untracked(self._parts[number][:])
        return self._parts[number]

    def _replace(self, first: int, stop: int, keys: list[bytes]) -> None:
        """Replace the parts [first, stop) with new ones of equal length that hold `keys`."""
        count = max(1, len(keys) // self.PART_KEYS) if keys else 0
        parts = [untracked(keys[len(keys) * n // count : len(keys) * (n + 1) // count]) for n in range(count)]
        self._count += len(keys) - sum(map(len, self._parts[first:stop]))
        self._parts[first:stop] = parts
        self._lasts[first:stop] = [part[-1] for part in parts]
        self._is_shared[first:stop] = [False] * count
        self._offsets = None


def sort_in_slices(keys: Iterable[bytes], lasts: Sequence[bytes], keys_max: int) -> Slices[SortedKeys]:
    """Sort many keys incrementally, about `keys_max` per slice.

    `lasts` holds sorted boundary keys that divide the input into buckets of similar size. Sorting each bucket is more
    than twice as fast as merging sorted runs.
    """
    groups: list[list[bytes]] = [[] for _ in range(len(lasts) + 1)]
    for part in batched(keys, keys_max, strict=False):
        for key in part:
            groups[bisect_left(lasts, key)].append(key)
        yield
    ordered = SortedKeys()
    run: list[bytes] = []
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
