"""Reads from a store that may be slow or failing. All functions in this module block.

Each request reads one listing or one range of a file. Worker threads run requests ahead of the caller, and try each one
only once. The caller repeats a failed request when it needs the result, so a struggling store gets one retry at a
time, and an outage loses no progress.

The caller never waits inside the S3 client, where it could not handle a signal.
"""

from __future__ import annotations  # noqa: TID251 # the method `list` hides the builtin

import errno
import tempfile
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future
from contextlib import ExitStack
from functools import partial
from io import BufferedIOBase
from itertools import islice
from typing import Final, NamedTuple

import trio

from trioetcd.tools.backup.stores import Outage, Piece, Store
from trioetcd.tools.backup.stores.directory import Directory
from trioetcd.util.delays import DoublingDelay

REQUESTS_MAX: Final = 32
RANGE_BYTES: Final = 2 << 20
_BACKOFF_SECONDS: Final = (0.25, 5.0)


class Patience(NamedTuple):
    """How long to repeat a request during an outage."""

    seconds: float
    clock: Callable[[], float]
    sleep: Callable[[float], None]
    report: Callable[[Outage, float], None]
    """Called before each retry, with the number of seconds that remain."""


class Reader:
    """Methods raise `OSError`. Those for several files yield, in order, a function that returns each result."""

    def __init__(self, store: Store, patience: Patience | None = None) -> None:
        self._store = store
        self._patience = patience

    def list_each(self, folders: Iterable[str]) -> Iterator[Callable[[], list[str]]]:
        return self._ahead(partial(self._store.list, folder) for folder in folders)

    def read_each(self, names: list[str]) -> Iterator[Callable[[], bytes]]:
        starts = self._ahead(partial(self._store.read, name, 0, RANGE_BYTES) for name in names)
        for name, start in zip(names, starts, strict=True):
            yield partial(self._read, name, start)

    def list(self, folder: str = "") -> list[str]:
        return next(self.list_each([folder]))()

    def open(self, name: str, progress: Callable[[int, int], None] = lambda *_: None) -> BufferedIOBase:
        """Return a seekable file that has a descriptor. `progress` gets the downloaded and the total size."""
        if isinstance(self._store, Directory):
            return self._store.open(name)
        with ExitStack() as on_failure:
            file = on_failure.enter_context(tempfile.TemporaryFile())
            for data, total_bytes in self._pieces(name, self._range(name, 0, RANGE_BYTES)):
                file.write(data)
                progress(file.tell(), total_bytes)
            file.seek(0)
            on_failure.pop_all()
        return file

    def _read(self, name: str, start: Callable[[], Piece]) -> bytes:
        return b"".join(piece.data for piece in self._pieces(name, start()))

    def _pieces(self, name: str, first: Piece) -> Iterator[Piece]:
        yield first
        position, total_bytes = len(first.data), first.total_bytes
        ranges = [(start, min(start + RANGE_BYTES, total_bytes)) for start in range(position, total_bytes, RANGE_BYTES)]
        results = self._ahead(partial(self._store.read, name, *one) for one in ranges)
        for (_, end), result in zip(ranges, results, strict=True):
            piece = result()
            while True:
                if not piece.data:
                    raise OSError(errno.EIO, "the file shrank while it was read", self._store.locate(name))
                yield piece
                if (position := position + len(piece.data)) >= end:
                    break
                piece = self._range(name, position, end)  # the response was cut short

    def _range(self, name: str, start: int, end: int) -> Piece:
        return next(self._ahead([partial(self._store.read, name, start, end)]))()

    def _ahead[T](self, requests: Iterable[Callable[[], T]]) -> Iterator[Callable[[], T]]:
        """The number of requests in flight starts at one and grows, so a caller that stops early wastes few."""
        waiting, window = iter(requests), 1
        started: deque[Callable[[], T]] = deque()
        while True:
            started.extend(
                partial(self._result, one, self._start(one)) for one in islice(waiting, window - len(started))
            )
            if not started:
                return
            yield started.popleft()
            window = min(2 * window, REQUESTS_MAX)

    def _start[T](self, request: Callable[[], T]) -> Callable[[], T]:
        if isinstance(self._store, Directory):
            return request
        # Unlike those of an executor, Trio's threads do not delay the exit of the process.
        future: Future[Callable[[], T]] = Future()
        trio.lowlevel.start_thread_soon(request, lambda outcome: future.set_result(outcome.unwrap))
        return lambda: future.result()()  # noqa: PLW0108 # the caller decides when to wait

    def _result[T](self, request: Callable[[], T], attempt: Callable[[], T]) -> T:
        if (patience := self._patience) is None:
            return attempt()
        deadline, delay = patience.clock() + patience.seconds, DoublingDelay(*_BACKOFF_SECONDS)
        while True:
            try:
                return attempt()
            except Outage as error:
                if (remaining_seconds := deadline - patience.clock()) <= 0:
                    raise
                patience.report(error, remaining_seconds)
            patience.sleep(min(delay.next_seconds(), remaining_seconds))
            attempt = self._start(request)
