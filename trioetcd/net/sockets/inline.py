"""The interfaces between a connection that is served inline and its stream."""

from abc import abstractmethod
from typing import Protocol

import trio

from trioetcd.net.sockets.outbox import BufferedOutput


class InlineReceiver(Protocol):
    """A connection that is served in the task that read its socket: `GrpcSession` or `http11.ServerConnection`."""

    def data_received(self, data: bytes) -> bool:
        """Process `data`, which is empty at EOF. Return True to wake the connection's task.

        Exceptions are re-raised in that task.
        """
        ...


class InlineCalls:
    """Counts the inline calls in progress on all connections of a reader."""

    __slots__ = ("count",)

    def __init__(self) -> None:
        self.count = 0


class InlineStream(trio.abc.HalfCloseableStream):
    """A stream that can be read and written without waking its connection's task.

    `LeanSocketStream` implements it. If `is_shared` is false, only `send_nowait`, `send_soon` and the standard stream
    methods may be used.
    """

    unsent: bytes | memoryview
    """Data that is buffered but not yet written to the socket."""
    calls: InlineCalls
    """A connection counts its inline calls here."""

    @property
    @abstractmethod
    def is_shared(self) -> bool:
        """True if an `EpollReader` reads for this connection."""

    @abstractmethod
    async def receive_inline(self, receiver: InlineReceiver) -> None:
        """Pass incoming data to `receiver` until it returns True or `stop_receiving` is called."""

    @abstractmethod
    def stop_receiving(self) -> None:
        """Cause `receive_inline` to return."""

    @abstractmethod
    def send_nowait(self, data: bytes | memoryview) -> int:
        """Send as much as possible without blocking, and return the number of bytes sent."""

    @abstractmethod
    def send_soon(self, data: bytes) -> int:
        """Like `send_nowait`, but under load, defer the send so that it is batched with other connections."""

    @abstractmethod
    def send_or_buffer(self, data: bytes) -> None:
        """Like `send_soon`, but buffer any remainder. Do not start another call until `unsent` is empty."""

    @abstractmethod
    def flush_soon(self, sender: BufferedOutput) -> None:
        """Flush `sender`, which buffers output for this stream, by the next event loop iteration."""

    @abstractmethod
    def gather(self, sender: BufferedOutput) -> None:
        """Flush `sender` in the next event loop iteration, so that more output can accumulate."""

    @abstractmethod
    async def finish_sending(self) -> None:
        """Wait until all buffered data has been sent."""

    @abstractmethod
    def close(self) -> None:
        """Close immediately, discarding any buffered data."""
