"""Plain HTTP requests on an HTTP/2 connection, such as those of curl and browsers over TLS.

Each request is passed through an in-process pipe to an HTTP/1.1 session, so both protocols share all routes, handlers
and checks. WebSockets over HTTP/2 (RFC 8441) are not advertised, so clients open an HTTP/1.1 connection for them.
"""

import re
from contextlib import suppress
from http import HTTPStatus
from typing import Final

import trio

from trioetcd.frontend.connection import Session
from trioetcd.frontend.grpc.call_tasks import TaskCall
from trioetcd.frontend.grpc.metadata import TIMEOUT
from trioetcd.frontend.grpc.session import GrpcSession, MakeSession, Method
from trioetcd.net.http2 import NO_TRAILERS, ErrorCode, RequestHeaders, Stream, decode_string, encode_block
from trioetcd.net.http11 import ClientConnection, ClientExchange, HttpError
from trioetcd.net.http11.go_rules import has_token
from trioetcd.net.sockets.pipe import open_pipe
from trioetcd.node.calls import CallContext
from trioetcd.scheduling.waiters import Signal

_METHOD: Final = re.compile(rb"[A-Za-z]{1,20}")
_TARGET: Final = re.compile(rb"[!-~]+")
_NAME: Final = re.compile(rb"[-!#$%&'*+.^_`|~0-9a-z]+")
_VALUE: Final = re.compile(rb"[\t -~\x80-\xff]*")
_HOP_BY_HOP: Final = frozenset({b"connection", b"keep-alive", b"transfer-encoding", b"upgrade"})
_NOT_FORWARDED: Final = frozenset({b"host", b"te", b"content-length", b"expect"})
_CONTINUE: Final = encode_block((), status=100)
_LINGER_SECONDS: Final = 0.5
"""How long a client that is still sending has to read an error. curl 7.88 discards one that arrives with the reset."""


class PlainRequests(Method):
    """Serves all non-gRPC requests."""

    def begin(self, session: GrpcSession, stream: Stream, _: CallContext) -> None:
        """Start a task that serves the request."""
        if not _fits_http1(stream):
            session.connection.refuse(stream, encode_block((), status=400))
            session.flush()
            return
        if not stream.ended and _expects_continue(stream.head):
            # Unlike Go, send it even if the handler will not read the body. Java 17 hangs on any other first status.
            session.connection.start(stream, _CONTINUE)
            session.flush()
        call = _PlainCall(session, stream, session.make_http1)
        stream.owner = call
        session.tasks.start(call.run)


def _fields_of(stream: Stream) -> list[tuple[bytes, bytes]]:
    """Return the regular header fields, including the timeout that the header cache has extracted."""
    fields = [(name, value) for name, value in stream.head.fields if name[:1] != b":"]
    return fields if stream.encoded_varying is None else [(TIMEOUT, decode_string(stream.encoded_varying)), *fields]


def _fits_http1(stream: Stream) -> bool:
    """True if the request can be written as HTTP/1.1."""
    head = stream.head
    return (
        _METHOD.fullmatch(head.method) is not None
        and _TARGET.fullmatch(head.path) is not None
        and _TARGET.fullmatch(_host_of(head) or b"-") is not None
        and all(_NAME.fullmatch(name) and _VALUE.fullmatch(value) for name, value in _fields_of(stream))
    )


def _expects_continue(head: RequestHeaders) -> bool:
    return any(name == b"expect" and has_token(value, b"100-continue") for name, value in head.fields)


def _host_of(head: RequestHeaders) -> bytes:
    return head.first(b":authority") or (head.first(b"host") or b"").strip(b" \t")


class _PlainCall(TaskCall):
    """Forwards one request to an HTTP/1.1 session and relays the response."""

    def __init__(self, session: GrpcSession, stream: Stream, make_http1: MakeSession) -> None:
        super().__init__()
        self._session = session
        self._stream = stream
        self._make_http1 = make_http1
        self._http1: Session | None = None
        self._pieces = [stream.body] if stream.body else []  # buffered request body
        self._has_ended = stream.ended
        self._received = Signal()

    def data_received(self, data: bytes, *, ended: bool) -> None:
        self._pieces.append(data)
        self._has_ended = ended
        self._received.set()

    def stop(self) -> None:
        if self._http1 is not None:
            self._http1.finish()

    async def run(self) -> None:
        try:
            with self.scope:
                near, far = open_pipe()
                async with near, trio.open_nursery() as nursery:
                    self._http1 = self._make_http1(far)
                    nursery.start_soon(self._http1.run)
                    await self._exchange(ClientConnection(near, host=_host_of(self._stream.head).decode()))
                    nursery.cancel_scope.cancel()
        finally:
            self._stream.owner = None  # the cycle would keep the connection alive after it has closed

    async def _exchange(self, connection: ClientConnection) -> None:
        head = self._stream.head
        fields = [(name, value.strip(b" \t")) for name, value in _fields_of(self._stream) if name not in _NOT_FORWARDED]
        body = b"".join(self._pieces) if self._has_ended else None
        async with (
            connection.stream(head.method.decode(), head.path.decode(), fields, body) as exchange,
            trio.open_nursery() as nursery,
        ):
            if body is None:
                nursery.start_soon(self._send_body, exchange)
            try:
                await self._respond(exchange)
                is_error = self._stream.is_refused
            except HttpError, trio.BrokenResourceError:  # an interrupted stream or a malformed request
                is_error = False
                self._session.connection.reset(self._stream, ErrorCode.INTERNAL_ERROR)
            nursery.cancel_scope.cancel()
        with trio.move_on_after(_LINGER_SECONDS):
            while is_error and not self._has_ended:
                self._pieces.clear()
                await self._receive_more()
        self._session.connection.end(self._stream, NO_TRAILERS)  # no effect after a reset
        self._session.flush()

    async def _receive_more(self) -> None:
        self._session.connection.take(self._stream)
        self._session.flush()
        await self._received.wait()

    async def _send_body(self, exchange: ClientExchange) -> None:
        with suppress(trio.BrokenResourceError):  # the handler responded without reading the entire body
            while True:
                pieces, self._pieces, has_ended = self._pieces, [], self._has_ended
                if data := b"".join(pieces):
                    await exchange.send(data)
                if has_ended:
                    break
                await self._receive_more()
            await exchange.end()

    async def _respond(self, exchange: ClientExchange) -> None:
        """Relay the response without ending the stream."""
        session, stream = self._session, self._stream
        status, headers = await exchange.receive_head()
        # On such a status, curl ends its request without the rest of the body. A reset would hide the response.
        stream.is_refused = status >= HTTPStatus.MULTIPLE_CHOICES
        forwarded = [(name, value) for name, value in headers.items() if name not in _HOP_BY_HOP]
        session.connection.start(stream, encode_block(forwarded, status=status))
        session.flush()  # a long poll sends its headers long before its body
        while data := await exchange.receive_some():
            session.connection.send(stream, data)
            session.flush()
            await self.wait_drained(stream)
            await session.wait_sent()
