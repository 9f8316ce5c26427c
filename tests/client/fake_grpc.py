"""The gRPC transport for the scripted cluster in `fake_cluster`."""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

import trio

from trioetcd.api import proto_codec
from trioetcd.api.errors import ApiError
from trioetcd.api.services import RPCS
from trioetcd.frontend.grpc.status import HEAD, OK, trailers
from trioetcd.net.http2 import (
    DataReceived,
    ErrorCode,
    HeaderBlockCache,
    ServerConnection,
    Stream,
    StreamReset,
    encode_block,
)

PATHS = {rpc.grpc_path.encode(): rpc.http_paths[0] for rpc in RPCS if rpc.http_paths}
NAMES = {b"token": b"authorization", b"hasleader": b"grpc-metadata-hasleader"}


class GrpcCall:
    """A gRPC request with the interface of `fake_cluster.Call`. It uses the JSON gateway's paths and names."""

    def __init__(self, member: str, server: GrpcServer, stream: Stream) -> None:
        self.member = member
        self.path = PATHS[stream.head.path]
        self.headers = {NAMES.get(name, name): value for name, value in stream.head.fields}
        self.departed = trio.Event()
        self.half_closed = trio.Event()
        self.is_started = False
        self._server = server
        self._stream = stream
        self._has_begun = False

    async def read[T](self, cls: type[T]) -> T:
        await trio.lowlevel.checkpoint()
        return proto_codec.decode(cls, self._stream.body[5:])

    async def answer(self, message: object) -> None:
        await self.tell(message)
        await self.end()

    async def refuse(self, error: ApiError) -> None:
        self._server.http.end(self._stream, trailers(error)) if self._has_begun else self._refuse(error)
        await self._server.flush()

    fail = refuse

    def _refuse(self, error: ApiError) -> None:
        self._server.http.start(self._stream, HEAD)
        self._server.http.end(self._stream, trailers(error))

    async def begin(self) -> object:
        from trioetcd.api import messages as m

        return (await self.read(m.WatchRequest)).create_request

    async def tell(self, response: object) -> None:
        await self.tell_pieces([framed(response)])

    async def tell_pieces(self, pieces: Sequence[bytes], *, seconds: float = 0) -> None:
        if not self._has_begun:
            self._has_begun = True
            self._server.http.start(self._stream, HEAD)
        for piece in pieces:
            await trio.sleep(seconds)
            self._server.http.send(self._stream, piece)
            await self._server.flush()

    async def end(self) -> None:
        self._server.http.end(self._stream, OK)
        await self._server.flush()

    async def respond(self, status: int, body: bytes) -> None:
        """Send a plain HTTP response, like a proxy that is unaware of gRPC."""
        self._server.http.start(self._stream, encode_block([(b"content-type", b"text/plain")], status=status))
        self._server.http.send(self._stream, body)
        self._server.http.end(self._stream, encode_block([]))
        await self._server.flush()

    async def turn_away(self) -> None:
        """Reset the stream with REFUSED_STREAM."""
        self._server.http.reset(self._stream, ErrorCode.REFUSED_STREAM)
        await self._server.flush()

    async def wait_disconnect(self) -> None:
        await self.departed.wait()

    async def hang_up(self) -> None:
        await self._server.stream.aclose()
        await trio.sleep_forever()  # stop handling this request


class GrpcServer:
    """Serves one connection, with a task for each call."""

    def __init__(self, member: str, stream: trio.abc.Stream, handler: Callable[[GrpcCall], Awaitable[None]]) -> None:
        self.http = ServerConnection(heads=HeaderBlockCache(), clock=trio.current_time)
        self.stream = stream
        self._member = member
        self._handler = handler
        self._sending = trio.Lock()
        self.is_mute = False

    async def flush(self) -> None:
        async with self._sending:
            if self.http.output and not self.is_mute:
                await self.stream.send_all(self.http.take_output())

    async def run(self) -> None:
        with suppress(trio.BrokenResourceError, trio.ClosedResourceError):  # the client or the test closed it
            await self._run()

    def _start(self, call: GrpcCall, nursery: trio.Nursery) -> None:
        if not call.is_started:
            call.is_started = True
            nursery.start_soon(self._handler, call)

    async def _run(self) -> None:
        async with trio.open_nursery() as nursery:
            await self.flush()
            while data := await self.stream.receive_some():
                for event in self.http.receive(bytes(data)):
                    if isinstance(event, Stream):
                        event.owner = GrpcCall(self._member, self, event)
                        if event.ended:
                            event.owner.half_closed.set()
                        if event.ended or event.body:
                            self._start(event.owner, nursery)
                    elif isinstance(event, StreamReset):
                        event.stream.owner.departed.set()
                    elif isinstance(event, DataReceived):
                        event.stream.body += event.data
                        if event.ended:
                            event.stream.owner.half_closed.set()
                            self._start(event.stream.owner, nursery)
                self.http.ack_pings()
                await self.flush()
            nursery.cancel_scope.cancel()


def framed(message: object) -> bytes:
    data = proto_codec.encode(message)
    return b"\0" + len(data).to_bytes(4) + data
