"""Recent creations and deletions of keys, for counting a range at an older revision without scanning it.

Every page of a paged list reports how many keys remain, at the revision of the first page. The index has the
current count, and the journal has the change since then. Updates do not change a count and are not recorded.

The journal is bounded, and starts empty after a restart or a large deletion. Older revisions use `range_counts.py`.
"""

from bisect import bisect_left
from typing import Final

from trioetcd.storage.containers import untracked
from trioetcd.storage.mvcc.revision import TOMBSTONE

ENTRIES_MAX: Final = 50_000
"""Limit for creations and for deletions. At the limit, the oldest fifth is dropped."""

_ENTRIES_PER_LOOKUP: Final = 8  # checking this many entries costs about as much as one index lookup


class _Log:
    """Keys in the order of their revisions."""

    __slots__ = ("keys", "revs")

    def __init__(self) -> None:
        self.keys: list[bytes] = untracked([])
        self.revs: list[int] = untracked([])

    def since(self, position: int) -> list[bytes]:
        return self.keys[bisect_left(self.revs, position) :]


class KeyJournal:
    """A record of all key creations and deletions since a given position."""

    def __init__(self, position: int) -> None:
        self._start = position
        self._created = _Log()
        self._deleted = _Log()

    def add(self, key: bytes, rev: int) -> None:
        """Record a deletion if `rev` is a tombstone, and a creation otherwise."""
        log = self._deleted if rev & TOMBSTONE else self._created
        log.keys.append(key)
        log.revs.append(rev)
        if len(log.revs) > ENTRIES_MAX:
            self.forget_before(log.revs[ENTRIES_MAX // 5])

    def forget_before(self, position: int) -> None:
        self._start = max(self._start, position)
        for log in (self._created, self._deleted):
            count = bisect_left(log.revs, position)
            del log.keys[:count], log.revs[:count]

    def covers(self, position: int) -> bool:
        return position >= self._start

    def may_have_deletions(self, position: int) -> bool:
        """Return False if every key that existed at `position` is known to exist now."""
        revs = self._deleted.revs
        return position < self._start or (bool(revs) and revs[-1] >= position)

    def net_change(self, key: bytes, end: bytes | None, position: int) -> tuple[int, int]:
        """Return the change in a range's key count since a position in the journal, and the cost in index lookups."""
        created, deleted = self._created.since(position), self._deleted.since(position)
        cost = (len(created) + len(deleted)) // _ENTRIES_PER_LOOKUP
        return _count(created, key, end) - _count(deleted, key, end), cost


def _count(keys: list[bytes], start: bytes, end: bytes | None) -> int:
    return len([key for key in keys if start <= key and (end is None or key < end)])
