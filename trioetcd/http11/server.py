"""The server's side of one HTTP/1.1 connection: requests in order, each answered whole or as a stream of chunks.

The usual request, of some hundred bytes in one segment, costs one receive, one look at the head and one send; no task
and no cancel scope. A `Reaper` keeps the deadlines of many connections and notices departed clients.

The fast path does not even wake the connection's task: a plain request is offered inline, in the turn in which it
arrived, to the `begin` of `next_request`. If that takes it, the task that has the result sends the answer
(`answer_inline`). Meanwhile the connection is still read, so that a departed client is noticed; further requests wait
for the answer.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from enum import Enum
from typing import Final, Protocol

import trio

from trioetcd.http11.engines import Engine, head_parser
from trioetcd.http11.incoming import Incoming
from trioetcd.http11.known_heads import KnownHeads
from trioetcd.http11.messages import RECEIVE_BYTES, BadRequest, BodyTooLarge, HeaderList, Limits, Request
from trioetcd.http11.outgoing import Outgoing
from trioetcd.http11.replay import ReplayStream
from trioetcd.http11.request_reader import RequestReader
from trioetcd.http11.responses import CONTINUE, ONE_CHUNK, DateField, bad_request, prepare_head
from trioetcd.sockets import InlineStream

_LINGER_SECONDS: Final = 0.5
"""The time that a client that still sends is given to read its answer before the connection is reset (Go's)."""

_NO_CONTENT: Final = b"HTTP/1.1 204 "

_LAST_ANSWER_SECONDS: Final = 0.25
"""The time for which an answer under way is awaited once the client has ended its side: it may have left."""


class PendingResponse(Protocol):
    """The response to a request that `begin` took. Its owner calls `answer_inline` once, unless it is abandoned."""

    @property
    def is_waiting(self) -> bool:
        """True if it is still to be answered."""
        ...

    def abandon(self) -> None:
        """Drop it: the client is gone, or the connection ends."""
        ...


Begin = Callable[[Request, bytes], PendingResponse | None]
"""Takes a request, or leaves it to the connection's task. It may answer before it returns.

The request is shared by all that have its head, so its body is given beside it.
"""


def _begin_nothing(_: Request, __: bytes) -> None:
    return None


class Phase(Enum):
    """The state of a connection."""

    IDLE = "idle"  # between requests, nothing has arrived
    HEAD = "head"  # a head is awaited, or has arrived in part
    BUSY = "busy"  # a request is with its handler


class ServerConnection:
    """One connection, used by one task; while a response streams, a second task may read the request's body.

    All methods raise `trio.BrokenResourceError` when the client is gone. `next_request` and the reads are
    checkpoints; the responding methods wait only when the network is slower than we are.
    """

    def __init__(
        self,
        stream: trio.abc.Stream,
        *,
        engine: Engine = "httptools",
        limits: Limits | None = None,
        date: DateField | None = None,
        known_heads: KnownHeads | None = None,
    ) -> None:
        self.limits = limits or Limits()
        self.requests_served = 0
        self.on_activity: Callable[[], object] | None = None
        """Called when something comes, and when the connection's task has answered a request."""
        self._stream = stream
        self._reader = RequestReader(
            parse_head=head_parser(engine),
            known_heads=KnownHeads() if known_heads is None else known_heads,
            head_bytes_max=self.limits.head_bytes_max,
        )
        self._incoming = Incoming(stream, reader=self._reader, limits=self.limits)
        self._date = date or DateField()
        self._outgoing = Outgoing(stream, date=self._date)
        self._request: Request | None = None  # the one that is with its handler
        self._body = b""  # that of `_request`, which is shared, while it is served inline
        self._unread: Request | None = None  # answered, but the rest of its body is still to come
        self._continue_sent = False
        self._last = False  # no request follows the present one
        self._detached = False
        # Of requests that are served while this connection's task sleeps:
        self._shared_stream = stream if isinstance(stream, InlineStream) and stream.is_shared else None
        self._begin: Begin = _begin_nothing
        self._call: PendingResponse | None = None  # has taken `_request`, and not answered yet
        self._answered: trio.Event | None = None  # while the task waits for that answer
        self._error: Exception | None = None
        self._returned = False  # `_request` was started inline, and the task is to go on with it

    # -- requests

    async def next_request(self, begin: Begin | None = None) -> Request | None:
        """Wait for the next request; None when no more come: the client closed, or the connection was told to end.

        Plain requests are first offered to `begin`, where the stream is read together with others. Raises BadRequest
        when what arrived is not HTTP: `refuse` it and close.
        """
        assert self._request is None, "answer a request before asking for the next"
        while not self._last or self._returned:
            if self.on_activity is not None:
                self.on_activity()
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
                continue  # the last that it read may have made a request whole
            if begin is not None and self._shared_stream is not None:
                if not await self._serve_inline(self._shared_stream, begin) and not self._returned:
                    return None
            elif not await self._incoming.receive():
                return None
        return None

    async def read_body(self, max_bytes: int) -> bytes:
        """The whole body of the present request. Raises BodyTooLarge, BadBody, BadRequest."""
        request = self._present()
        if request.body is not None:
            if len(request.body) > max_bytes:
                raise BodyTooLarge(size=len(request.body), limit=max_bytes)
            return request.body
        if request.body_bytes is not None and request.body_bytes > max_bytes:
            raise BodyTooLarge(size=request.body_bytes, limit=max_bytes)
        await self._promise(request)
        return await self._incoming.read_body(request, max_bytes=max_bytes)

    async def read_chunk(self) -> bytes:
        """The next piece of the present request's body, as it arrives; empty at its end.

        Raises BadBody, ClientGone. May go on while a response streams, and must not while another task reads.
        """
        request = self._present()
        if request.body is not None:
            body, request.body = request.body, b""
            return body
        await self._promise(request)
        return await self._incoming.read_chunk(request)

    async def wait_departure(self) -> None:
        """Return when the client closes. Requests it sends meanwhile are kept, within bounds, and served later."""
        await self._incoming.wait_end()

    async def _promise(self, request: Request) -> None:
        if not self._continue_sent and request.expects_continue:
            self._continue_sent = True
            await self._outgoing.send(CONTINUE)

    # -- requests that are served while this connection's task sleeps

    async def _serve_inline(self, stream: InlineStream, begin: Begin) -> bool:
        """Receive until something comes that needs this task; False at the end of what the client sends."""
        self._begin = begin
        await self._incoming.receive_inline(stream, self)
        has_ended = self._incoming.has_ended
        if self._call is not None:
            self._answered = trio.Event()
            with trio.move_on_after(_LAST_ANSWER_SECONDS if has_ended else math.inf):
                await self._answered.wait()
            self._answered = None
        if has_ended or self._last:
            await stream.finish_sending()  # for as long as the client reads; a connection is closed in less
        return not has_ended

    def data_received(self, data: bytes) -> bool:
        """Start a plain request inline; True when there is none, or the connection's task has to go on with it."""
        stream = self._shared_stream
        assert stream is not None, "only what a reader reads comes here"
        if self.on_activity is not None and data:
            self.on_activity()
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

    def answer_inline(self, head: bytes, body: bytes) -> None:
        """Answer the request that `begin` took. What the socket does not take at once is sent later."""
        stream = self._shared_stream
        assert stream is not None, "inline calls need a reader, whose outbox sends what the socket does not take"
        stream.send_whole(self._encode(head, body) if self._last or not body else self._date.response(head, body))
        self._request = None
        self._end_inline(stream)

    def answer_inline_as_stream(self, head: bytes, data: bytes) -> None:
        """As `answer_inline`, with a stream of one chunk."""
        stream = self._shared_stream
        assert stream is not None, "inline calls need a reader, whose outbox sends what the socket does not take"
        stream.send_whole(self._encode_stream(head, data))
        self._end_inline(stream)

    def return_inline(self, started_call: object) -> None:
        """Let the connection's task go on with the request that `begin` took: `next_request` returns it.

        Its attribute `started_call` is then the value given here. For an answer that takes more than one turn.
        """
        stream = self._shared_stream
        assert stream is not None, "inline calls need a reader"
        self._request = self._present().again(self._body)
        self._request.started_call = started_call
        self._returned = True
        self._end_inline(stream)

    def abort_inline(self, error: Exception) -> None:
        """Stop serving because an inline request failed unexpectedly. `aclose` raises `error`."""
        stream = self._shared_stream
        assert stream is not None, "inline calls need a reader"
        self._error, self._last, self._request = error, True, None
        self._end_inline(stream)
        stream.stop_receiving()

    def _end_inline(self, stream: InlineStream) -> None:
        self._body = b""
        if self._call is not None:  # else `begin` has not returned yet
            self._call = None
            stream.calls.count -= 1
            if self._answered is not None:
                self._answered.set()
            elif self._last or self._returned:
                stream.stop_receiving()

    # -- responses

    async def respond(self, status: int, headers: HeaderList, body: bytes) -> None:
        """Answer the present request; Date and the framing are added. A HEAD request gets no body."""
        await self.respond_prepared(prepare_head(status, headers), body)

    async def respond_prepared(self, head: bytes, body: bytes) -> None:
        """Answer the present request with a head made by `prepare_head`, in one send."""
        await self._outgoing.send_last(self._encode(head, body))

    def _encode(self, head: bytes, body: bytes) -> bytes:
        request = self._present()
        is_usual = request.keep_alive and request.complete and not self._last and not request.version_1_0
        if not is_usual:
            head += self._connection_field(request)
        self._request = None
        if not body and head.startswith(_NO_CONTENT):  # which has no length either (RFC 9110 section 8.6)
            return b"%bDate: %b\r\n\r\n" % (head, self._date.value())
        response = self._date.response(head, body)
        return response.removesuffix(body) if request.method == "HEAD" else response

    async def start_stream(self, status: int, headers: HeaderList) -> None:
        """Start a response of unknown length. Its head leaves together with the first chunk."""
        self._start_stream(prepare_head(status, headers))

    async def start_stream_prepared(self, head: bytes) -> None:
        """As `start_stream`, with a head made by `prepare_head`."""
        self._start_stream(head)

    async def respond_as_stream(self, head: bytes, data: bytes) -> None:
        """Answer the present request, which is complete, with a stream of one chunk: in one send."""
        await self._outgoing.send_last(self._encode_stream(head, data))

    def _encode_stream(self, head: bytes, data: bytes) -> bytes:
        request = self._present()
        if request.version_1_0:
            request.keep_alive = False  # only its end can end the response
        if not request.keep_alive:
            head += self._connection_field(request)
        self._request = None
        if request.version_1_0:
            return b"%bDate: %b\r\n\r\n%b" % (head, self._date.value(), data)
        return ONE_CHUNK % (head, self._date.value(), len(data), data)

    def _start_stream(self, head: bytes) -> None:
        request = self._present()
        if request.version_1_0:
            request.keep_alive = False  # only its end can end the response
        fields = b"" if request.keep_alive else self._connection_field(request)
        self._outgoing.start_stream(head, fields, chunked=not request.version_1_0)

    async def send_head(self) -> None:
        """Send the head of a streamed response at once: its first chunk may be long in coming."""
        await self._outgoing.send_head()

    async def send_chunk(self, data: bytes) -> None:
        """Send `data`, which is not empty, as exactly one chunk and one send."""
        assert data, "an empty chunk would end the response: use end_stream"
        await self._outgoing.send_chunk(data)

    async def end_stream(self) -> None:
        """End the streamed response."""
        request = self._present()
        if not (request.keep_alive and request.complete):
            self._connection_field(request)
            self._last = True
        self._request = None
        await self._outgoing.end_stream()

    async def refuse(self, error: BadRequest) -> None:
        """Answer what is not HTTP as Go's server does. Nothing can follow on this connection."""
        self._request = None
        self._last = True
        await self._outgoing.send(bad_request(error, date=self._date.value()))

    def _connection_field(self, request: Request) -> bytes:
        """Decide whether the connection survives an answer out of the ordinary, and say so."""
        if not request.complete:
            self._unread = request
            promised = request.expects_continue and not self._continue_sent
            if promised or (request.body_bytes or 0) > self.limits.unread_bytes_max or self._reader.error is not None:
                self._last = True
        if not request.keep_alive:
            self._last = True
        if self._last:  # to HTTP/1.0 it goes without saying, and Go's server does not say it
            return b"" if request.version_1_0 else b"Connection: close\r\n"
        return b"Connection: keep-alive\r\n" if request.version_1_0 else b""

    # -- ends

    @property
    def phase(self) -> Phase:
        """The state of the connection. A new one counts as awaiting its first head."""
        if self._request is not None or self._detached:
            return Phase.BUSY
        return Phase.HEAD if not self.requests_served or self._reader.in_head or self._unread else Phase.IDLE

    def watch_departure(self, nursery: trio.Nursery, scope: trio.CancelScope) -> bool:
        """Let `scope` be cancelled if the client closes while a request is served.

        The task that this may take ends when the connection is read from again. False if this must be called again, as
        there is more of the request to be read, or it is answered without `next_request` being called.
        """
        request = self._request
        is_whole = request is None or request.complete
        if request is not None and is_whole and not self._incoming.would_notice_end:
            self._incoming.watch_end(nursery, scope)
        return is_whole and self._call is None

    def finish(self) -> None:
        """Serve no request after the present one. An idle connection is ended by cancelling its task."""
        self._last = True

    def detach(self) -> trio.abc.Stream:
        """Give the stream away, as if the present request had not been read: for the WebSocket handshake."""
        head = self._present().head_bytes()
        stream, received = self.hijack()
        return ReplayStream(stream, first=head + received)

    def hijack(self) -> tuple[trio.abc.Stream, bytes]:
        """Give the stream away behind the present request, with what has arrived already of what follows."""
        self._present()
        self._request = None
        self._detached = True
        self._last = True
        return self._stream, self._reader.leftover

    async def aclose(self) -> None:
        """Close the connection; a client that still sends is read from for a moment, so that it sees its answer."""
        if self._call is not None:
            self._call.abandon()
            self._call = None
            if self._shared_stream is not None:
                self._shared_stream.calls.count -= 1
        try:
            if self._unread is not None and not self._incoming.has_ended:
                await self._linger()
        finally:
            self._begin = _begin_nothing  # its owner knows this connection: leave no cycle to the collector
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
                    return  # it is gone, so nothing is left to be read

    def _present(self) -> Request:
        assert self._request is not None, "there is no request that waits for its answer"
        return self._request
