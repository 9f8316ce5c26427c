"""Where large deletions lie in the history, so that a watcher can pass those that delete none of its keys.

A large deletion's tombstones are consecutive records, called a *run*. Its revision may also have other changes, before
and after the run. The engine gets the run long after the deletion has taken effect, and a replay cannot read it before.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterator
from heapq import nlargest
from operator import attrgetter
from typing import Final

from trioetcd.storage.containers import SortedKeys
from trioetcd.storage.mvcc.revision import STEP, main_of

_WRITTEN_MAX: Final = 64
"""Only the longest written runs are remembered. A replay reads through the others, like any other history."""


class TombstoneRun:
    """The packed revisions of one large deletion, and the keys that it deletes."""

    __slots__ = ("_highest", "_keys", "_lowest", "main", "revs")

    def __init__(self, keys: SortedKeys, position: int) -> None:
        self.main: Final = main_of(position)
        self.revs: Final = range(position, position + STEP * len(keys), STEP)
        self._lowest, self._highest = keys[0], keys[-1]
        # The bounds are not enough, because a lease's keys may lie on both sides of any watcher. This takes 8 bytes per
        # key, since the index keeps the keys themselves until the run is written.
        self._keys: SortedKeys | None = keys.shared(0, len(keys))

    def may_touch(self, key: bytes, end: bytes | None) -> bool:
        """Return False if the run deletes no key in a range. The result is exact until `forget_keys`."""
        if key > self._highest or (end is not None and end <= self._lowest):
            return False
        return self._keys is None or bool(self._keys.between(key, end, 1))

    def forget_keys(self) -> None:
        self._keys = None


_MAIN: Final[Callable[[TombstoneRun], int]] = attrgetter("main")


class TombstoneRuns:
    """All unwritten runs of a store, and some written ones."""

    def __init__(self) -> None:
        self._runs: list[TombstoneRun] = []  # oldest first
        self.last_revision = 0
        """No run is after this main revision."""

    def add(self, run: TombstoneRun) -> None:
        self._runs.append(run)
        self.last_revision = run.main

    def between(self, first: int, last: int) -> Iterator[TombstoneRun]:
        """Iterate over the runs from main revision `first` to `last`, inclusive."""
        runs = self._runs
        return map(runs.__getitem__, range(bisect_left(runs, first, key=_MAIN), bisect_left(runs, last + 1, key=_MAIN)))

    def note_written(self, revision: int, compact_revision: int) -> None:
        """Release most of the memory of the runs up to `revision`, which the engine now has."""
        count = bisect_left(self._runs, revision + 1, key=_MAIN)
        kept = nlargest(_WRITTEN_MAX, self.between(compact_revision, revision), key=lambda run: len(run.revs))
        for run in kept:
            run.forget_keys()
        self._runs[:count] = sorted(kept, key=lambda run: run.revs.start)
