"""A stream wrapper that adds I/O timeouts, and can cancel a scope when the stream ends."""

import math
from typing import Protocol, runtime_checkable

import trio

SEND_SLICE_BYTES = 256 * 1024
"""The send timeout applies per slice of this size, so a large frame on a slow link times out only if it stalls."""


@runtime_checkable
class NonBlockingSender(Protocol):
    """A stream that can send without a checkpoint. In production it is `net.sockets.LeanSocketStream`."""

    def send_nowait(self, data: bytes | memoryview) -> int:
        """Send as much as possible without blocking, and return the number of bytes sent."""


class GuardedStream(trio.abc.HalfCloseableStream):
    """A stream with timeouts: `receive_seconds` for each receive, and `send_seconds` for each slice sent.

    A timeout raises `trio.BrokenResourceError` and stores the reason in `failure`. If set, `end_scope` is cancelled on
    EOF, on a receive failure or on close.

    `send_through` directs writes to a different stream, such as the socket underneath a replaying stream. A send that
    the socket accepts immediately is not a checkpoint.
    """

    def __init__(
        self,
        stream: trio.abc.Stream,
        *,
        receive_seconds: float,
        send_seconds: float,
        send_through: trio.abc.Stream | None = None,
    ) -> None:
        self.receive_seconds = receive_seconds
        self.received_at = trio.current_time()
        self.failure: str | None = None
        self.end_scope: trio.CancelScope | None = None
        self.below = stream
        self.send_seconds = send_seconds
        self._send_stream = send_through or stream
        self._non_blocking = self._send_stream if isinstance(self._send_stream, NonBlockingSender) else None
        self._sending = trio.Lock()  # held while a task finishes a partial send

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        data = b""
        try:
            data = await self._receive(max_bytes)
            if not data:
                self._fail("the other side closed the connection")
        except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
            self._fail(f"the connection broke ({str(error) or type(error).__name__})")
            raise
        finally:
            if not data:
                self._ended()
        self.received_at = trio.current_time()
        return data

    async def _receive(self, max_bytes: int | None) -> bytes:
        if self.receive_seconds == math.inf:
            return bytes(await self.below.receive_some(max_bytes))
        with trio.move_on_after(self.receive_seconds) as scope:
            return bytes(await self.below.receive_some(max_bytes))
        assert scope.cancelled_caught
        self._fail(f"no data received for {self.receive_seconds:g} s")
        raise trio.BrokenResourceError(self.failure)

    def send_nowait(self, data: bytes | memoryview) -> int:
        """Send without blocking and return the number of bytes sent, which is 0 while another task is sending."""
        if self._non_blocking is None or self._sending.locked():
            return 0
        return self._non_blocking.send_nowait(data)

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """Send all data, with a timeout per slice. Concurrent calls do not interleave."""
        view = memoryview(data)
        view = view[self.send_nowait(view[:SEND_SLICE_BYTES]) :]
        if not view:
            return
        async with self._sending:
            for start in range(0, len(view), SEND_SLICE_BYTES):
                await self._send(view[start : start + SEND_SLICE_BYTES])

    async def _send(self, data: memoryview) -> None:
        with trio.move_on_after(self.send_seconds) as scope:
            await self._send_stream.send_all(data)
        if scope.cancelled_caught:
            self._fail(f"nothing could be sent for {self.send_seconds:g} s")
            raise trio.BrokenResourceError(self.failure)

    async def wait_send_all_might_not_block(self) -> None:
        await self.below.wait_send_all_might_not_block()

    async def send_eof(self) -> None:
        """Half-close the underlying stream if it supports that."""
        if isinstance(self.below, trio.abc.HalfCloseableStream):
            await self.below.send_eof()
        else:
            await trio.lowlevel.checkpoint()

    async def aclose(self) -> None:
        """Close without a shutdown handshake, so that a dead peer cannot delay it."""
        self._ended()
        await trio.aclose_forcefully(self.below)

    def _fail(self, reason: str) -> None:
        self.failure = self.failure or reason

    def _ended(self) -> None:
        if self.end_scope is not None:
            self.end_scope.cancel()
