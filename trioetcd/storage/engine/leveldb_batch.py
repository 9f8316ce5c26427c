"""Builds one atomic LevelDB batch, in parts."""

from collections import deque
from collections.abc import Callable
from typing import Any

from trioetcd.storage.engine.leveldb_tally import STORED_TALLY, Tally, TallyChange
from trioetcd.storage.engine.protocol import Batch
from trioetcd.storage.engine.staged_values import PREFIX, has_staged_keys
from trioetcd.storage.schema import META_TALLY


class LevelBatch:
    """A `LargeBatch` accumulated as many small LevelDB batches.

    A single batch would block the event loop to copy its contents each time its buffer doubled.
    """

    def __init__(self, new_part: Callable[[], Any], change: TallyChange, commit: Callable[[LevelBatch], None]) -> None:
        self.change = change
        self.staged: list[tuple[bytes, bytes | None]] = []  # kept for `commit`, because storing them blocks
        self._new_part = new_part
        self._commit = commit
        self._parts: deque[Any] = deque()

    def add(self, batch: Batch, /) -> None:
        if has_staged_keys(batch):
            self.staged += (pair for pair in batch if pair[0].startswith(PREFIX))
            batch = [pair for pair in batch if not pair[0].startswith(PREFIX)]
        self.add_stored(batch)

    def add_stored(self, batch: Batch) -> None:
        """Append changes exactly as LevelDB is to store them."""
        self.change.add(batch)
        part = self._new_part()
        self._parts.append(part)
        put, delete = part.put, part.delete
        for key, value in batch:
            if value is None:
                delete(key)
            else:
                put(key, value)

    def write(self) -> None:
        self._commit(self)

    def finish(self, tally: Tally | None) -> Any:
        """Return a single plyvel batch that ends with `tally`, if there is one."""
        parts = self._parts or deque([self._new_part()])
        if tally is not None:
            parts[-1].put(META_TALLY, STORED_TALLY.pack(*tally))
        if len(parts) == 1:
            return parts.pop()
        combined = self._new_part()
        # Reserve the memory with `put`, which releases the GIL. `append` does not.
        combined.put(b"", bytes(sum(part.approximate_size() for part in parts)))
        combined.clear()
        while parts:
            combined.append(parts.popleft())
        return combined
