"""Writes a connection's output, using one write per event loop iteration.

If the socket supports non-blocking sends, the code that produces a response writes it directly, or through the outbox
under load. Other streams need a writer task.
"""

from __future__ import annotations

from typing import Final, Protocol

import trio

from trioetcd.net.http2 import ServerConnection
from trioetcd.net.sockets import InlineStream
from trioetcd.scheduling.waiters import Signal

_FLUSH_BYTES_MAX: Final = 1 << 20
_GONE: Final = (trio.BrokenResourceError, trio.ClosedResourceError)


class Output(Protocol):
    """Sends the data returned by the connection's `take_output`. Disconnects are detected by the reader."""

    is_blocked: bool  # the client is not reading fast enough

    def flush_soon(self) -> None:
        """Send pending output now or in the next event loop iteration."""
        ...

    def flush_next_iteration(self) -> None:
        """Send pending output in the next event loop iteration, so that more can accumulate."""
        ...

    async def send_now(self) -> None:
        """Send pending output, and wait if the client is not reading it. This may not be a checkpoint."""
        ...

    async def wait_sent(self) -> None:
        """Wait until all output is sent or the client disconnects."""
        ...


class InlineOutput:
    """Writes without a dedicated task. The outbox takes over when the socket's buffer is full."""

    def __init__(self, connection: ServerConnection, stream: InlineStream) -> None:
        self._connection = connection
        self._stream = stream
        self._rest: bytes | memoryview = b""
        self._is_requested = False
        self._sent: trio.Event | None = None  # present while a task is waiting
        self.is_blocked = False

    def flush_soon(self) -> None:
        if not self._is_requested:
            self._is_requested = True
            self._stream.flush_soon(self)

    def flush_next_iteration(self) -> None:
        if not self._is_requested:
            self._is_requested = True
            self._stream.gather(self)

    def flush(self, *, is_early: bool = False) -> bool:
        """Send pending output without blocking. Return False if some remains.

        With `is_early`, the requested flush is still to come.
        """
        data = self._rest or self._connection.take_output()
        budget = _FLUSH_BYTES_MAX
        while data:
            try:
                sent = self._stream.send_nowait(data)
            except _GONE:
                sent = len(data)
            budget -= sent
            if sent == len(data):
                data = self._connection.take_output() if self._connection.output else b""
                continue
            data = memoryview(data)[sent:]
            if not sent or budget <= 0:  # a short write alone does not mean a full socket: TLS encrypts in pieces
                self._rest, self.is_blocked = data, True
                return False
        self._rest = b""
        self._is_requested, self.is_blocked = is_early, False
        if self._sent is not None:
            self._sent.set()
            self._sent = None
        return True

    async def send_now(self) -> None:
        self.flush_next_iteration()  # for whatever the socket does not take now
        if self.is_blocked or not self.flush(is_early=True):
            await self.wait_sent()

    async def finish_sending(self) -> None:
        """Send the remaining data, waiting while the socket's buffer is full."""
        while not self.flush():
            try:
                await self._stream.wait_send_all_might_not_block()
            except _GONE:
                continue

    async def wait_sent(self) -> None:
        while self._is_requested:
            if self._sent is None:
                self._sent = trio.Event()
            await self._sent.wait()


class TaskOutput:
    """Writes to any Trio stream from a dedicated task."""

    def __init__(self, connection: ServerConnection, stream: trio.abc.Stream) -> None:
        self._connection = connection
        self._stream = stream
        self._wanted = Signal()
        self._sent: trio.Event | None = None  # present while a task is waiting
        self.is_blocked = False

    def flush_soon(self) -> None:
        self._wanted.set()

    def flush_next_iteration(self) -> None:
        self._wanted.set()

    async def send_now(self) -> None:
        self._wanted.set()
        await self.wait_sent()

    async def wait_sent(self) -> None:
        while self.is_blocked or self._connection.output:
            if self._sent is None:
                self._sent = trio.Event()
            await self._sent.wait()

    async def run(self) -> None:
        """Send output until canceled."""
        while True:
            await self._wanted.wait()
            while data := self._connection.take_output():
                self.is_blocked = True
                try:
                    await self._stream.send_all(data)
                except _GONE:
                    continue
                finally:
                    self.is_blocked = False
            if self._sent is not None:
                self._sent.set()
                self._sent = None


def make_output(connection: ServerConnection, stream: trio.abc.Stream) -> Output:
    """Return the most efficient `Output` that the stream supports."""
    if isinstance(stream, InlineStream) and stream.is_shared:
        return InlineOutput(connection, stream)
    return TaskOutput(connection, stream)
