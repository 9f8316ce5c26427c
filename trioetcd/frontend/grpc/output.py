"""Output of a connection, sent in one piece a turn.

A socket that is read inline is written by whoever has an answer; while many answers are made they leave in the next
turn, together with those of other connections. Other streams have a task that writes.
"""

from __future__ import annotations

from typing import Final, Protocol

import trio

from trioetcd.http2 import ServerConnection
from trioetcd.node.parking import Signal
from trioetcd.sockets import InlineStream

_FLUSH_BYTES_MAX: Final = 1 << 20
_GONE: Final = (trio.BrokenResourceError, trio.ClosedResourceError)


class Output(Protocol):
    """Sends what the connection's `take_output` gives. That a client is gone is noticed by the side that reads."""

    is_blocked: bool  # the client does not read as fast as it is sent to

    def flush_soon(self) -> None:
        """Send what there is, now or in the next turn."""
        ...

    def flush_next_turn(self) -> None:
        """Send what there will be by the next turn."""
        ...

    async def wait_sent(self) -> None:
        """Wait until nothing is left, or the client is gone."""
        ...

    async def run(self) -> None:
        """Send for as long as this runs, where that takes a task."""
        ...


class InlineOutput:
    """Writes without a task of its own; once the socket is full, the outbox's task goes on."""

    def __init__(self, connection: ServerConnection, stream: InlineStream) -> None:
        self._connection = connection
        self._stream = stream
        self._rest: bytes | memoryview = b""
        self._is_requested = False
        self._sent: trio.Event | None = None  # while somebody waits
        self.is_blocked = False

    def flush_soon(self) -> None:
        """Send what there is, now or in the next turn."""
        if not self._is_requested:
            self._is_requested = True
            self._stream.flush_soon(self)

    def flush_next_turn(self) -> None:
        """Send what there will be by the next turn."""
        if not self._is_requested:
            self._is_requested = True
            self._stream.gather(self)

    def flush(self) -> bool:
        """Send what there is; False when the socket did not take all."""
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
        self._is_requested = self.is_blocked = False
        if self._sent is not None:
            self._sent.set()
            self._sent = None
        return True

    async def finish_sending(self) -> None:
        """Send the rest, waiting while the socket is full."""
        while not self.flush():
            try:
                await self._stream.wait_send_all_might_not_block()
            except _GONE:
                continue

    async def wait_sent(self) -> None:
        """Wait until nothing is left, or the client is gone."""
        while self._is_requested:
            if self._sent is None:
                self._sent = trio.Event()
            await self._sent.wait()

    async def run(self) -> None:
        """Do nothing: the code that has an answer sends it."""


class TaskOutput:
    """Writes to any stream, by a task."""

    def __init__(self, connection: ServerConnection, stream: trio.abc.Stream) -> None:
        self._connection = connection
        self._stream = stream
        self._wanted = Signal()
        self._sent: trio.Event | None = None  # while somebody waits
        self.is_blocked = False

    def flush_soon(self) -> None:
        """Wake the task."""
        self._wanted.set()

    def flush_next_turn(self) -> None:
        """Wake the task, which runs in the next turn."""
        self._wanted.set()

    async def wait_sent(self) -> None:
        """Wait until nothing is left, or the client is gone."""
        while self.is_blocked or self._connection.output:
            if self._sent is None:
                self._sent = trio.Event()
            await self._sent.wait()

    async def run(self) -> None:
        """Send until cancelled."""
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
    """The way to write that a stream allows."""
    if isinstance(stream, InlineStream) and stream.is_shared:
        return InlineOutput(connection, stream)
    return TaskOutput(connection, stream)
