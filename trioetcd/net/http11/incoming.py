"""The receiving half of a server connection, which reads requests and detects disconnects."""

from contextlib import closing
from typing import Final

import trio

from trioetcd.net.http11.messages import (
    RECEIVE_BYTES,
    BadBody,
    BadRequest,
    BodyDiscarded,
    BodyTooLarge,
    ClientGone,
    Limits,
    Request,
)
from trioetcd.net.http11.request_reader import RequestReader
from trioetcd.net.sockets import InlineReceiver, InlineStream
from trioetcd.util.buffer_memory import BufferMemory
from trioetcd.util.stored_errors import detached

_PART_BYTES_MIN: Final = 4096  # a slow upload must not cost an object for every few bytes


class Incoming:
    """Receives data for one task at a time. During a slow request, a second task may watch for a disconnect."""

    def __init__(self, stream: trio.abc.Stream, *, reader: RequestReader, limits: Limits) -> None:
        self.reader = reader
        self.has_ended = False  # EOF was received
        self._stream = stream
        self._limits = limits
        self._is_receiving = False
        self._received_bytes = 0
        self._watch: _DisconnectWatcher | None = None

    @property
    def would_notice_end(self) -> bool:
        """True if a task is already reading, or EOF has been received."""
        return self._is_receiving or self._watch is not None or self.has_ended

    def watch_end(self, nursery: trio.Nursery, scope: trio.CancelScope) -> None:
        """Start a task that cancels `scope` if the client disconnects. It runs until `stop_watch` is called."""
        assert self._watch is None
        self._watch = _DisconnectWatcher(self, on_disconnect=scope)
        nursery.start_soon(self._watch.run)

    async def stop_watch(self) -> bool:
        """Stop the `watch_end` task, which may have buffered a request. Return False if there was no task."""
        if self._watch is None:
            return False
        await self._watch.stop()
        self._watch = None
        return True

    async def wait_end(self) -> None:
        """Wait for the client to disconnect, buffering a limited amount of pipelined data."""
        kept = len(self.reader.leftover)
        while kept < RECEIVE_BYTES:
            before = self._received_bytes
            try:
                if not await self.receive():
                    return
            except trio.BrokenResourceError:
                return
            kept += self._received_bytes - before
        await trio.sleep_forever()  # the buffer is full; sending the response will detect a disconnect

    async def receive(self) -> bool:
        """Read from the stream once. Return False at EOF."""
        self._is_receiving = True
        try:
            data = await self._stream.receive_some(RECEIVE_BYTES)
        finally:
            self._is_receiving = False
        if not data:
            self.has_ended = True
            return False
        self._received_bytes += len(data)
        self.reader.feed(bytes(data))
        return True

    async def receive_inline(self, stream: InlineStream, receiver: InlineReceiver) -> None:
        """Pass incoming data to `receiver`, which must feed unhandled data to `reader` and set `has_ended`."""
        self._is_receiving = True
        try:
            await stream.receive_inline(receiver)
        finally:
            self._is_receiving = False

    async def read_chunk(self, request: Request) -> bytes:
        """Return more of the body, or empty bytes at its end. Raises BadBody or ClientGone."""
        while not request.parts and not request.complete:
            if not await self._receive_body(request):
                raise ClientGone("the client closed the connection in the middle of a request's body")
        return request.take_parts()

    async def read_body(self, request: Request, *, max_bytes: int) -> bytes:
        """Read the entire body, enforcing the size limit, the memory limit and the minimum transfer rate."""
        limits = self._limits
        body = _Body(limits.buffers)
        body.add(request.take_parts())
        size = body.size
        start = trio.current_time()
        with closing(body), trio.CancelScope() as scope:
            while not request.complete:
                scope.deadline = start + limits.head_seconds + size / limits.body_bytes_per_second_min
                before = self._received_bytes
                if not await self._receive_body(request):
                    raise BadBody("unexpected EOF")
                size += self._received_bytes - before
                body.add(request.take_parts())
                if body.size > max_bytes:
                    raise BodyTooLarge(size=size, limit=max_bytes)
        if scope.cancelled_caught:
            raise BadRequest(408, f"the upload was slower than {limits.body_bytes_per_second_min} bytes per second")
        if body.size > max_bytes:
            raise BodyTooLarge(size=body.size, limit=max_bytes)
        if body.parts is None:
            raise BodyDiscarded(body.size)
        return b"".join(body.parts)

    async def skip_body(self, request: Request) -> bool:
        """Discard the rest of the body. Return False if it is too large or truncated. Raises BadBody."""
        left = self._limits.unread_bytes_max
        while not request.complete:
            request.parts.clear()
            before = self._received_bytes
            if left < 0 or not await self.receive():
                return False
            self._raise_error()
            left -= self._received_bytes - before
        return True

    async def _receive_body(self, request: Request) -> bool:
        """Receive more of the body, raising any pending parse error. Return False at EOF."""
        self._raise_error()
        if not await self.receive():
            return False
        if not request.complete and not request.parts:
            self._raise_error()
        return True

    def _raise_error(self) -> None:
        if self.reader.error is not None:
            raise detached(self.reader.error)


class _Body:
    """Gathers a body while it fits into the memory. The rest is still read, or the client could miss the response."""

    def __init__(self, buffers: BufferMemory) -> None:
        self._buffers = buffers
        self.parts: list[bytes] | None = []  # one growing buffer for each connection would fragment the heap
        self.size = 0

    def add(self, part: bytes) -> None:
        self.size += len(part)
        if self.parts is not None:
            if self.parts and len(self.parts[-1]) < _PART_BYTES_MIN:
                self.parts[-1] += part
            else:
                self.parts.append(part)
            self._buffers.count_upload(len(part))
            if not self._buffers.admits_uploads(self.size):
                self.close()
                self.parts = None

    def close(self) -> None:
        if self.parts is not None:
            self._buffers.count_upload(-self.size)


class _DisconnectWatcher:
    """A task that reads ahead during a slow request to detect a client disconnect."""

    def __init__(self, incoming: Incoming, *, on_disconnect: trio.CancelScope) -> None:
        self._incoming = incoming
        self._on_disconnect = on_disconnect
        self._scope = trio.CancelScope()
        self._done = trio.Event()

    async def run(self) -> None:
        try:
            with self._scope:
                await self._incoming.wait_end()
                self._on_disconnect.cancel()
        except trio.ClosedResourceError:
            return  # the connection was closed by its own task
        finally:
            self._done.set()

    async def stop(self) -> None:
        self._scope.cancel()
        await self._done.wait()


class ReplayStream(trio.abc.Stream):
    """A stream that returns `first` before reading from the wrapped stream."""

    def __init__(self, stream: trio.abc.Stream, *, first: bytes) -> None:
        self._stream = stream
        self._first = first

    async def receive_some(self, max_bytes: int | None = None) -> bytes | bytearray:
        if not self._first:
            return await self._stream.receive_some(max_bytes)
        size = len(self._first) if max_bytes is None else max_bytes
        data, self._first = self._first[:size], self._first[size:]
        await trio.lowlevel.checkpoint()
        return data

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        await self._stream.send_all(data)

    async def wait_send_all_might_not_block(self) -> None:
        await self._stream.wait_send_all_might_not_block()

    async def aclose(self) -> None:
        await self._stream.aclose()
