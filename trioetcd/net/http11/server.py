"""The server side of an HTTP/1.1 connection.

Requests are served in order. A typical small request needs one read and one write, and no new task or cancel scope. A
shared `Reaper` enforces timeouts and detects disconnects.

Simple requests are served inline, without waking the connection's task: they are offered to the `begin` callback of
`next_request` as soon as they arrive. If the callback accepts one, the task that produces the result calls
`respond_inline`. Reading continues in the meantime to detect a disconnect, but further requests wait for the response.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from enum import Enum
from typing import Final, Protocol

import trio

from trioetcd.net.http11.header_cache import HeaderCache
from trioetcd.net.http11.incoming import Incoming, ReplayStream
from trioetcd.net.http11.messages import (
    RECEIVE_BYTES,
    BadRequest,
    BodyTooLarge,
    HeaderList,
    Limits,
    Request,
    StartedCall,
)
from trioetcd.net.http11.outgoing import Outgoing
from trioetcd.net.http11.request_reader import RequestReader
from trioetcd.net.http11.responses import CONTINUE, ONE_CHUNK, DateField, bad_request, prepare_head
from trioetcd.net.sockets import InlineStream, has_hung_up

_LINGER_SECONDS: Final = 0.5
"""How long a client that is still sending has to read its response before the connection is reset (as in Go)."""

_NO_CONTENT: Final = b"HTTP/1.1 204 "

_HALF_CLOSE_SECONDS: Final = 0.25
"""How long to wait for a pending response after EOF, when the client may already be gone."""


class PendingResponse(Protocol):
    """The response to a request that `begin` accepted. Its owner calls `respond_inline` once, unless abandoned."""

    @property
    def is_waiting(self) -> bool:
        """True until the response has been sent."""
        ...

    def abandon(self) -> None:
        """Discard the response because the connection is closing."""
        ...


Begin = Callable[[Request, bytes], PendingResponse | None]
"""Starts a request inline, or returns None to leave it to the connection's task. It may respond before returning.

The request object is cached and shared, so the body is passed separately. A member uses `Http1Session._begin`.
"""


def _begin_nothing(_: Request, __: bytes) -> None:
    return None


class Phase(Enum):
    """The state of a connection."""

    IDLE = "idle"  # between requests
    HEAD = "head"  # waiting for complete headers
    BUSY = "busy"  # a handler is running


class ServerConnection:
    """A connection used by one task. While a response is streaming, a second task may read the request body.

    Methods raise `trio.BrokenResourceError` if the client has disconnected. `next_request` and reads are checkpoints;
    writes only block when the socket's buffer is full.
    """

    def __init__(
        self,
        stream: trio.abc.Stream,
        *,
        limits: Limits | None = None,
        date: DateField | None = None,
        header_cache: HeaderCache | None = None,
    ) -> None:
        self.limits = limits or Limits()
        self.requests_served = 0
        self._on_activity: Callable[[], None] | None = None
        self._stream = stream
        self._reader = RequestReader(
            header_cache=HeaderCache() if header_cache is None else header_cache,
            head_bytes_max=self.limits.head_bytes_max,
        )
        self._incoming = Incoming(stream, reader=self._reader, limits=self.limits)
        self._date = date or DateField()
        self._outgoing = Outgoing(stream, date=self._date)
        self._request: Request | None = None  # the request being handled
        self._body = b""  # the body of an inline request, whose `_request` is shared
        self._unread: Request | None = None  # a finished request whose body is still arriving
        self._continue_sent = False
        self._last = False  # close after the current request
        self._detached = False
        # State of inline requests:
        self._shared_stream = stream if isinstance(stream, InlineStream) and stream.is_shared else None
        self._begin: Begin = _begin_nothing
        self._call: PendingResponse | None = None  # the pending response to `_request`
        self._responded: trio.Event | None = None  # set while the task waits for `_call`
        self._error: Exception | None = None
        self._returned = False  # `_request` was started inline, and the task must finish it

    def when_active(self, call: Callable[[], None]) -> None:
        """Schedule `call` for when data arrives or the connection's task has handled a request."""
        self._on_activity = call

    def _note_activity(self) -> None:
        call, self._on_activity = self._on_activity, None
        if call is not None:
            call()

    # -- requests

    async def next_request(self, begin: Begin | None = None) -> Request | None:
        """Return the next request, or None after EOF or `finish`.

        If the stream has a shared reader, simple requests are offered to `begin` first. Raises BadRequest for malformed
        input; pass the error to `refuse` and close the connection.
        """
        assert self._request is None, "respond to the current request before reading the next"
        while not self._last or self._returned:
            if self._on_activity is not None:
                self._note_activity()
            if self._returned:
                self._returned = False
                return self._request
            if self._unread is not None:
                if not await self._incoming.skip_body(self._unread):
                    return None
                self._unread = None
            request = self._reader.take()
            if request is not None:
                self._request = request
                self._continue_sent = False
                self.requests_served += 1
                return request
            if await self._incoming.stop_watch():
                continue  # that task's last read may have completed a request
            if begin is not None and self._shared_stream is not None:
                if not await self._serve_inline(self._shared_stream, begin) and not self._returned:
                    return None
            elif not await self._incoming.receive():
                return None
        return None

    async def read_body(self, max_bytes: int) -> bytes:
        """Return the entire body of the current request. Raises BodyTooLarge, BadBody or BadRequest."""
        request = self._current_request()
        if request.body is not None:
            if len(request.body) > max_bytes:
                raise BodyTooLarge(size=len(request.body), limit=max_bytes)
            return request.body
        if request.body_bytes is not None and request.body_bytes > max_bytes:
            raise BodyTooLarge(size=request.body_bytes, limit=max_bytes)
        await self._send_continue(request)
        return await self._incoming.read_body(request, max_bytes=max_bytes)

    async def read_chunk(self) -> bytes:
        """Return more of the current request's body, or empty bytes at its end.

        Raises BadBody or ClientGone. May be called while a response is streaming, but not while another task is
        reading.
        """
        request = self._current_request()
        if request.body is not None:
            body, request.body = request.body, b""
            return body
        await self._send_continue(request)
        return await self._incoming.read_chunk(request)

    async def wait_disconnect(self) -> None:
        """Wait for the client to disconnect, buffering a limited amount of pipelined data."""
        await self._incoming.stop_watch()  # the reaper starts reading if the handler has already taken a while
        await self._incoming.wait_end()

    async def _send_continue(self, request: Request) -> None:
        if not self._continue_sent and request.expects_continue:
            self._continue_sent = True
            await self._outgoing.send(CONTINUE)

    # -- inline requests

    async def _serve_inline(self, stream: InlineStream, begin: Begin) -> bool:
        """Serve requests inline until one needs this task. Return False at EOF."""
        self._begin = begin
        await self._incoming.receive_inline(stream, self)
        has_ended = self._incoming.has_ended
        if self._call is not None:
            self._responded = trio.Event()
            with trio.move_on_after(_HALF_CLOSE_SECONDS if has_ended else math.inf):
                await self._responded.wait()
            self._responded = None
        if has_ended or self._last:
            await stream.finish_sending()  # flush here, because closing has a short timeout
        return not has_ended

    def data_received(self, data: bytes) -> bool:
        """Try to start a request inline. Return True if the connection's task must take over."""
        stream = self._shared_stream
        assert stream is not None, "inline calls require a reader"
        if self._on_activity is not None and data:
            self._note_activity()
        if not data:
            self._incoming.has_ended = True
            return True
        is_free = self._request is None and not self._last and not stream.unsent
        if is_free and (known := self._reader.take_known(data)) is not None:
            self._request, self._body = request, body = known
            call = self._begin(request, body)
            if call is not None:
                self.requests_served += 1
                if not call.is_waiting:
                    return self._returned
                self._call = call
                stream.calls.count += 1
                return False
            self._request, self._body = None, b""
        self._reader.feed(data)
        return True

    def respond_inline(self, head: bytes, body: bytes) -> None:
        """Respond to the request that `begin` accepted, buffering any data that cannot be sent immediately."""
        stream = self._shared_stream
        assert stream is not None, "inline calls require a reader"
        stream.send_or_buffer(self._encode(head, body) if self._last or not body else self._date.response(head, body))
        self._request = None
        self._end_inline(stream)

    def respond_inline_as_stream(self, head: bytes, data: bytes) -> None:
        """Like `respond_inline`, but send a chunked response with a single chunk."""
        stream = self._shared_stream
        assert stream is not None, "inline calls require a reader"
        stream.send_or_buffer(self._encode_stream(head, data))
        self._end_inline(stream)

    def return_inline(self, started_call: StartedCall) -> None:
        """Hand an inline request back to the connection's task, for a response that takes long to produce.

        `next_request` returns the request with its `started_call` attribute set to the given value.
        """
        stream = self._shared_stream
        assert stream is not None, "inline calls require a reader"
        self._request = self._current_request().again(len(self._body), self._body)
        self._request.started_call = started_call
        self._returned = True
        self._end_inline(stream)

    def abort_inline(self, error: Exception) -> None:
        """Stop serving because an inline request failed unexpectedly. `aclose` raises `error`."""
        stream = self._shared_stream
        assert stream is not None, "inline calls require a reader"
        self._error, self._last, self._request = error, True, None
        self._end_inline(stream)
        stream.stop_receiving()

    def _end_inline(self, stream: InlineStream) -> None:
        self._body = b""
        if self._call is not None:  # None if `begin` has not returned yet
            self._call = None
            stream.calls.count -= 1
            if self._responded is not None:
                self._responded.set()
            elif self._last or self._returned:
                stream.stop_receiving()

    # -- responses

    async def respond(self, status: int, headers: HeaderList, body: bytes) -> None:
        """Respond to the current request, adding Date and framing headers. The body is omitted for HEAD."""
        await self.respond_prepared(prepare_head(status, headers), body)

    async def respond_prepared(self, head: bytes, body: bytes) -> None:
        """Like `respond`, but with headers encoded by `prepare_head`."""
        await self._outgoing.send_last(self._encode(head, body))

    def _encode(self, head: bytes, body: bytes) -> bytes:
        request = self._current_request()
        is_usual = request.keep_alive and request.complete and not self._last and not request.version_1_0
        if not is_usual:
            head += self._connection_field(request)
        self._request = None
        if not body and head.startswith(_NO_CONTENT):  # no Content-Length (RFC 9110 section 8.6)
            return b"%bDate: %b\r\n\r\n" % (head, self._date.value())
        response = self._date.response(head, body)
        return response.removesuffix(body) if request.method == "HEAD" else response

    async def start_stream(self, status: int, headers: HeaderList) -> None:
        """Start a streaming response. The headers are sent with the first chunk."""
        self._start_stream(prepare_head(status, headers))

    async def start_stream_prepared(self, head: bytes) -> None:
        """Like `start_stream`, but with headers encoded by `prepare_head`."""
        self._start_stream(head)

    async def respond_as_stream(self, head: bytes, data: bytes) -> None:
        """Send a single-chunk response in one write. The request must be complete."""
        await self._outgoing.send_last(self._encode_stream(head, data))

    def _encode_stream(self, head: bytes, data: bytes) -> bytes:
        request = self._current_request()
        if request.version_1_0:
            request.keep_alive = False  # HTTP/1.0 delimits the body by closing the connection
        if not request.keep_alive:
            head += self._connection_field(request)
        self._request = None
        if request.version_1_0:
            return b"%bDate: %b\r\n\r\n%b" % (head, self._date.value(), data)
        return ONE_CHUNK % (head, self._date.value(), len(data), data)

    def _start_stream(self, head: bytes) -> None:
        request = self._current_request()
        if request.version_1_0:
            request.keep_alive = False  # HTTP/1.0 delimits the body by closing the connection
        fields = b"" if request.keep_alive else self._connection_field(request)
        self._outgoing.start_stream(head, fields, chunked=not request.version_1_0)

    async def send_head(self) -> None:
        """Send the headers of a streaming response without waiting for the first chunk."""
        await self._outgoing.send_head()

    async def send_chunk(self, data: bytes) -> None:
        """Send non-empty `data` as one chunk in one write."""
        assert data, "an empty chunk would end the response: use end_stream"
        await self._outgoing.send_chunk(data)

    async def end_stream(self) -> None:
        request = self._current_request()
        if not (request.keep_alive and request.complete):
            self._connection_field(request)
            self._last = True
        self._request = None
        await self._outgoing.end_stream()

    async def refuse(self, error: BadRequest) -> None:
        """Reject a malformed request as Go's server does. The connection cannot be reused."""
        self._request = None
        self._last = True
        await self._outgoing.send(bad_request(error, date=self._date.value()))

    def _connection_field(self, request: Request) -> bytes:
        """Decide whether to keep the connection open, and return the matching Connection header."""
        if not request.complete:
            self._unread = request
            promised = request.expects_continue and not self._continue_sent
            if promised or (request.body_bytes or 0) > self.limits.unread_bytes_max or self._reader.error is not None:
                self._last = True
        if not request.keep_alive:
            self._last = True
        if self._last:  # closing is the default in HTTP/1.0, so Go omits the header
            return b"" if request.version_1_0 else b"Connection: close\r\n"
        return b"Connection: keep-alive\r\n" if request.version_1_0 else b""

    # -- closing

    @property
    def phase(self) -> Phase:
        """The connection's state. A new connection starts in `Phase.HEAD`."""
        if self._request is not None or self._detached:
            return Phase.BUSY
        return Phase.HEAD if not self.requests_served or self._reader.in_head or self._unread else Phase.IDLE

    def has_hung_up(self) -> bool:
        """Return True if the client is known to have closed the connection, or at least its sending side."""
        return self._incoming.has_ended or has_hung_up(self._stream)

    def watch_disconnect(self, nursery: trio.Nursery, scope: trio.CancelScope) -> bool:
        """Arrange for `scope` to be canceled if the client disconnects during the current request.

        This may start a task, which runs until the next read. Return False if the caller must try again later, because
        the request is incomplete or is being served inline.
        """
        request = self._request
        is_complete = request is None or request.complete
        if request is not None and is_complete and not self._incoming.would_notice_end:
            self._incoming.watch_end(nursery, scope)
        return is_complete and self._call is None

    def finish(self) -> None:
        """Stop serving after the current request. To close an idle connection, cancel its task."""
        self._last = True

    def detach(self) -> trio.abc.Stream:
        """Release the stream with the current request pushed back onto it, for the WebSocket handshake."""
        head = self._current_request().head_bytes()
        stream, received = self.hijack()
        return ReplayStream(stream, first=head + received)

    def hijack(self) -> tuple[trio.abc.Stream, bytes]:
        """Release the stream, and return it with any data received after the current request."""
        self._current_request()
        self._request = None
        self._detached = True
        self._last = True
        return self._stream, self._reader.leftover

    async def aclose(self) -> None:
        """Close the connection. If the client is still sending, linger briefly so that it can read the response."""
        if self._call is not None:
            self._call.abandon()
            self._call = None
            if self._shared_stream is not None:
                self._shared_stream.calls.count -= 1
        try:
            if self._unread is not None and not self._incoming.has_ended:
                await self._linger()
        finally:
            self._begin = _begin_nothing  # break the reference cycle
            try:
                await self._stream.aclose()
            finally:
                if self._error is not None:
                    raise self._error

    async def _linger(self) -> None:
        if isinstance(self._stream, trio.abc.HalfCloseableStream):
            with trio.move_on_after(_LINGER_SECONDS):
                try:
                    await self._stream.send_eof()
                    while await self._stream.receive_some(RECEIVE_BYTES):
                        continue
                except trio.BrokenResourceError:
                    return  # the client has disconnected

    def _current_request(self) -> Request:
        assert self._request is not None, "no request is in progress"
        return self._request
