"""Compaction: giving up history, at once for readers and slice by slice on disk.

The entry of a compaction moves `revision`, in the same engine batch as itself; from then on reads before it are
refused. What nobody can read any more is removed in slices by `step`, which every member calls at its own pace, and
which waits for those who still read it: `kept_revision` follows `revision` when it begins. The last slice writes a
marker; a restart between the two markers begins the removal anew, and since what is removed is a
function of index and revision alone, doing it twice is as good as once.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from trioetcd.storage.engine import Engine
from trioetcd.storage.mvcc.counts import OpCounts
from trioetcd.storage.mvcc.index import KeyIndex
from trioetcd.storage.mvcc.revision import record_key
from trioetcd.storage.schema import META_COMPACT_FINISHED, META_COMPACT_SCHEDULED
from trioetcd.storage.writes import PendingWrites

NEVER: Final = -1
_REMOVALS_A_STEP: Final = 500  # about 1 ms


class Compaction:
    """The compact revision, and the progress of removing what is older."""

    def __init__(self, *, engine: Engine, writes: PendingWrites, counts: OpCounts) -> None:
        self._engine = engine
        self._counts = counts
        self._writes = writes
        self.revision = _load(engine, META_COMPACT_SCHEDULED)
        self.kept_revision = self.revision
        """From here on history is whole: nothing that was there at this revision or later is removed yet."""
        self.finished_revision = _load(engine, META_COMPACT_FINISHED)  # <= kept_revision
        self.is_awaited: Callable[[], bool] = _nobody_reads
        """Tells if somebody needs the history from `kept_revision` on for a moment longer."""
        self._index = KeyIndex()
        self._remaining: Iterator[bytes] = iter(())  # keys to look at
        self._unremoved: deque[int] = deque()  # revisions that are out of the index, and still in the engine
        self._holders = 0
        self.is_paused = False
        """True while a thread may write to the engine, for which another write would have to wait."""

    @property
    def is_pending(self) -> bool:
        """True if something may still have to be removed."""
        return self.finished_revision < self.revision

    @contextmanager
    def held(self) -> Iterator[None]:
        """Remove nothing while in the block: a reader walks the index in slices, as of a revision."""
        self._holders += 1
        try:
            yield
        finally:
            self._holders -= 1

    def schedule(self, revision: int, index: KeyIndex) -> None:
        """Move the beginning of history for readers; the next `step` that may begins to remove what is before it."""
        self.revision = revision
        self._writes.put(META_COMPACT_SCHEDULED, _dump(revision))
        self._index = index

    def resume(self, index: KeyIndex) -> None:
        """After a start: go on with what a crash interrupted."""
        self._index = index
        if self.is_pending:
            self._begin()

    def _begin(self) -> None:
        """Begin to remove; a removal under way goes on to the new revision."""
        self.kept_revision = self.revision
        self._remaining = self._index.compactable()

    def step(self, removals_max: int = _REMOVALS_A_STEP) -> bool:
        """Look at so many keys and remove so many revisions at most, in one engine write; return whether more remains.

        Not to be called between a change and its `flush`.
        """
        if not self.is_pending:
            return False
        if self._holders or self.is_paused:
            return True
        if self.kept_revision < self.revision:
            if self.is_awaited():
                return True
            self._begin()
        unremoved, is_at_end = self._unremoved, False
        for _ in range(removals_max):
            if len(unremoved) >= removals_max:
                break
            key = next(self._remaining, None)
            if key is None:
                is_at_end = True
                break
            unremoved.extend(self._index.compact(key, self.kept_revision))
        removed = [record_key(unremoved.popleft()) for _ in range(min(removals_max, len(unremoved)))]
        batch: list[tuple[bytes, bytes | None]] = [(key, None) for key in removed]
        if is_at_end:
            self.finished_revision = self.kept_revision
            batch.append((META_COMPACT_FINISHED, _dump(self.kept_revision)))
        self._engine.write(batch)
        self._counts.compacted_keys += len(removed)
        return self.is_pending


def _nobody_reads() -> bool:
    return False


def _load(engine: Engine, key: bytes) -> int:
    raw = engine.get(key)
    return NEVER if raw is None else int.from_bytes(raw, "big", signed=True)


def _dump(revision: int) -> bytes:
    return revision.to_bytes(8, "big", signed=True)
