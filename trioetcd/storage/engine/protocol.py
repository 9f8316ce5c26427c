"""The interface of an engine: an ordered map of bytes to bytes, with atomic batches and consistent views."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from typing import Protocol, Self

Batch = Collection[tuple[bytes, bytes | None]]
"""Keys with their new values, in order; None deletes."""


class Reader(Protocol):
    """Reads of an engine or a view of it. Any read may raise `EngineDamage`."""

    def get(self, key: bytes, /) -> bytes | None:
        """The value of a key, or None."""
        ...

    def range(self, start: bytes, end: bytes | None, /) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over the pairs of [start, end) in order of keys; `end` None is no limit.

        The pairs are those as of the first step, whatever is written meanwhile.
        """
        ...


class View(Reader, Protocol):
    """The engine as it was when the view was made. To be closed before the engine is."""

    def close(self) -> None:
        """Release the view's resources; closing twice is allowed."""
        ...

    def __enter__(self) -> Self: ...

    def __exit__(self, *args: object) -> None: ...


class LargeBatch(Protocol):
    """A batch that is gathered in pieces. Nothing of it is in the engine before it is written, as a whole."""

    def add(self, batch: Batch, /) -> None:
        """Add changes behind those that are there."""
        ...

    def write(self) -> None:
        """Apply it all; once. May run in a thread, beside reads; other writes wait."""
        ...


class Engine(Reader, Protocol):
    """See the module. Any threads may read, also beside a write; one thread at a time may call `write`."""

    def write(self, batch: Batch, /, *, sync: bool = False) -> None:
        """Apply a batch as a whole; with `sync` it and all batches before it are durable on return."""
        ...

    def barrier(self) -> Callable[[], None]:
        """Return a function that makes all earlier writes durable. No write may be in progress during this call.

        The function may run in a thread, concurrently with reads and unsynced writes. Do not close the engine while it
        runs, because another engine may then take its place on disk.
        """
        ...

    def large_batch(self) -> LargeBatch:
        """An empty batch for very many changes."""
        ...

    def view(self) -> View:
        """A consistent view of the present state."""
        ...

    def size_bytes(self) -> int:
        """The size on disk."""
        ...

    def range_bytes(self, start: bytes, end: bytes, /) -> int:
        """Estimate the disk space that [start, end) takes. Recent writes may not be counted."""
        ...

    def compact(self, start: bytes | None = None, end: bytes | None = None, /) -> None:
        """Give back the room of deleted and overwritten keys of [start, end); blocks long if the range is large."""
        ...

    def check_files(self) -> None:
        """Raise `EngineDamage` if a file is missing or is not as long as it was written; does not read them."""
        ...

    def release_removed(self) -> Callable[[], None] | None:
        """Return a function that frees deleted files, to run in a thread, or None. No write may be in progress."""
        ...

    def settle(self) -> None:
        """Block until background work has finished, so that `close` will not wait for the disk. Stop writing first."""
        ...

    def close(self) -> None:
        """Close without a sync; closing twice is allowed."""
        ...
