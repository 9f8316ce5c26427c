"""A read-only engine backed by a snapshot file, which may be larger than memory."""

from collections.abc import Callable, Iterable, Iterator

from trioetcd.storage.engine.memory import MemoryEngine, MemoryView
from trioetcd.storage.schema import REVISION_PREFIX, prefix_end

type Pairs = Iterable[tuple[bytes, bytes]]

_AFTER_RECORDS = prefix_end(REVISION_PREFIX)


class ReadOnlyEngine(MemoryEngine):
    """Serves the sorted pairs returned by `read`. MVCC records are reread on each scan instead of kept in memory."""

    def __init__(self, read: Callable[[], Pairs]) -> None:
        super().__init__()
        self._read = read
        self.write([pair for pair in read() if not pair[0].startswith(REVISION_PREFIX)])

    def range(self, start: bytes, end: bytes | None, /) -> Iterator[tuple[bytes, bytes]]:
        if start >= _AFTER_RECORDS or (end is not None and end <= REVISION_PREFIX):
            return super().range(start, end)
        return _between(self._read(), start, end)

    def view(self) -> MemoryView:
        return _View(self)


class _View(MemoryView):
    """A view that delegates to the engine, whose contents never change."""

    def __init__(self, engine: ReadOnlyEngine) -> None:
        super().__init__(engine.borrow())
        self._engine = engine

    def range(self, start: bytes, end: bytes | None, /) -> Iterator[tuple[bytes, bytes]]:
        return self._engine.range(start, end)


def _between(pairs: Pairs, start: bytes, end: bytes | None) -> Iterator[tuple[bytes, bytes]]:
    for pair in pairs:
        if end is not None and pair[0] >= end:
            return
        if pair[0] >= start:
            yield pair
