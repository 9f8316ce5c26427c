"""The ordered index of keys: which revisions a key has, and which keys a range holds.

Two dicts hold the revisions (numbers of `mvcc.revision`): the newest of each key, and the earlier ones of those keys
that have any. Two sorted lists hold the keys: those that live now, and those whose newest revision is a tombstone. So
the common questions (the newest revision of a key, the number of keys in a range now) never look at history, and a
compaction looks only at keys that have something to remove.

Keys and numbers are no containers, and lists of them are untracked, so the cyclic garbage collector looks at nothing
but one pointer a key that has earlier revisions. The dicts are sharded (`containers.py`).
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import TypeVar
from zlib import crc32

from trioetcd.storage.mvcc.containers import SHARDS, Shards, SortedKeys, empty_shards, sort_in_slices, untracked
from trioetcd.storage.mvcc.revision import MAIN_SHIFT, NO_REVISION, TOMBSTONE, position_after
from trioetcd.storage.mvcc.slices import Steps
from trioetcd.storage.mvcc.sort_runs import drain

T = TypeVar("T")

FROM_KEY = b"\0"
"""As the end of a range: all keys from its first one on."""


class KeyIndex:
    """Every retained revision of every key. Ranges are [key, end); an `end` of None is beyond the last key."""

    def __init__(self) -> None:
        self._newest: Shards[int] = empty_shards()
        self._earlier: Shards[list[int]] = empty_shards()  # ascending; each list has at least one
        self._live = SortedKeys()
        self._dead = SortedKeys()  # _live and _dead together are all keys

    @property
    def live_count(self) -> int:
        """Number of keys that live now."""
        return len(self._live)

    # -- changes

    def add(self, key: bytes, rev: int) -> int:
        """Add a key's next revision. Return the revision of the value it replaces, or NO_REVISION."""
        shard = crc32(key) % SHARDS
        newest = self._newest[shard]
        before = newest.get(key, NO_REVISION)
        newest[key] = rev
        if not before:
            self._live.add(key)
            return NO_REVISION
        _append(self._earlier[shard], key, before)
        if before & TOMBSTONE:
            self._dead.remove(key)
            self._live.add(key)
            return NO_REVISION
        if rev & TOMBSTONE:
            self._live.remove(key)
            self._dead.add(key)
        return before

    def add_tombstones(self, keys: list[bytes], revs: Sequence[int]) -> None:
        """Give keys that live, and are in order, their tombstones."""
        newest, earlier = self._newest, self._earlier
        for key, rev in zip(keys, revs, strict=True):
            shard = crc32(key) % SHARDS
            _append(earlier[shard], key, newest[shard][key])
            newest[shard][key] = rev
        self._live.remove_some(keys)
        self._dead.add_run(keys)

    # -- reads

    def newest(self, key: bytes) -> int:
        """The revision at which the key has its value now; NO_REVISION if it has none."""
        rev = self._newest[crc32(key) % SHARDS].get(key, NO_REVISION)
        return NO_REVISION if rev & TOMBSTONE else rev

    def versions_of(self, key: bytes) -> int:
        """Count the revisions of a key, deletions included."""
        shard = crc32(key) % SHARDS
        return (key in self._newest[shard]) + len(self._earlier[shard].get(key, ()))

    def sample(self, count: int) -> tuple[list[bytes], int]:
        """About so many keys, spread evenly over those that live, and how many each of them stands for."""
        each = max(1, len(self._live) // count)
        return self._live.every(each), each

    def at(self, key: bytes, main: int) -> int:
        """Return the revision of the value that a key had at a main revision, or NO_REVISION."""
        return self.before(key, position_after(main))

    def before(self, key: bytes, position: int) -> int:
        """Return the revision of the value that a key had at a position, or NO_REVISION."""
        shard = crc32(key) % SHARDS
        rev = self._newest[shard].get(key, NO_REVISION)
        if rev >= position:
            rev = _last_before(self._earlier[shard].get(key, ()), position)
        return NO_REVISION if rev & TOMBSTONE else rev

    def count_live(self, key: bytes, end: bytes | None) -> int:
        """Count the keys of the range that live now; costs no walk."""
        low, high = bounds(self._live, key, end)
        return high - low

    def live(self, key: bytes, end: bytes | None, limit: int = 0) -> list[bytes]:
        """The keys of the range that live now, in order; at most `limit` if that is not 0."""
        return self._live.between(key, end, limit or len(self._live))

    def share_live(self, key: bytes, end: bytes | None) -> SortedKeys:
        """As `live`, at once for any number of keys; an `IndexInDeletion` has to do all writes from then on."""
        return self._live.shared(*bounds(self._live, key, end))

    def scan(
        self, key: bytes, end: bytes | None, position: int, keys_max: int, *, with_deleted: bool = True
    ) -> tuple[list[int], bytes | None, int]:
        """Look up the first keys of a range as of a position: up to `keys_max` live ones and as many deleted ones.

        Returns their revisions in key order, the key to resume from (None at the end) and the number of lookups.
        `with_deleted` may be False if no key has been deleted since the position.
        """
        if with_deleted:
            live, dead = self._live.between(key, end, keys_max), self._dead.between(key, end, keys_max)
        else:
            live, dead = self.live(key, end, keys_max), []
        resume = None
        if keys_max in (len(live), len(dead)):
            resume = min(keys[-1] for keys in (live, dead) if len(keys) == keys_max) + b"\0"
            del live[bisect_left(live, resume) :], dead[bisect_left(dead, resume) :]
        lookups = len(live) + len(dead)
        if with_deleted:
            live = self._without_pending(live, position)
        return self._revisions(live, dead, position), resume, lookups

    def _without_pending(self, run: list[bytes], _position: int, /) -> list[bytes]:
        """Let `IndexInDeletion` hide keys from a run of consecutive live keys."""
        return run

    def lived_slices(self, key: bytes, end: bytes | None, main: int, keys_max: int) -> Iterator[list[int]]:
        """Scan a whole range as of a main revision. Writes between steps do not affect the result; compaction does."""
        start: bytes | None = key
        while start is not None:
            revs, start, _ = self.scan(start, end, position_after(main), keys_max)
            yield revs

    def _revisions(self, live: list[bytes], dead: list[bytes], position: int) -> list[int]:
        keys = live
        if dead:
            keys = live + dead
            keys.sort()  # two runs in order, which is what the sort is best at
        newest, earlier = self._newest, self._earlier
        revs: list[int] = []
        for one in keys:
            shard = crc32(one) % SHARDS
            rev = newest[shard][one]
            if rev >= position:
                rev = _last_before(earlier[shard].get(one, ()), position)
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
        newest = self._newest[shard].get(key, NO_REVISION)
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
            del self._newest[shard][key]
            self._dead.remove(key)

    # -- open

    @classmethod
    def build(cls, records: Iterator[tuple[bytes, int]], keys_max: int | None = None) -> Steps[KeyIndex]:
        """An index of (key, revision) pairs in ascending order of revision; the keys are sorted once, at the end.

        So many keys a step; in one step without `keys_max`.
        """
        index = cls()
        newest, earlier = index._newest, index._earlier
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


def _last_before(revs: Sequence[int], position: int) -> int:
    count = bisect_left(revs, position)
    return revs[count - 1] if count else NO_REVISION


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
