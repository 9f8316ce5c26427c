"""The interface of an engine: an ordered map of bytes to bytes, with atomic batches and consistent views."""

from collections.abc import Callable, Collection, Iterator
from pathlib import Path
from typing import Protocol, Self, runtime_checkable

from trioetcd.scheduling.slicing import Slices

type Batch = Collection[tuple[bytes, bytes | None]]
"""(key, value) pairs to write in order. A value of None deletes the key.

An MVCC record may be deleted only if it is stored, or is newer than every record of an earlier batch. Otherwise the
engine miscounts its records, and reports damage.
"""

type TidySlices = Iterator[Callable[[], None] | None]
"""Run each function in a thread before the next slice. For None, let readers proceed for a few milliseconds."""


class Reader(Protocol):
    """Read access to an engine or a view. Any read may raise `EngineDamage`.

    A member's reads end in `leveldb_reader.py`.
    """

    def get(self, key: bytes, /) -> bytes | None:
        """Return a key's value, or None if it does not exist."""
        ...

    def range(self, start: bytes, end: bytes | None, /) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over the pairs in [start, end) in key order. An `end` of None is unbounded.

        Writes made after iteration starts are not visible. A range that includes all MVCC records ends with
        `EngineDamage` if one of them is lost. The range of all keys also does so for any other pair.
        """
        ...


class View(Reader, Protocol):
    """A point-in-time view of an engine, for one thread at a time. Close it before closing the engine.

    A view that stays open for long may expire (`Engine.tidy`). Its reads then raise `EngineClosed`.
    """

    def close(self) -> None:
        """Release the view's resources. May be called more than once."""
        ...

    def __enter__(self) -> Self: ...

    def __exit__(self, *args: object) -> None: ...


class LargeBatch(Protocol):
    """A batch that is built incrementally and then written atomically. A member's is in `leveldb.py`."""

    def add(self, batch: Batch, /) -> None:
        """Append changes to the batch. Only one call may change a given MVCC record."""
        ...

    def write(self) -> None:
        """Commit the batch; call only once. May run in a thread concurrently with reads, but blocks other writes."""
        ...


class Engine(Reader, Protocol):
    """An ordered key-value store. Any thread may read at any time, but only one thread at a time may write.

    A member's engine is `leveldb.LevelEngine`, which the state machine uses through a `buffered.BufferedEngine`.
    """

    @property
    def path(self) -> Path:
        """The location to name in errors."""
        ...

    def write(self, batch: Batch, /, *, sync: bool = False) -> None:
        """Apply a batch atomically. With `sync`, it and all earlier batches are durable on return."""
        ...

    def load(self, batch: Batch, /) -> None:
        """Like `write`, but faster for filling a new engine in key order. It counts as damaged until a `write`."""
        ...

    def barrier(self) -> Callable[[], None]:
        """Return a function that makes all earlier writes durable. No write may be in progress during this call.

        The function may run in a thread, concurrently with reads and unsynced writes. Do not close the engine while it
        runs, because another engine may then take its place on disk.
        """
        ...

    def large_batch(self) -> LargeBatch:
        """Return an empty batch to build incrementally."""
        ...

    def view(self) -> View:
        """Return a point-in-time view of the current state."""
        ...

    def size_bytes(self) -> int:
        """Return the size on disk."""
        ...

    def range_bytes(self, start: bytes, end: bytes, /) -> int:
        """Estimate the disk space used by [start, end). Recent writes may not be counted."""
        ...

    def compact(self, start: bytes | None = None, end: bytes | None = None, /) -> None:
        """Reclaim disk space from deleted and overwritten keys in [start, end).

        May block for a long time, and delay concurrent writes. Only one call at a time may run. May raise
        `TidyingFailed`.
        """
        ...

    def check_files(self) -> None:
        """Raise `EngineDamage` if a file is missing or has the wrong size. File contents are not read."""
        ...

    def check_contents(self, *, with_records: bool) -> Slices[None]:
        """Read all pairs, or all except the MVCC records, and raise `EngineDamage` if one is lost or stale."""
        ...

    def release_removed(self) -> Callable[[], None] | None:
        """Return a function that frees deleted files, or None if there are none. Run the function in a thread.

        No write may be in progress during this call.
        """
        ...

    def tidy(self) -> TidySlices | None:
        """Limit what open views and the engine's own bookkeeping keep on disk. Call this about once per second.

        If slices are returned, run all of them. Only reads may run meanwhile. This and any slice may raise
        `TidyingFailed`.
        """
        ...

    def settle(self) -> None:
        """Block until background work has finished, so that `close` will not wait for the disk. Stop writing first."""
        ...

    def close(self) -> None:
        """Close the engine without syncing. May be called more than once."""
        ...


@runtime_checkable
class Rewriting(Protocol):
    """An engine that needs free disk space for `compact`."""

    def rewrite_bytes(self, kept_bytes: int | None = None, /) -> int:
        """Estimate the most space that `compact` takes temporarily.

        Pass `kept_bytes` for a compaction of all keys, which keeps at most that much data.
        """
        ...
