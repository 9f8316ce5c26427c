"""Watchers of the key `k` on every protocol, which read nothing until the test asks for their events."""

import json
from base64 import b64decode
from collections.abc import Awaitable, Callable
from functools import partial

import h2.settings
import h11
import trio

from tests.frontend.grpc.rig import GrpcClient
from tests.frontend.http.websocket_frames import frame
from trioetcd.api import messages as m

ReadValues = Callable[[int], Awaitable[list[bytes]]]
"""Reads until that many events have arrived, and returns their values."""

_WINDOW = 1 << 30


def _create(start_revision: int) -> bytes:
    return b'{"create_request":{"key":"aw==","start_revision":%d}}' % start_revision


def _json_values(lines: bytes) -> list[bytes]:
    results = [json.loads(line)["result"] for line in lines.split(b"\n")[:-1]]
    return [b64decode(event["kv"]["value"]) for result in results for event in result.get("events", ())]


def _v2_values(lines: bytes) -> list[bytes]:
    return [json.loads(line)["node"]["value"].encode() for line in lines.split(b"\n")[:-1]]


async def _read_http1(stream: trio.abc.Stream, values_of: Callable[[bytes], list[bytes]], count: int) -> list[bytes]:
    connection, values, chunk = h11.Connection(h11.CLIENT), [], bytearray()
    while len(values) < count:
        event = connection.next_event()
        if event is h11.NEED_DATA:
            connection.receive_data(await stream.receive_some())
        elif isinstance(event, h11.Data):
            chunk += event.data
            if event.chunk_end:
                assert chunk.count(b"\n") == 1, "each message is one chunk"
                values += values_of(chunk)
                chunk = bytearray()
    return values


async def over_json(stream: trio.abc.Stream, start_revision: int) -> ReadValues:
    body = _create(start_revision)
    await stream.send_all(b"POST /v3/watch HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body))
    return partial(_read_http1, stream, _json_values)


async def over_v2(stream: trio.abc.Stream, _: int) -> ReadValues:
    await stream.send_all(b"GET /v2/keys/k?wait=true&stream=true HTTP/1.1\r\nHost: a\r\n\r\n")
    return partial(_read_http1, stream, _v2_values)


async def _receive_exactly(stream: trio.abc.Stream, size: int) -> bytes:
    data = bytearray()
    while len(data) < size:
        data += (more := await stream.receive_some(size - len(data)))
        assert more, "the server closed the connection"
    return bytes(data)


async def over_websocket(stream: trio.abc.Stream, start_revision: int) -> ReadValues:
    await stream.send_all(
        b"GET /v3/watch HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
        b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: a2V5\r\n\r\n"
    )
    assert (await stream.receive_some()).startswith(b"HTTP/1.1 101")
    await stream.send_all(frame(0x81, _create(start_revision)))

    async def read(count: int) -> list[bytes]:
        values: list[bytes] = []
        while len(values) < count:
            kind, size = await _receive_exactly(stream, 2)
            assert kind == 0x81, "each message is one text frame"
            if size >= 126:
                size = int.from_bytes(await _receive_exactly(stream, 2 if size == 126 else 8))
            values += _json_values(await _receive_exactly(stream, size) + b"\n")
        return values

    return read


async def _read_http2(client: GrpcClient, values_of: Callable[[], list[bytes]], count: int) -> list[bytes]:
    async with trio.open_nursery() as nursery:
        nursery.start_soon(client.run)
        while len(values := values_of()) < count:  # noqa: ASYNC110 # decoding after every frame is quadratic
            await trio.sleep(0.1)
        nursery.cancel_scope.cancel()
    return values


def _http2_client(stream: trio.abc.Stream, *, opens_windows: bool) -> GrpcClient:
    """With `opens_windows`, it is the socket that fills up, and otherwise the flow-control window."""
    client = GrpcClient(stream)
    if opens_windows:
        client.h2.update_settings({h2.settings.SettingCodes.INITIAL_WINDOW_SIZE: _WINDOW})
        client.h2.increment_flow_control_window(_WINDOW)
    return client


async def over_grpc(stream: trio.abc.Stream, start_revision: int, *, opens_windows: bool = False) -> ReadValues:
    client = _http2_client(stream, opens_windows=opens_windows)
    request = m.WatchRequest(create_request=m.WatchCreateRequest(key=b"k", start_revision=start_revision))
    answer = client.answers[await client.start("/etcdserverpb.Watch/Watch", request)]

    def values() -> list[bytes]:
        return [event.kv.value for response in answer.messages(m.WatchResponse) for event in response.events]

    return partial(_read_http2, client, values)


async def over_json_on_http2(stream: trio.abc.Stream, start_revision: int) -> ReadValues:
    client = _http2_client(stream, opens_windows=True)
    stream_id = client.request("POST", "/v3/watch", end=False)
    client.h2.send_data(stream_id, _create(start_revision), end_stream=True)
    await client.flush()
    return partial(_read_http2, client, lambda: _json_values(client.answers[stream_id].data))


V3_WATCHERS: dict[str, Callable[[trio.abc.Stream, int], Awaitable[ReadValues]]] = {
    "json": over_json,
    "json on http2": over_json_on_http2,
    "websocket": over_websocket,
    "grpc, full window": over_grpc,
    "grpc, full socket": partial(over_grpc, opens_windows=True),
}
WATCHERS = {**V3_WATCHERS, "v2": over_v2}
