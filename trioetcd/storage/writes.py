"""The writes of one batch of entries, gathered while they are applied and written to the engine at once.

Changes of state in the course of a batch put their bytes here; reads in the same batch look here first.
"""

from __future__ import annotations

from collections.abc import Mapping

from trioetcd.storage.engine import Engine


class PendingWrites:
    """Writes that the engine does not have yet. The last write of a key wins."""

    __slots__ = ("_engine", "_leaving", "values")

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self.values: dict[bytes, bytes | None] = {}
        """The newest writes. A loop over many may store into it, and so spare the calls of `put`."""
        self._leaving: dict[bytes, bytes | None] = {}  # before those; a large batch is writing them

    def put(self, key: bytes, value: bytes) -> None:
        """Write a value."""
        self.values[key] = value

    def delete(self, key: bytes) -> None:
        """Delete a key."""
        self.values[key] = None

    def get(self, key: bytes) -> bytes | None:
        """The value of a key once this is written."""
        if key in self.values:
            return self.values[key]
        if self._leaving and key in self._leaving:
            return self._leaving[key]
        return self._engine.get(key)

    @property
    def pending(self) -> Mapping[bytes, bytes | None]:
        """The writes that the engine does not have yet."""
        return {**self._leaving, **self.values} if self._leaving else self.values

    def __len__(self) -> int:
        return len(self.values)

    def leave(self) -> list[tuple[bytes, bytes | None]]:
        """Return everything, for a large batch; it is read from here until `forget`. Later changes come after it."""
        self._leaving = self.values
        self.values = {}
        return list(self._leaving.items())

    def forget(self) -> None:
        """The engine has the larger batch."""
        self._leaving = {}

    def flush(self) -> None:
        """Write everything in one batch, atomically. A failure is final: the state in memory is ahead of the disk."""
        if self.values:
            self._engine.write(self.values.items())
            self.values = {}

    def flush_durably(self) -> None:
        """As `flush`, and sync this batch with all before it."""
        self._engine.write(self.values.items(), sync=True)
        self.values = {}
