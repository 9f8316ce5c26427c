"""A write buffer in front of an engine, so that the event loop never waits for the disk.

    write --> active --> in flight --> base engine
              (dict)     (dict)        (one atomic batch, written by a thread)

Reads consult all three, newest first. A flush takes the whole active buffer, so the base engine always holds a prefix
of the accepted batches, and a crash loses only a suffix, which the write-ahead log replays.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Final, Protocol, Self

from trioetcd.scheduling.slicing import Slices
from trioetcd.storage.engine.protocol import Batch, Engine, LargeBatch, Reader, Rewriting, TidySlices, View

type WriteSlices = Iterator[Callable[[], None] | None]
"""Work in slices. A slice that yields a function has blocking I/O to do: run it in a thread before the next slice."""

_KEY_WEIGHT: Final = 512
"""Added to `weight` per key. It exceeds a key's memory overhead because views and ranges take time per buffered key."""


class Flusher(Protocol):
    """Flushes a `BufferedEngine`. A member's is `node.consensus.write_behind.WriteBehind`."""

    def note_write(self) -> None:
        """Called after each batch is buffered."""


class BufferedEngine:
    """An `Engine` that buffers writes if it has a flusher, and otherwise passes them straight to `base`.

    All reads and writes must come from one thread. The buffer is unbounded, so its owner must monitor `weight`.
    """

    def __init__(self, base: Engine) -> None:
        self.base = base  # may be replaced by an engine with the same contents while no flush is running
        self._flusher: Flusher | None = None
        self.accepted_batches = 0
        self.flushed_batches = 0  # <= accepted_batches
        self._active: dict[bytes, bytes | None] = {}
        self._in_flight: dict[bytes, bytes | None] = {}
        self._buffered_bytes = 0
        self._base_bytes = 0  # as last measured

    @property
    def path(self) -> Path:
        return self.base.path

    @property
    def flusher(self) -> Flusher | None:
        return self._flusher

    def start_buffering(self, flusher: Flusher) -> None:
        self._flusher = flusher

    @property
    def weight(self) -> int:
        """An upper bound on the buffer's memory use, in bytes."""
        return self._buffered_bytes + _KEY_WEIGHT * (len(self._active) + len(self._in_flight))

    def get(self, key: bytes, /) -> bytes | None:
        if key in self._active:
            return self._active[key]
        if key in self._in_flight:
            return self._in_flight[key]
        return self.base.get(key)

    def range(self, start: bytes, end: bytes | None, /) -> Iterator[tuple[bytes, bytes]]:
        buffered = self._in_flight | self._active
        yield from _merge(self.base, buffered, sorted(buffered), start, end)

    def view(self) -> View:
        changes = self._in_flight | self._active
        return OverlayView(self.base.view(), changes) if changes else self.base.view()

    def write(self, batch: Batch, /, *, sync: bool = False) -> None:
        if self._flusher is None:
            self.base.write(batch, sync=sync)
            return
        assert not sync, "a buffered write cannot be synced: flush it, then use barrier()"
        active, size_bytes = self._active, 0
        for key, value in batch:
            active[key] = value
            if value:
                size_bytes += len(value)
        self._buffered_bytes += size_bytes
        self.accepted_batches += 1
        self._flusher.note_write()

    def load(self, batch: Batch, /) -> None:
        self.write(batch)

    def flush(self, keys_max: int) -> WriteSlices:
        """Write everything buffered so far to the base engine, preparing `keys_max` keys per slice."""
        assert not self._in_flight, "an earlier flush is still running, or has failed"
        accepted, size_bytes = self.accepted_batches, self._buffered_bytes
        if self._active:
            self._in_flight, self._active = self._active, {}
            batch, changes = self.base.large_batch(), iter(self._in_flight.items())
            batch.add(list(islice(changes, keys_max)))
            while part := list(islice(changes, keys_max)):
                yield None
                batch.add(part)
            yield batch.write
            self._in_flight = {}
        self._buffered_bytes -= size_bytes
        self.flushed_batches = accepted

    def large_batch(self) -> LargeBatch:
        """Return a batch that bypasses the buffer. Flush the writes that must precede it first."""
        return self.base.large_batch()

    def size_bytes(self) -> int:
        """Return the size on disk plus the buffer. While the files cannot be listed, use their last known size."""
        with suppress(OSError):  # `tidy` lists them too, and reports the error
            self._base_bytes = self.base.size_bytes()
        return self._base_bytes + self._buffered_bytes

    def rewrite_bytes(self, kept_bytes: int | None = None, /) -> int:
        return self.base.rewrite_bytes(kept_bytes) if isinstance(self.base, Rewriting) else 0

    def range_bytes(self, start: bytes, end: bytes, /) -> int:
        return self.base.range_bytes(start, end)

    def barrier(self) -> Callable[[], None]:
        """Return a function that makes the flushed writes durable. It does not cover the buffer."""
        return self.base.barrier()

    def compact(self, start: bytes | None = None, end: bytes | None = None, /) -> None:
        self.base.compact(start, end)

    def check_files(self) -> None:
        self.base.check_files()

    def check_contents(self, *, with_records: bool) -> Slices[None]:
        return self.base.check_contents(with_records=with_records)

    def release_removed(self) -> Callable[[], None] | None:
        return self.base.release_removed()

    def tidy(self) -> TidySlices | None:
        return self.base.tidy()

    def settle(self) -> None:
        self.base.settle()

    def close(self) -> None:
        """Close the base engine without flushing."""
        self.base.close()


class OverlayView:
    """A `View` of `base` with `changes` applied, which must not be modified afterward."""

    def __init__(self, base: View, changes: Mapping[bytes, bytes | None]) -> None:
        self._base = base
        self._changes = changes
        self._keys: list[bytes] | None = None  # sorted by the first range

    def get(self, key: bytes, /) -> bytes | None:
        return self._changes[key] if key in self._changes else self._base.get(key)

    def range(self, start: bytes, end: bytes | None, /) -> Iterator[tuple[bytes, bytes]]:
        if self._keys is None:
            self._keys = sorted(self._changes)
        return _merge(self._base, self._changes, self._keys, start, end)

    def close(self) -> None:
        self._base.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *args: object) -> None:
        self.close()


def _merge(
    base: Reader, changes: Mapping[bytes, bytes | None], keys: list[bytes], start: bytes, end: bytes | None
) -> Iterator[tuple[bytes, bytes]]:
    """Iterate over a range of `base` with `changes` applied. `base` may already contain some of them.

    `keys` are all keys of `changes`, sorted. That is cheaper than filtering first, because records are added in order.
    """
    keys = keys[bisect_left(keys, start) : None if end is None else bisect_left(keys, end)]
    if not keys:
        return base.range(start, end)
    return _interleave(base.range(start, end), [(key, changes[key]) for key in keys])


def _interleave(
    stored: Iterator[tuple[bytes, bytes]], changes: list[tuple[bytes, bytes | None]]
) -> Iterator[tuple[bytes, bytes]]:
    pair = next(stored, None)
    for key, value in changes:
        while pair is not None and pair[0] <= key:
            if pair[0] != key:
                yield pair
            pair = next(stored, None)
        if value is not None:
            yield key, value
    if pair is not None:
        yield pair
        yield from stored
