"""The server side of an HTTP/1.1 connection.

Requests are served in order. A typical small request needs one read and one write, and no new task or cancel scope. A
shared `Reaper` enforces timeouts and detects disconnects.

Simple requests are served inline, without waking the connection's task: they are offered to the `begin` callback of
`next_request` as soon as they arrive. If the callback accepts one, the task that produces the result calls
`respond_inline`. Reading continues in the meantime to detect a disconnect, but further requests wait for the response.

`states.py` has the table of states.
"""

import math
from collections.abc import Callable, Sequence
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
from trioetcd.net.http11.states import TRANSITIONS, Event, Phase, State
from trioetcd.net.sockets import InlineStream, has_hung_up
from trioetcd.net.sockets.pieces import Parts

_LINGER_SECONDS: Final = 0.5
"""How long a client that is still sending has to read its response before the connection is reset (as in Go)."""

_NO_CONTENT: Final = b"HTTP/1.1 204 "

_HALF_CLOSE_SECONDS: Final = 0.25
"""How long to wait for a pending response after EOF, when the client may already be gone."""


class PendingResponse(Protocol):
    """The response to a request that `begin` accepted. Its owner calls `respond_inline` once, unless abandoned."""

    def abandon(self) -> None:
        """Discard the response because the connection is closing."""
        ...


type Begin = Callable[[Request, bytes], PendingResponse | None]
"""Starts a request inline, or returns None to leave it to the connection's task. It may respond before returning.

The request object is cached and shared, so the body is passed separately. A member uses `Http1Session._begin`.
"""


def _begin_nothing(_: Request, __: bytes) -> None:
    return None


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
        self._shared_stream = stream if isinstance(stream, InlineStream) and stream.is_shared else None
        self._begin: Begin = _begin_nothing
        self._state: State = "ready"  # changed only through `TRANSITIONS`
        self._last = False  # close after the current request
        self._is_finite_stream = False  # the reaper does not watch for a disconnect
        self._request: Request | None = None  # None when ready, detached or done
        self._call: PendingResponse | None = None  # present when pending
        self._responded: trio.Event | None = None  # present while the task waits for `_call`
        self._error: Exception | None = None  # raised by `aclose`

    def when_active(self, call: Callable[[], None] | None) -> None:
        """Schedule `call` for when data arrives or the connection's task has handled a request. None cancels it."""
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
        while not self._last or self._state == "returned":
            if self._on_activity is not None:
                self._note_activity()
            if self._state == "returned":
                self._state = TRANSITIONS[self._state]["take"]
                return self._request
            if self._state == "skipping":
                if not await self._incoming.skip_body(self._current_request()):
                    return None
                self._state, self._request = TRANSITIONS[self._state]["skip"], None
            assert self._state == "ready", "respond to the current request before reading the next"
            if await self._incoming.stop_watch():  # it must not compete for the next request's body
                continue
            request = self._reader.take()
            if request is not None:
                self._state, self._request = TRANSITIONS[self._state]["take"], request
                self.requests_served += 1
                return request
            if begin is not None and self._shared_stream is not None:
                if not await self._serve_inline(self._shared_stream, begin):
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
        if not request.continue_sent and request.expects_continue:
            request.continue_sent = True
            await self._outgoing.send(CONTINUE)

    # -- inline requests

    async def _serve_inline(self, stream: InlineStream, begin: Begin) -> bool:
        """Serve requests inline until one needs this task. Return False at EOF, unless a call was returned."""
        self._begin = begin
        await self._incoming.receive_inline(stream, self)
        has_ended = self._incoming.has_ended
        if self._state == "pending":
            self._responded = trio.Event()
            with trio.move_on_after(_HALF_CLOSE_SECONDS if has_ended else math.inf):
                await self._responded.wait()
            self._responded = None
        if has_ended or self._last:
            await stream.finish_sending()  # flush here, because closing has a short timeout
        return not has_ended or self._state == "returned"

    def data_received(self, data: bytes) -> bool:
        """Try to start a request inline. Return True if the connection's task must take over."""
        stream = self._shared_stream
        assert stream is not None, "inline calls require a reader"
        if not data:
            self._incoming.has_ended = True
            return True
        if self._on_activity is not None:
            self._note_activity()
        is_free = self._state == "ready" and not self._last and not stream.unsent
        if is_free and (known := self._reader.take_known(data)) is not None:
            self._state = TRANSITIONS[self._state]["offer"]
            self._request, body = known
            call = self._begin(self._request, body)
            if call is not None:
                self.requests_served += 1
                if self._state == "starting":
                    self._state, self._call = TRANSITIONS[self._state]["wait"], call
                    stream.calls.count += 1
                return False
            self._state, self._request = TRANSITIONS[self._state]["decline"], None
        self._reader.feed(data)
        return True

    def respond_inline(self, head: bytes, body: bytes) -> None:
        """Respond to the request that `begin` accepted, buffering any data that cannot be sent immediately."""
        stream = self._shared_stream
        assert stream is not None, "inline calls require a reader"
        stream.send_or_buffer(self._encode(head, body) if self._last or not body else self._date.response(head, body))
        self._end_inline(stream, "respond", None)

    def respond_inline_as_stream(self, head: bytes, data: bytes) -> None:
        """Like `respond_inline`, but send a chunked response with a single chunk."""
        stream = self._shared_stream
        assert stream is not None, "inline calls require a reader"
        stream.send_or_buffer(self._encode_stream(head, data))
        self._end_inline(stream, "respond", None)

    def return_inline(self, started_call: StartedCall) -> None:
        """Hand an inline request back to the connection's task, for a response that takes long to produce.

        `next_request` returns the request without its body, and with `started_call` set to the given value.
        """
        stream = self._shared_stream
        assert stream is not None, "inline calls require a reader"
        request = self._current_request().again(0, b"")
        request.started_call = started_call
        self._end_inline(stream, "return", request)

    def abort_inline(self, error: Exception) -> None:
        """Stop serving because an inline request failed unexpectedly. `aclose` raises `error`."""
        stream = self._shared_stream
        assert stream is not None, "inline calls require a reader"
        self._error, self._last = error, True
        self._end_inline(stream, "stop", None)

    def _end_inline(self, stream: InlineStream, event: Event, request: Request | None) -> None:
        self._state, self._request = TRANSITIONS[self._state][event], request
        if self._call is not None:  # None if `begin` has not returned yet
            self._call = None
            stream.calls.count -= 1
            if self._responded is not None:
                self._responded.set()
                return
        if self._last or request is not None:
            stream.stop_receiving()

    # -- responses

    async def respond(self, status: int, headers: HeaderList, body: bytes) -> None:
        """Respond to the current request, adding Date and framing headers. The body is omitted for HEAD."""
        await self.respond_prepared(prepare_head(status, headers), body)

    async def respond_prepared(self, head: bytes, body: bytes) -> None:
        """Like `respond`, but with headers encoded by `prepare_head`."""
        data = self._encode(head, body)
        self._end_request()
        await self._outgoing.send_last(data)

    async def respond_with_length(self, head: bytes, size: int) -> None:
        """Respond to a HEAD request, without building the body."""
        data = self._encode(head, b"").replace(b"\nContent-Length: 0\r", b"\nContent-Length: %d\r" % size)
        self._end_request()
        await self._outgoing.send_last(data)

    def _end_request(self) -> None:
        if self._current_request().complete:
            self._state, self._request = TRANSITIONS[self._state]["respond"], None
        else:
            self._state = TRANSITIONS[self._state]["respond early"]

    def _encode(self, head: bytes, body: bytes) -> bytes:
        request = self._current_request()
        is_usual = request.keep_alive and request.complete and not self._last and not request.version_1_0
        if not is_usual:
            head += self._connection_field(request)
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

    async def start_finite_stream(self, head: bytes) -> None:
        """Like `start_stream_prepared`, for a response that waits for nothing but its client.

        EOF no longer cancels the request, because a client that has half-closed still reads. If the client is really
        gone, sending fails.
        """
        self._start_stream(head)
        self._is_finite_stream = True
        await self._incoming.stop_watch()

    async def respond_as_stream(self, head: bytes, data: bytes) -> None:
        """Send a single-chunk response in one write. The request must be complete."""
        response = self._encode_stream(head, data)
        self._end_request()
        await self._outgoing.send_last(response)

    def _encode_stream(self, head: bytes, data: bytes) -> bytes:
        request = self._current_request()
        if request.version_1_0:
            request.keep_alive = False  # HTTP/1.0 delimits the body by closing the connection
        if not request.keep_alive:
            head += self._connection_field(request)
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
        await self.send_chunks((data,))

    async def send_chunks(self, chunks: Sequence[bytes]) -> None:
        """Send non-empty chunks in one write."""
        assert all(chunks), "an empty chunk would end the response: use end_stream"
        await self._outgoing.send_chunks(chunks)

    async def send_long_chunk(self, chunk: Parts) -> None:
        """Like `send_chunk`, but copy only one piece of the chunk at a time."""
        assert chunk.size, "an empty chunk would end the response: use end_stream"
        await self._outgoing.send_long_chunk(chunk)

    async def end_stream(self) -> None:
        request = self._current_request()
        if not (request.keep_alive and request.complete):
            self._last = True
        self._is_finite_stream = False
        self._end_request()
        await self._outgoing.end_stream()

    async def refuse(self, error: BadRequest) -> None:
        """Reject a malformed request as Go's server does. The connection cannot be reused."""
        self._stop()
        await self._outgoing.send(bad_request(error, date=self._date.value()))

    def _connection_field(self, request: Request) -> bytes:
        """Decide whether to keep the connection open, and return the matching Connection header."""
        if not request.complete:
            promised = request.expects_continue and not request.continue_sent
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
        if self._state == "ready":
            is_in_head = self._reader.in_head and not self._outgoing.is_finishing  # reading waits for sending
            return Phase.HEAD if not self.requests_served or is_in_head else Phase.IDLE
        return Phase.HEAD if self._state in ("skipping", "done") else Phase.BUSY

    @property
    def is_sending(self) -> bool:
        """True if the end of a response is waiting for a client that has not hung up."""
        has_unsent = self._shared_stream is not None and bool(self._shared_stream.unsent)
        return (has_unsent or self._outgoing.is_finishing) and not self.has_hung_up()

    def has_hung_up(self) -> bool:
        """Return True if the client is known to have closed the connection, or at least its sending side."""
        return self._incoming.has_ended or has_hung_up(self._stream)

    def watch_disconnect(self, nursery: trio.Nursery, scope: trio.CancelScope) -> bool:
        """Arrange for `scope` to be canceled if the client disconnects during the current request.

        This may start a task, which runs until the next request. Return False if the caller must try again later,
        because the request is incomplete or is being served inline.
        """
        request = self._request
        is_complete = request is None or request.complete
        if request is not None and is_complete and not (self._is_finite_stream or self._incoming.would_notice_end):
            self._incoming.watch_end(nursery, scope)
        return is_complete and self._call is None

    def finish(self) -> None:
        """Stop serving after the current request and its response. To close an idle connection, cancel its task."""
        self._last = True
        if self._shared_stream is not None and self._state == "ready" and self.is_sending:
            self._shared_stream.stop_receiving()

    def detach(self) -> trio.abc.Stream:
        """Release the stream with the current request pushed back onto it, for the WebSocket handshake."""
        head = self._current_request().head_bytes()
        stream, received = self._release()
        return ReplayStream(stream, first=head + received)

    async def hijack(self) -> tuple[trio.abc.Stream, bytes]:
        """Release the stream, and return it with any data received after the current request."""
        await self._incoming.stop_watch()  # the reaper starts reading if the request has waited for a while
        return self._release()

    def _release(self) -> tuple[trio.abc.Stream, bytes]:
        self._current_request()
        self._state, self._request, self._last = TRANSITIONS[self._state]["detach"], None, True
        return self._stream, self._reader.leftover

    def _stop(self) -> None:
        self._state, self._request, self._last = TRANSITIONS[self._state]["stop"], None, True

    async def aclose(self) -> None:
        """Close the connection. If the client is still sending, linger briefly so that it can read the response."""
        state, request, call, self._call = self._state, self._request, self._call, None
        self._stop()
        try:
            if call is not None and self._shared_stream is not None:
                self._shared_stream.calls.count -= 1
                call.abandon()
            elif request is not None and request.started_call is not None:
                request.started_call.abandon()
            elif state == "skipping" and not self._incoming.has_ended:
                await self._linger()
            await self._incoming.stop_watch()  # with a full buffer, it would not notice that the stream has closed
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
