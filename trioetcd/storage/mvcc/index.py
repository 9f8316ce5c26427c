"""The ordered index of keys: which revisions a key has, and which keys a range holds.

Two dicts hold the revisions (numbers of `mvcc.revision`): the newest of each key, and the earlier ones of those keys
that have any. Two sorted lists hold the keys: those that live now, and those whose newest revision is a tombstone. So
the common questions (the newest revision of a key, the number of keys in a range now) never look at history, and a
compaction looks only at keys that have something to remove.

Keys and numbers are no containers, and lists of them are untracked, so the cyclic garbage collector looks at nothing
but one pointer a key that has earlier revisions. The dicts are sharded (`shards.py`).
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import TypeVar
from zlib import crc32

from trioetcd.storage.mvcc.revision import MAIN_SHIFT, NO_REVISION, TOMBSTONE
from trioetcd.storage.mvcc.shards import SHARDS, Shards, empty_shards
from trioetcd.storage.mvcc.slices import Steps
from trioetcd.storage.mvcc.sort_runs import drain
from trioetcd.storage.mvcc.untracked import SortedKeys, sort_in_slices, untracked

T = TypeVar("T")

FROM_KEY = b"\0"
"""As the end of a range: all keys from its first one on."""


class KeyIndex:
    """Every retained revision of every key. Ranges are [key, end); an `end` of None is beyond the last key."""

    def __init__(self) -> None:
        self.newest_shards: Shards[int] = empty_shards()
        """A loop over many puts may give keys their first revisions here; `list_as_live` must follow."""
        self._earlier: Shards[list[int]] = empty_shards()  # ascending; each list has at least one
        self._live = SortedKeys()
        self._dead = SortedKeys()  # _live and _dead together are all keys

    @property
    def live_count(self) -> int:
        """Number of keys that live now."""
        return len(self._live)

    # -- changes

    def add(self, key: bytes, rev: int) -> None:
        """Add a revision newer than all the key has: a value, or a tombstone for a key that lives."""
        shard = crc32(key) % SHARDS
        newest = self.newest_shards[shard]
        before = newest.get(key, NO_REVISION)
        newest[key] = rev
        if not before:
            self._live.add(key)
            return
        _append(self._earlier[shard], key, before)
        if before & TOMBSTONE:
            self._dead.remove(key)
            self._live.add(key)
        elif rev & TOMBSTONE:
            self._live.remove(key)
            self._dead.add(key)

    def replace(self, key: bytes, rev: int) -> int:
        """As `add` for a value, of a key that has revisions; return the revision of the one that it replaces.

        NO_REVISION: the key was deleted. It must then be given to `list_as_live` before anything looks at ranges.
        """
        shard = crc32(key) % SHARDS
        newest = self.newest_shards[shard]
        before, newest[key] = newest[key], rev
        _append(self._earlier[shard], key, before)
        if before & TOMBSTONE:
            self._dead.remove(key)
            return NO_REVISION
        return before

    def list_as_live(self, keys: Sequence[bytes]) -> None:
        """Put the keys that are new in `newest_shards`, or back by `replace`, into the order of all."""
        self._live.add_all(keys)

    def add_tombstones(self, keys: list[bytes], revs: Sequence[int]) -> None:
        """Give keys that live, and are in order, their tombstones."""
        newest, earlier = self.newest_shards, self._earlier
        for key, rev in zip(keys, revs, strict=True):
            shard = crc32(key) % SHARDS
            _append(earlier[shard], key, newest[shard][key])
            newest[shard][key] = rev
        self._live.remove_some(keys)
        self._dead.add_run(keys)

    # -- reads

    def newest(self, key: bytes) -> int:
        """The revision at which the key has its value now; NO_REVISION if it has none."""
        rev = self.newest_shards[crc32(key) % SHARDS].get(key, NO_REVISION)
        return NO_REVISION if rev & TOMBSTONE else rev

    def versions_of(self, key: bytes) -> int:
        """Count the revisions of a key, deletions included."""
        shard = crc32(key) % SHARDS
        return (key in self.newest_shards[shard]) + len(self._earlier[shard].get(key, ()))

    def sample(self, count: int) -> tuple[list[bytes], int]:
        """About so many keys, spread evenly over those that live, and how many each of them stands for."""
        each = max(1, len(self._live) // count)
        return self._live.every(each), each

    def at(self, key: bytes, main: int) -> int:
        """The revision at which the key had its value at main revision `main`; NO_REVISION if it had none."""
        rev = self.newest_shards[crc32(key) % SHARDS].get(key, NO_REVISION)
        if rev >> MAIN_SHIFT > main:
            rev = self._last_up_to(self._earlier[crc32(key) % SHARDS].get(key, ()), main)
        return NO_REVISION if rev & TOMBSTONE else rev

    @staticmethod
    def _last_up_to(revs: list[int] | tuple[()], main: int) -> int:
        position = bisect_left(revs, main + 1 << MAIN_SHIFT)
        return revs[position - 1] if position else NO_REVISION

    def count_live(self, key: bytes, end: bytes | None) -> int:
        """Count the keys of the range that live now; costs no walk."""
        low, high = bounds(self._live, key, end)
        return high - low

    def count_all(self, key: bytes, end: bytes | None) -> int:
        """Count the keys of the range, with those that are deleted and not compacted yet."""
        low, high = bounds(self._dead, key, end)
        return high - low + self.count_live(key, end)

    def live(self, key: bytes, end: bytes | None, limit: int = 0) -> list[bytes]:
        """The keys of the range that live now, in order; at most `limit` if that is not 0."""
        low, high = bounds(self._live, key, end)
        if limit:
            high = min(high, low + limit)
        return list(self._live.islice(low, high))

    def live_revisions(self, key: bytes, end: bytes | None, limit: int = 0) -> list[int]:
        """The revisions at which the keys that `live` returns have their values."""
        newest = self.newest_shards
        return untracked([newest[crc32(one) % SHARDS][one] for one in self.live(key, end, limit)])

    def share_live(self, key: bytes, end: bytes | None) -> SortedKeys:
        """As `live`, at once for any number of keys; an `IndexInDeletion` has to do all writes from then on."""
        return self._live.shared(*bounds(self._live, key, end))

    def lived(self, key: bytes, end: bytes | None, main: int) -> list[int]:
        """The revisions that the keys of the range had at main revision `main`, in the order of keys.

        A walk over the range: 0.2 us a key.
        """
        live = [*self._live.islice(*bounds(self._live, key, end))]
        return self._revisions(live, [*self._dead.islice(*bounds(self._dead, key, end))], main)

    def lived_slices(self, key: bytes, end: bytes | None, main: int, keys_max: int) -> Iterator[list[int]]:
        """Iterate over what `lived` returns, having looked at `keys_max` keys or twice that a step.

        What is written between two steps changes nothing; what is compacted does.
        """
        while True:
            live = self._first(self._live, key, end, keys_max)
            dead = self._first(self._dead, key, end, keys_max)
            ends = [keys[-1] for keys in (live, dead) if len(keys) == keys_max]
            if not ends:
                yield self._revisions(live, dead, main)
                return
            last = min(ends)
            yield self._revisions(live[: bisect_right(live, last)], dead[: bisect_right(dead, last)], main)
            key = last + b"\0"

    @staticmethod
    def _first(keys: SortedKeys, key: bytes, end: bytes | None, keys_max: int) -> list[bytes]:
        low, high = bounds(keys, key, end)
        return [*keys.islice(low, min(high, low + keys_max))]

    def _revisions(self, live: list[bytes], dead: list[bytes], main: int) -> list[int]:
        """The revisions that these keys had at `main`; which of them live now does not matter."""
        keys = live
        if dead:
            keys = live + dead
            keys.sort()  # two runs in order, which is what the sort is best at
        newest, earlier = self.newest_shards, self._earlier
        first_after = main + 1 << MAIN_SHIFT
        revs: list[int] = []
        for one in keys:
            shard = crc32(one) % SHARDS
            rev = newest[shard][one]
            if rev >= first_after:
                rev = self._last_up_to(earlier[shard].get(one, ()), main)
            if rev and not rev & TOMBSTONE:
                revs.append(rev)
        return revs

    # -- compaction

    def compactable(self) -> Iterator[bytes]:
        """Iterate over the keys that a compaction has to look at: all others have one value, and nothing else.

        The index may change meanwhile. A dead key that is put before the walk comes to it has earlier revisions then:
        so the dead are first.
        """
        start = b""
        while dead := list(islice(self._dead.irange(start), SortedKeys.DEFAULT_LOAD_FACTOR)):
            yield from dead
            start = dead[-1] + b"\0"
        for earlier in self._earlier:
            yield from list(earlier)

    def compact(self, key: bytes, main: int) -> list[int]:
        """Forget what a compaction at `main` removes of the key; return it.

        Kept are all changes at `main` and after it (who watches from there has to see them, deletions too), and what
        was the key's value at `main` if an earlier change made it.
        """
        shard = crc32(key) % SHARDS
        newest = self.newest_shards[shard].get(key, NO_REVISION)
        if not newest:
            return []
        revs = [*self._earlier[shard].get(key, ()), newest]
        kept_from = bisect_left(revs, main << MAIN_SHIFT)
        is_changed_at_main = kept_from < len(revs) and revs[kept_from] >> MAIN_SHIFT == main
        if kept_from and not is_changed_at_main and not revs[kept_from - 1] & TOMBSTONE:
            kept_from -= 1
        if kept_from:
            self._keep(shard, key, revs[kept_from:])
        return revs[:kept_from]

    def is_kept(self, key: bytes, rev: int, main: int) -> bool:
        """True if a compaction at `main` leaves this revision, whether or not it has come to the key yet."""
        return rev >> MAIN_SHIFT >= main or self.at(key, main) == rev

    def _keep(self, shard: int, key: bytes, revs: list[int]) -> None:
        if len(revs) > 1:
            self._earlier[shard][key] = untracked(revs[:-1])
            return
        self._earlier[shard].pop(key, None)
        if not revs:
            del self.newest_shards[shard][key]
            self._dead.remove(key)

    # -- open

    @classmethod
    def build(cls, records: Iterator[tuple[bytes, int]], keys_max: int | None = None) -> Steps[KeyIndex]:
        """An index of (key, revision) pairs in ascending order of revision; the keys are sorted once, at the end.

        So many keys a step; in one step without `keys_max`.
        """
        index = cls()
        newest, earlier = index.newest_shards, index._earlier
        live: list[bytes] = untracked([])  # in the order of their creation, which often is nearly theirs
        dead: list[bytes] = untracked([])
        tombstones = 0
        for run in _runs(records, keys_max):
            for key, rev in run:
                shard = crc32(key) % SHARDS
                before = newest[shard].setdefault(key, rev)
                if before is rev:
                    live.append(key)
                else:
                    _append(earlier[shard], key, before)
                    newest[shard][key] = rev
                tombstones += rev & TOMBSTONE
            yield
        if tombstones:
            created, live = live, untracked([])
            for keys in _runs(drain(created), keys_max):
                for key in keys:
                    (dead if newest[crc32(key) % SHARDS][key] & TOMBSTONE else live).append(key)
                yield
        index._live = yield from _sort(live, keys_max)
        index._dead = yield from _sort(dead, keys_max)
        return index


def _runs(items: Iterator[T], items_max: int | None) -> Iterable[Iterable[T]]:
    return [items] if items_max is None else iter(lambda: list(islice(items, items_max)), [])


def _sort(keys: list[bytes], keys_max: int | None) -> Steps[SortedKeys]:
    """Put very many keys in order, slice by slice, in groups between those of a sample; `keys` is used up."""
    if keys_max is None:
        return SortedKeys(keys)
    stride = max(1, keys_max // 4)
    # Not at equal distances: keys may have come in turns, and the sample would have those of one kind alone.
    places = (number * stride + number * number % stride for number in range(len(keys) // stride))
    sample = sorted([keys[place] for place in places])
    return (yield from sort_in_slices(drain(keys), sample, keys_max))


def _append(earlier: dict[bytes, list[int]], key: bytes, rev: int) -> None:
    revs = earlier.get(key)
    if revs is None:
        earlier[key] = untracked([rev])
    else:
        revs.append(rev)


def bounds(keys: SortedKeys, key: bytes, end: bytes | None) -> tuple[int, int]:
    """The places of a range's keys in a sorted list."""
    low: int = keys.bisect_left(key)
    high: int = len(keys) if end is None else keys.bisect_left(end)
    return low, max(low, high)
