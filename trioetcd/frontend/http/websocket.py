"""RPCs over WebSocket, with one JSON request or response per message.

Browsers use this for watches, by upgrading a GET request on any API path. The token is passed as the second subprotocol
(`Sec-WebSocket-Protocol: Bearer, TOKEN`) or in the `token` cookie; other metadata headers are ignored. The behavior
matches grpc-websocket-proxy, which etcd uses:

- When a stream finishes, the connection is closed without a close frame.
- A unary RPC runs when the client closes the WebSocket, so its response is never sent.
- For an unknown path, the error is sent in a frame.
"""

from collections.abc import Awaitable, Callable, Iterable
from itertools import chain
from typing import Final

import trio
from wsproto.connection import Connection, ConnectionState, ConnectionType
from wsproto.events import CloseConnection, Event, Message, Ping
from wsproto.frame_protocol import CloseReason
from wsproto.utilities import generate_accept_token

from trioetcd.api.errors import ApiError
from trioetcd.api.json_codec import encode_stream_error, encode_unary_error
from trioetcd.frontend.errors import unknown_path
from trioetcd.frontend.http.response_headers import TEXT, Cors, Head
from trioetcd.frontend.metadata import TRACEPARENT, with_trace
from trioetcd.net.http11 import ClientGone, Headers, Request, ServerConnection
from trioetcd.net.sockets.pieces import Parts, Piece, in_pieces, send_pieces
from trioetcd.node.calls import CallContext
from trioetcd.scheduling.hangups import serving_client

_RECEIVE_BYTES: Final = 16_384


class WebSocketLines:
    """A `LineWire` over a WebSocket. One task may read while another sends."""

    def __init__(self, stream: trio.abc.Stream, *, message_bytes_max: int) -> None:
        self._stream = stream
        self._protocol = Connection(ConnectionType.SERVER)
        self._message_bytes_max = message_bytes_max
        self._message = bytearray()
        self.closed_cleanly = False  # the client sent a valid close frame
        self._sending = trio.Lock()  # the reading task also sends: pongs and close frames

    async def read(self) -> bytes:
        """Return the next message, followed by a newline."""
        while self._protocol.state is ConnectionState.OPEN:
            event = next(self._protocol.events(), None)
            if event is None:
                await self._receive()
            elif isinstance(event, Message):
                self._message += event.data.encode() if isinstance(event.data, str) else event.data
                if len(self._message) > self._message_bytes_max:
                    await self._send(CloseConnection(CloseReason.MESSAGE_TOO_BIG))
                elif event.message_finished:
                    message, self._message = self._message, bytearray()
                    return bytes(message) + b"\n"
            elif isinstance(event, Ping):
                await self._send(event.response())
            elif isinstance(event, CloseConnection):
                await self._close(event)
        raise ClientGone("the WebSocket was closed")

    async def _close(self, event: CloseConnection) -> None:
        # wsproto also reports protocol errors as `CloseConnection`, but leaves the state open for them.
        self.closed_cleanly = self._protocol.state is ConnectionState.REMOTE_CLOSING
        await self._send(CloseConnection(event.code) if self.closed_cleanly else event)

    async def wait_disconnect(self) -> None:
        """Discard input until the client disconnects."""
        while True:
            try:
                await self.read()
            except ClientGone:
                return

    async def send_lines(self, *lines: bytes) -> None:
        """Send each line as one text frame."""
        texts = [line.rstrip(b"\n") for line in lines]
        await self._send_frame((b"".join([_text_frame_head(len(text)) + text for text in texts]),))

    async def send_long_line(self, line: Parts) -> None:
        await self._send_frame(in_pieces(chain((_text_frame_head(line.size),), line.parts)))

    async def _send_frame(self, pieces: Iterable[Piece]) -> None:
        async with self._sending:
            if self._protocol.state is ConnectionState.OPEN:
                await send_pieces(pieces, self._stream.send_all)

    async def refuse(self, error: ApiError) -> None:
        """Send the error in the unary format."""
        await self.send_lines(encode_unary_error(error))

    async def fail(self, error: ApiError) -> None:
        """Send the error as the final frame."""
        await self.send_lines(encode_stream_error(error))

    async def finish(self) -> None:
        """Do nothing: closing the connection ends the stream."""

    async def _receive(self) -> None:
        data = await self._stream.receive_some(_RECEIVE_BYTES)
        if not data:
            raise ClientGone("the client closed the WebSocket connection")
        self._protocol.receive_data(bytes(data))

    async def _send(self, event: Event) -> None:
        async with self._sending:
            if self._protocol.state is ConnectionState.OPEN or isinstance(event, CloseConnection):
                await self._stream.send_all(self._protocol.send(event))


def _text_frame_head(size: int) -> bytes:
    """Return the header of a text frame (RFC 6455, section 5.2). wsproto would make several copies of the payload."""
    if size < 126:
        return b"\x81" + size.to_bytes(1)
    return b"\x81\x7e" + size.to_bytes(2) if size < 1 << 16 else b"\x81\x7f" + size.to_bytes(8)


type Serve = Callable[[WebSocketLines, CallContext], Awaitable[object]]


class WebSocketHandler:
    """Performs the WebSocket handshake for one path, then passes the connection to `serve`."""

    is_stream = True

    def __init__(self, serve: Serve, *, cors: Cors, message_bytes_max: int) -> None:
        self._serve = serve
        self._bad_handshake = Head(cors, 400, ((b"Sec-Websocket-Version", b"13"), *TEXT))
        self._message_bytes_max = message_bytes_max

    async def handle(self, connection: ServerConnection, request: Request, anonymous: CallContext) -> None:
        if not _is_handshake(request.headers):
            await connection.respond_prepared(self._bad_handshake.prepared(request.headers), b"Bad Request\n")
            return
        stream, early = await connection.hijack()
        if early:  # the protocol requires clients to wait for the handshake response
            return
        await stream.send_all(_accept(request.headers))
        wire = WebSocketLines(stream, message_bytes_max=self._message_bytes_max)
        token = _token(request.headers)
        context = anonymous if token is None else CallContext(token, remote=anonymous.remote, flow=anonymous.flow)
        await self._serve(wire, with_trace(context, request.headers.get(TRACEPARENT)))


def serve_unary(call: Callable[[bytes, CallContext], Awaitable[None]], *, bytes_max: int) -> Serve:
    """Adapt a unary RPC. Its request consists of all data received before the client's close frame."""

    async def serve(wire: WebSocketLines, context: CallContext) -> None:
        body = bytearray()
        try:
            while len(body) <= bytes_max:
                body += await wire.read()
        except ClientGone:
            if wire.closed_cleanly:
                with serving_client(lambda: True):
                    await call(bytes(body), context)

    return serve


async def serve_not_found(wire: WebSocketLines, _: CallContext) -> None:
    await wire.send_lines(encode_unary_error(unknown_path()))


def _is_handshake(headers: Headers) -> bool:
    versions = headers.get(b"sec-websocket-version", b"").split(b",")
    return b"13" in (version.strip() for version in versions) and bool(headers.get(b"sec-websocket-key"))


def _accept(headers: Headers) -> bytes:
    """Return the 101 response to a handshake."""
    protocol = b""
    if headers.get(b"sec-websocket-protocol", b"").startswith(b"Bearer"):
        protocol = b"Sec-WebSocket-Protocol: Bearer\r\n"
    return (
        b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
        b"Sec-WebSocket-Accept: %b\r\n%b\r\n" % (generate_accept_token(headers[b"sec-websocket-key"]), protocol)
    )


def _token(headers: Headers) -> str | None:
    """Return the handshake's token. Subprotocols without a token produce an empty, and thus invalid, token."""
    token = None
    if protocols := headers.get(b"sec-websocket-protocol"):
        token = protocols.partition(b"Bearer,")[2].strip(b" ").decode("latin-1")
    for pair in headers.get(b"cookie", b"").decode("latin-1").split(";"):  # tolerates malformed cookies
        name, separator, value = pair.strip(" \t").partition("=")
        if separator and name == "token":
            return value[1:-1] if len(value) > 1 and value[0] == value[-1] == '"' else value
    return token
