"""An HTTP/1.1 client connection built on h11, with support for bidirectional streaming."""

import select
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

import h11
import trio

from trioetcd.net.http11.messages import (
    RECEIVE_BYTES,
    BadResponse,
    HeaderList,
    Headers,
    Response,
    ServerGone,
    join_headers,
)
from trioetcd.net.sockets import LeanSocketStream

_HEAD_BYTES_MAX: Final = 65_536
_RESPONSE_BYTES_MAX: Final = 512 * 1024 * 1024
"""The default limit on a response body. etcd's limit is 2 GiB."""


class ClientConnection:
    """A connection for use by one task at a time, or by one sender and one receiver while streaming.

    `host` is the value of the Host header. After an exception, a cancellation or `Connection: close`, `reusable` is
    False and the connection must be closed.

    Methods raise `trio.BrokenResourceError` on network errors, `ServerGone` if the server closes the connection early,
    and `BadResponse` on protocol violations.
    """

    def __init__(self, stream: trio.abc.Stream, *, host: str) -> None:
        self._stream = stream
        self._host = host.encode("ascii")
        self._h11 = h11.Connection(h11.CLIENT, max_incomplete_event_size=_HEAD_BYTES_MAX)
        self._reusable = True

    @property
    def reusable(self) -> bool:
        """True if the connection can carry another request.

        This detects a close by the server on plain and TLS sockets, but not on other streams.
        """
        return self._reusable and not _has_input(self._stream)

    async def request(
        self,
        method: str,
        target: str,
        headers: HeaderList = (),
        body: bytes = b"",
        *,
        response_bytes_max: int = _RESPONSE_BYTES_MAX,
    ) -> Response:
        """Send a request and read the full response. After a cancellation, the connection cannot be reused."""
        async with self.stream(method, target, headers, body, response_bytes_max=response_bytes_max) as exchange:
            status, response_headers = await exchange.receive_head()
            return Response(status, response_headers, await exchange.receive_body())

    @asynccontextmanager
    async def stream(
        self,
        method: str,
        target: str,
        headers: HeaderList = (),
        body: bytes | None = None,
        *,
        response_bytes_max: int = _RESPONSE_BYTES_MAX,
    ) -> AsyncIterator[ClientExchange]:
        """Send a request and stream its response. If the block exits early, the connection cannot be reused.

        With `body=None`, write a chunked request body using `exchange.send` and `exchange.end`, even while receiving.
        `response_bytes_max` limits `exchange.receive_body`.
        """
        assert self._reusable, "this connection cannot carry another request: open a new one"
        self._reusable = False
        exchange = ClientExchange(self._stream, self._h11, response_bytes_max=response_bytes_max)
        await exchange.send_head(method, target, [(b"Host", self._host), *headers], body)
        yield exchange
        if self._h11.our_state is h11.DONE and self._h11.their_state is h11.DONE:
            self._h11.start_next_cycle()
            self._reusable = True

    async def aclose(self) -> None:
        self._reusable = False
        await self._stream.aclose()


def _has_input(stream: trio.abc.Stream) -> bool:
    """Return True if the socket is readable. On an idle connection, this means that the server closed it."""
    while isinstance(stream, trio.SSLStream):
        stream = stream.transport_stream
    sock = stream.socket if isinstance(stream, trio.SocketStream) else stream
    if not isinstance(sock, trio.socket.SocketType | LeanSocketStream) or not hasattr(select, "poll"):
        return False
    poll = select.poll()
    poll.register(sock.fileno(), select.POLLIN)
    return bool(poll.poll(0))


class ClientExchange:
    """A request and response in progress, created by `ClientConnection.stream`."""

    def __init__(self, stream: trio.abc.Stream, connection: h11.Connection, *, response_bytes_max: int) -> None:
        self._stream = stream
        self._h11 = connection
        self._bytes_max = response_bytes_max
        self._end: h11.EndOfMessage | None = None  # if `receive_buffered` has reached it

    async def send_head(self, method: str, target: str, headers: list[tuple[bytes, bytes]], body: bytes | None) -> None:
        """Send the request line, headers and optional body in one write."""
        framing = (b"Transfer-Encoding", b"chunked") if body is None else (b"Content-Length", b"%d" % len(body))
        if body != b"" or method not in {"GET", "HEAD"}:
            headers.append(framing)
        event = h11.Request(method=method, target=target, headers=headers)
        data = self._h11.send(event) or b""
        if body is not None:
            data += self._h11.send(h11.Data(data=body)) or b""
            data += self._h11.send(h11.EndOfMessage()) or b""
        await self._stream.send_all(data)

    async def send(self, data: bytes) -> None:
        """Send one chunk of the request body."""
        await self._stream.send_all(self._h11.send(h11.Data(data=data)) or b"")

    async def end(self) -> None:
        """Finish the request body."""
        await self._stream.send_all(self._h11.send(h11.EndOfMessage()) or b"")

    async def receive_head(self) -> tuple[int, Headers]:
        """Wait for the status and headers. For a watch, they only arrive with the first message."""
        while True:
            event = await self._next_event()
            if isinstance(event, h11.Response):
                return event.status_code, join_headers(list(event.headers))
            if not isinstance(event, h11.InformationalResponse):
                raise BadResponse(f"expected response headers, but the server sent {type(event).__name__}")

    async def receive_some(self) -> bytes:
        """Return more of the response body, or empty bytes at its end. Cancellation loses no data."""
        event = await self._next_data()
        return b"" if event is None else bytes(event.data)

    def receive_buffered(self) -> bytes:
        """Return as much more of the body as has been read from the socket. Its end is left to `receive_some`."""
        parts = []
        try:
            while self._h11.their_state is h11.SEND_BODY and (event := self._h11.next_event()) is not h11.NEED_DATA:
                if isinstance(event, h11.Data):
                    parts.append(event.data)
                elif isinstance(event, h11.EndOfMessage):
                    self._end = event
        except h11.RemoteProtocolError as error:  # h11 raises another one at the next call
            error.__traceback__ = None  # as in `_next_event`
        return b"".join(parts)

    async def receive_body(self) -> bytes:
        """Wait for the rest of the response."""
        parts: list[bytes] = []
        size = 0
        while (event := await self._next_data()) is not None:
            parts.append(bytes(event.data))
            size += len(event.data)
            if size > self._bytes_max:
                raise BadResponse(f"the response exceeds the limit of {self._bytes_max} bytes")
        return b"".join(parts)

    async def _next_data(self) -> h11.Data | None:
        event = self._end or await self._next_event()
        assert isinstance(event, h11.Data | h11.EndOfMessage), f"call receive_head first; got {event}"
        return event if isinstance(event, h11.Data) else None

    async def _next_event(self) -> h11.Event:
        while True:
            try:
                event = self._h11.next_event()
            except h11.RemoteProtocolError as error:
                raise self._translated(error) from error.with_traceback(None)  # h11 raises it with a reference cycle
            if event is h11.NEED_DATA:
                self._h11.receive_data(bytes(await self._stream.receive_some(RECEIVE_BYTES)))
            elif isinstance(event, h11.ConnectionClosed) or event is h11.PAUSED:
                raise ServerGone("the server closed the connection without responding")
            else:
                return event  # type: ignore[return-value] # the two sentinels are handled above

    def _translated(self, error: h11.RemoteProtocolError) -> BadResponse | ServerGone:
        """Distinguish a closed connection from a malformed message. h11 raises the same exception for both."""
        if self._h11.trailing_data[1]:
            return ServerGone("the server closed the connection before sending a complete response")
        return BadResponse(f"the server's response is not HTTP/1.1: {error}")
