"""Minimal gRPC and JSON clients. They are independent of the client library, so that its changes move no count."""

import json
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import h11
import trio

from tests.harness.grpc_channel import Channel

_PAUSE_SECONDS = 0.0005  # a few rounds of lockstep


async def _dial(port: int, context: ssl.SSLContext, protocol: str) -> trio.SSLStream[trio.SocketStream]:
    context.set_alpn_protocols([protocol])
    socket = trio.socket.socket()
    await socket.connect(("127.0.0.1", port))
    stream = trio.SSLStream(trio.SocketStream(socket), context, server_hostname="127.0.0.1")
    await stream.do_handshake()
    return stream


@asynccontextmanager
async def open_channel(port: int, context: ssl.SSLContext) -> AsyncIterator[Channel]:
    async with await _dial(port, context, "h2") as stream, trio.open_nursery() as nursery:
        channel = Channel(stream)
        nursery.start_soon(channel.read)
        nursery.start_soon(channel.write)
        # Like Go's client, exchange settings before the first call. The pauses also fix the order of the frames.
        channel.flush()
        await trio.sleep(_PAUSE_SECONDS)
        yield channel
        await trio.sleep(_PAUSE_SECONDS)
        nursery.cancel_scope.cancel()


class JsonConnection:
    """A keep-alive connection to the JSON API. Each request is sent in one piece."""

    def __init__(self, stream: trio.abc.Stream) -> None:
        self._stream = stream
        self._h11 = h11.Connection(h11.CLIENT)

    async def post(self, path: str, request: dict[str, Any]) -> Any:
        body = json.dumps(request).encode()
        headers = [("host", "127.0.0.1"), ("content-type", "application/json"), ("content-length", str(len(body)))]
        events = (h11.Request(method="POST", target=path, headers=headers), h11.Data(body), h11.EndOfMessage())
        await self._stream.send_all(b"".join(map(self._h11.send, events)))
        response = b""
        while not isinstance(event := self._h11.next_event(), h11.EndOfMessage):
            if event is h11.NEED_DATA:
                self._h11.receive_data(await self._stream.receive_some())
            elif isinstance(event, h11.Data):
                response += event.data
            elif not isinstance(event, h11.Response) or event.status_code != 200:
                raise ConnectionError(f"{path} failed: {event}")
        self._h11.start_next_cycle()
        return json.loads(response)


@asynccontextmanager
async def open_json(port: int, context: ssl.SSLContext) -> AsyncIterator[JsonConnection]:
    async with await _dial(port, context, "http/1.1") as stream:
        yield JsonConnection(stream)
