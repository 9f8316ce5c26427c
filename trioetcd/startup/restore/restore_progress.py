"""Estimates how much of a restore is done.

A restore writes the engine, which takes about half of the time. It then reads the engine twice, to index the keys and
to hash them. Counting those reads here keeps progress reports out of the state machine.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, nullcontext
from typing import Any, Final, Self, cast

from trioetcd.storage.engine import Engine
from trioetcd.storage.engine.transfer import SLICE_BYTES, Chunk

type Report = Callable[[float], None]
"""Receives the completed fraction. It never falls, and is 1 only when the restore has succeeded."""
type Progress = Callable[[], AbstractContextManager[Report]]
"""Shows progress during a block."""

_WRITING_SHARE: Final = 0.5
_READING_SHARE: Final = 0.49
_READS: Final = 2


def no_progress() -> AbstractContextManager[Report]:
    return nullcontext(lambda _: None)


class Meter:
    """Reports the progress of one restore. `size_bytes` estimates the size of its stream."""

    def __init__(self, report: Report, size_bytes: int) -> None:
        self._report = report
        self._size_bytes = size_bytes
        self._written_bytes = self._read_bytes = 0

    def writing(self, stream: Iterable[Chunk]) -> Iterator[Chunk]:
        for chunk in stream:
            yield chunk
            self._written_bytes += sum(map(len, chunk)) if isinstance(chunk, list) else len(chunk)
            self._report(_WRITING_SHARE * _fraction(self._written_bytes, self._size_bytes))

    def reading(self, engine: Engine) -> Engine:
        return cast("Engine", _Metered(engine, self._count_read))

    def finish(self) -> None:
        self._report(1.0)

    def _count_read(self, size_bytes: int) -> None:
        self._read_bytes += size_bytes
        self._report(_WRITING_SHARE + _READING_SHARE * _fraction(self._read_bytes, _READS * self._written_bytes))


def _fraction(done: int, total: int) -> float:
    return done / total if done < total else 1.0


class _Metered:
    """Wraps an engine or a view, and counts the bytes of its ranges."""

    def __init__(self, inner: Any, count: Callable[[int], None]) -> None:
        self._inner = inner
        self._count = count

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *args: object) -> None:
        self._inner.close()

    def view(self) -> _Metered:
        return _Metered(self._inner.view(), self._count)

    def range(self, start: bytes, end: bytes | None, /) -> Iterator[tuple[bytes, bytes]]:
        size_bytes = 0
        for pair in self._inner.range(start, end):
            yield pair
            size_bytes += len(pair[0]) + len(pair[1])
            if size_bytes >= SLICE_BYTES:
                self._count(size_bytes)
                size_bytes = 0
