"""A scripted cluster on in-memory streams. A handler supplied by the test responds to each call.

`TRANSPORT` selects the protocol, and is set by the `transport` fixture.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from random import Random
from typing import Any

import trio
from trio.testing import memory_stream_pair

from tests.client.fake_grpc import GrpcServer
from trioetcd.api import json_codec
from trioetcd.api import messages as m
from trioetcd.api.errors import HTTP_STATUS, ApiError
from trioetcd.client import Client, Endpoint, connect
from trioetcd.net.http11 import ClientGone, NotHttp, Request, ServerConnection

JSON = [(b"Content-Type", b"application/json")]
TRANSPORT = "json"
ENDPOINTS = ["http://one:2379", "http://two:2379", "three:2379"]


def with_header(message: Any) -> Any:
    """The client refuses a JSON response without a header, which every server sends."""
    return replace(message, header=m.ResponseHeader()) if getattr(message, "header", True) is None else message


class Call:
    """A request received by a fake member."""

    def __init__(self, member: str, connection: ServerConnection, request: Request) -> None:
        self.member = member
        self.path = request.path
        self.headers = request.headers
        self._connection = connection

    async def read[T](self, cls: type[T]) -> T:
        return json_codec.decode(cls, await self._connection.read_body(1 << 20))

    async def answer(self, message: object) -> None:
        await self._connection.respond(200, JSON, json_codec.encode(with_header(message)))

    async def refuse(self, error: ApiError) -> None:
        await self._connection.respond(HTTP_STATUS[error.code], JSON, json_codec.encode_unary_error(error))

    async def begin(self) -> m.WatchCreateRequest:
        """Read the watch's create request and start the response stream."""
        request = await self.read(m.WatchRequest)
        await self._connection.start_stream(200, JSON)
        assert request.create_request is not None
        return request.create_request

    async def tell(self, response: m.WatchResponse) -> None:
        await self.send(json_codec.encode_stream_result(json_codec.encode(with_header(response))))

    async def tell_pieces(self, pieces: Sequence[bytes], *, seconds: float = 0) -> None:
        for piece in pieces:
            await trio.sleep(seconds)
            await self.send(piece)

    async def fail(self, error: ApiError) -> None:
        """End a stream with an error."""
        await self.send(json_codec.encode_stream_error(error) + b"\n")

    async def respond(self, status: int, body: bytes) -> None:
        """Send a plain HTTP response, like a proxy that is unaware of etcd."""
        await self._connection.respond(status, [], body)

    async def send(self, data: bytes) -> None:
        await self._connection.send_chunk(data)

    async def end(self) -> None:
        await self._connection.end_stream()

    async def wait_disconnect(self) -> None:
        await self._connection.wait_disconnect()
        raise trio.ClosedResourceError

    async def hang_up(self) -> None:
        await self._connection.aclose()
        raise trio.ClosedResourceError  # stop handling this request


Handler = Callable[[Call], Awaitable[None]]


class FakeCluster:
    """Serves every connection with one handler.

    Members in `down` refuse connections. Connection attempts to members in `mute` hang. Members in `silent` accept
    connections and requests but never respond.
    """

    def __init__(self, handler: Handler, nursery: trio.Nursery) -> None:
        self._handler = handler
        self._nursery = nursery
        self.down: set[str] = set()
        self.mute: set[str] = set()
        self.silent: set[str] = set()
        self.make_streams: Callable[[], tuple[trio.abc.Stream, trio.abc.Stream]] = memory_stream_pair
        self.dials: list[str] = []
        self.closed = 0

    async def open_stream(self, endpoint: Endpoint) -> trio.abc.Stream:
        await trio.lowlevel.checkpoint()
        self.dials.append(endpoint.host)
        if endpoint.host in self.mute:
            await trio.sleep_forever()
        if endpoint.host in self.down:
            raise ConnectionRefusedError(111, "connection refused")
        ours, theirs = self.make_streams()
        self._nursery.start_soon(self._serve, endpoint.host, theirs)
        return ours

    async def _serve(self, member: str, stream: trio.abc.Stream) -> None:
        connection = ServerConnection(stream)
        try:
            while member in self.silent:
                if not await stream.receive_some():
                    raise trio.ClosedResourceError
            if TRANSPORT == "grpc":
                await GrpcServer(member, stream, self._handler).run()
            while (request := await connection.next_request()) is not None:
                if member in self.silent:
                    await trio.sleep_forever()
                if request.path == "/version":
                    await connection.respond(200, JSON, b"{}")
                else:
                    await self._handler(Call(member, connection, request))
        except trio.BrokenResourceError, trio.ClosedResourceError, ClientGone:
            pass  # the client or the test closed the connection
        except NotHttp:
            await stream.send_all(b"HTTP/1.1 505 HTTP Version Not Supported\r\nConnection: close\r\n\r\n")
        self.closed += 1


@asynccontextmanager
async def cluster_of(handler: Handler, **options: object) -> AsyncIterator[tuple[Client, FakeCluster]]:
    """Connect a client to three fake members that respond with `handler`."""
    options.setdefault("transport", TRANSPORT)
    async with trio.open_nursery() as nursery:
        cluster = FakeCluster(handler, nursery)
        async with connect(ENDPOINTS, open_stream=cluster.open_stream, random=Random(1), **options) as client:  # type: ignore[arg-type] # untyped options
            yield client, cluster
        nursery.cancel_scope.cancel()
