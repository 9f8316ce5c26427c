"""The in-memory engine, used in tests and simulations and as the reference implementation."""

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Self

from sortedcontainers import SortedDict

from trioetcd.scheduling.slicing import Slices
from trioetcd.storage.engine.protocol import Batch


class MemoryEngine:
    """An `Engine` that keeps its data in memory and ignores `sync`."""

    path = Path("(in memory)")

    def __init__(self) -> None:
        # Copy-on-write: a write copies the map if any view or iterator is still reading it.
        self._map = _Map()

    def get(self, key: bytes, /) -> bytes | None:
        value: bytes | None = self._map.pairs.get(key)
        return value

    def range(self, start: bytes, end: bytes | None, /) -> Iterator[tuple[bytes, bytes]]:
        return _iterate(self, start, end)

    def write(self, batch: Batch, /, *, sync: bool = False) -> None:  # noqa: ARG002 - required by the protocol
        if self._map.readers:
            self._map = _Map(self._map.pairs)
        pairs = self._map.pairs
        for key, value in batch:
            if value is None:
                pairs.pop(key, None)
            else:
                pairs[key] = value

    def load(self, batch: Batch, /) -> None:
        self.write(batch)

    def barrier(self) -> Callable[[], None]:
        return lambda: None

    def large_batch(self) -> MemoryBatch:
        return MemoryBatch(self.write)

    def view(self) -> MemoryView:
        return MemoryView(self._map)

    def size_bytes(self) -> int:
        return sum(len(key) + len(value) for key, value in self._map.pairs.items())

    def range_bytes(self, start: bytes, end: bytes, /) -> int:
        return sum(len(key) + len(value) for key, value in self.range(start, end))

    def compact(self, start: bytes | None = None, end: bytes | None = None, /) -> None:
        """Do nothing, because deletions free memory immediately."""

    def check_files(self) -> None:
        """Do nothing, because there are no files."""

    def check_contents(self, *, with_records: bool) -> Slices[None]:  # noqa: ARG002 - required by the protocol
        """Do nothing, because memory loses no pairs."""
        yield from ()

    def settle(self) -> None:
        """Do nothing, because there is no background work."""

    def tidy(self) -> None:
        """Return None, because there are no files."""

    def release_removed(self) -> None:
        """Return None, because there are no files."""

    def close(self) -> None:
        """Do nothing. The data remains readable."""

    def borrow(self) -> _Map:
        """Return the current map. The caller must increment its `readers` count."""
        return self._map


class MemoryBatch:
    """A `LargeBatch` that accumulates changes in a list."""

    def __init__(self, write: Callable[[Batch], None]) -> None:
        self._write = write
        self._changes: list[tuple[bytes, bytes | None]] = []

    def add(self, batch: Batch, /) -> None:
        self._changes += batch

    def write(self) -> None:
        self._write(self._changes)


class MemoryView:
    """A `View` of a `MemoryEngine`."""

    def __init__(self, borrowed: _Map) -> None:
        self._map = borrowed
        self._open = True
        borrowed.readers += 1

    def get(self, key: bytes, /) -> bytes | None:
        value: bytes | None = self._map.pairs.get(key)
        return value

    def range(self, start: bytes, end: bytes | None, /) -> Iterator[tuple[bytes, bytes]]:
        return _iterate(self, start, end)

    def close(self) -> None:
        self._map.readers -= self._open
        self._open = False

    def borrow(self) -> _Map:
        return self._map

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *args: object) -> None:
        self.close()


class _Map:
    """A sorted map with a count of the views and iterators reading it."""

    __slots__ = ("pairs", "readers")

    def __init__(self, pairs: SortedDict | None = None) -> None:
        self.pairs = SortedDict(pairs or {})
        self.readers = 0


def _iterate(source: MemoryEngine | MemoryView, start: bytes, end: bytes | None) -> Iterator[tuple[bytes, bytes]]:
    borrowed = source.borrow()
    borrowed.readers += 1
    try:
        pairs = borrowed.pairs
        for key in pairs.irange(start, end, (True, False)):
            yield key, pairs[key]
    finally:
        borrowed.readers -= 1
