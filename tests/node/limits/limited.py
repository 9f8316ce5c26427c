"""A simulated member with a limits file, and callers that reach it from any address over each protocol."""

import base64
import json
from collections import deque
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from unittest.mock import patch
from urllib.parse import unquote

import h2.events
import trio
from trio_websocket import ConnectionClosed, wrap_client_stream

from tests.harness.grpc_channel import Channel
from tests.simulation.system import simulated_system
from trioetcd.api import json_codec
from trioetcd.api import messages as m
from trioetcd.api.services import RPCS
from trioetcd.net.http11 import ClientConnection
from trioetcd.node.limits.limits_file import POLL_SECONDS
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember

REFUSED = "etcdserver: too many requests"
CREATE = m.WatchRequest(create_request=m.WatchCreateRequest(key=b"a"))


class World:
    """`member` is a follower if the cluster has any."""

    def __init__(self, cluster, member, file: Path, nursery, stack, hosts) -> None:
        self.cluster, self.member, self.file, self.nursery, self.stack = cluster, member, file, nursery, stack
        self._hosts = hosts

    async def limit(self, text: str) -> None:
        self.file.write_text(text)
        await trio.sleep(2 * POLL_SECONDS + 0.1)

    async def dial(self, host: str):
        stream = await self.cluster.network.host("client").dial(self.member.client_url)
        self._hosts.append(host)
        return stream

    async def connect(self, protocol: str, host: str = "10.0.0.1", token: str | None = None):
        return await PROTOCOLS[protocol]().open(self, await self.dial(host), token)

    async def get(self, path: str, *headers, host: str = "10.9.9.9"):
        connection = ClientConnection(await self.dial(host), host="a")
        response = await connection.request("GET", path, headers)
        await connection.aclose()
        return response

    def client(self, name: str):
        (found,) = (client for client in self.member.parts.clients.all() if client.name == name)
        return found

    @property
    def writes(self) -> int:
        machine = self.member.parts.machine
        return machine.counts.puts + machine.v2.counts["setsSuccess"]


@asynccontextmanager
async def limited(folder: Path, text: str = "", *, size: int = 1, **config) -> AsyncIterator[World]:
    file, hosts = folder / "limits.yaml", deque[str]()
    file.write_text(text)
    with (
        simulated_system(),
        patch("trioetcd.testing.cluster.MemoryMember", MemoryMember),  # the simulator's member reads no real files
        patch("trioetcd.frontend.listener.remote_host", lambda _: hosts.popleft() if hosts else ""),
    ):
        async with (
            MemoryCluster(size, client_limits_file=file, enable_v2=True, bcrypt_cost=4, **config) as cluster,
            trio.open_nursery() as nursery,
            AsyncExitStack() as stack,
        ):
            leader = await cluster.wait_leader()
            yield World(cluster, (cluster.others(leader) or [leader])[0], file, nursery, stack, hosts)
            nursery.cancel_scope.cancel()


def _rpc_of(request: object, name: str | None = None):
    return next(rpc for rpc in RPCS if rpc.request is type(request) and name in (None, rpc.name))


def _outcome(line: bytes | str) -> str:
    """Return the error or the cancel reason in a JSON response, or an empty string."""
    reply = json.loads(line)
    error = reply.get("error")
    reason = reply.get("result", {}).get("cancel_reason", "")
    return error["message"] if isinstance(error, dict) else reply.get("message") or reason.rpartition("desc = ")[2]


class Caller:
    """One connection. `call`, and the function that `stream` returns, give the next error or an empty string."""

    timeout: str | None = None
    """The `grpc-timeout` of further calls."""

    @property
    def metadata(self) -> list[tuple[str, str]]:
        fields = {"authorization": self.token, "grpc-timeout": self.timeout}
        return [(name, value) for name, value in fields.items() if value]

    async def open(self, world: World, stream, token: str | None):
        self.world, self.raw, self.token = world, stream, token
        return self

    async def call(self, request: object) -> str:
        return await (await self.stream(request, is_last=True))()

    async def put(self, value: bytes = b"v") -> str:
        return await self.call(m.PutRequest(key=b"a", value=value))

    async def watch(self):
        """Return the outcome of creating a watcher, and a function that waits for the stream's next outcome."""
        receive = await self.stream(CREATE)
        return await receive(), receive

    async def close(self) -> None:
        await self.raw.aclose()
        await trio.sleep(0.01)


class Grpc(Caller):
    async def open(self, world, stream, token):
        self.channel, self._scope = Channel(stream), trio.CancelScope()
        world.nursery.start_soon(self._run)
        return await super().open(world, stream, token)

    async def _run(self) -> None:
        with self._scope:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self.channel.write)
                await self.channel.read()

    async def close(self) -> None:
        self._scope.cancel()
        await trio.sleep(0.01)
        await super().close()

    async def stream(self, request, *, is_last=False, rpc=None):
        rpc = _rpc_of(request, rpc)
        call = self.last = self.channel.open(rpc.grpc_path, *self.metadata)
        call.send(request, is_last=is_last)

        async def receive() -> str:
            try:
                self.response = await call.receive(rpc.response)
            except ConnectionError as error:
                return unquote(str(error).partition("b'grpc-message', b'")[2].partition("'")[0]) or "ended"
            return getattr(self.response, "cancel_reason", "").rpartition("desc = ")[2]

        return receive

    async def stream_all(self, requests):
        """Send requests on one watch stream, and return a function that waits for the next response."""
        call = self.channel.open("Watch/Watch")
        for request in requests:
            call.send(request)
        return partial(call.receive, m.WatchResponse)


class PlainHttp2(Grpc):
    async def stream(self, request, *, is_last=False, rpc=None):
        path, channel = _rpc_of(request, rpc).http_paths[0], self.channel
        send_headers = channel.h2.send_headers
        fields = [(":method", "POST"), (":scheme", "http"), (":path", path), (":authority", "a")]
        fields += self.metadata
        with patch.object(channel.h2, "send_headers", lambda number, _: send_headers(number, fields)):
            call = self.last = channel.open(path)
        channel.h2.send_data(call._number, json_codec.encode(request), end_stream=True)
        channel.flush()

        async def receive() -> str:
            while not isinstance(event := await call._received.receive(), h2.events.DataReceived):
                pass
            return _outcome(event.data)

        return receive


class Json(Caller):
    async def open(self, world, stream, token):
        self.connection = ClientConnection(stream, host="a")
        return await super().open(world, stream, token)

    @property
    def headers(self):
        return [(name.encode(), value.encode()) for name, value in self.metadata]

    async def call(self, request):
        path = _rpc_of(request).http_paths[0]
        return _outcome((await self.connection.request("POST", path, self.headers, json_codec.encode(request))).body)

    async def stream(self, request, *, rpc=None):
        exchange = await self._exchange("POST", _rpc_of(request, rpc).http_paths[0], json_codec.encode(request))
        await exchange.receive_head()

        async def receive() -> str:
            return _outcome(await exchange.receive_some())

        return receive

    async def stream_all(self, requests):
        exchange = await self._exchange("POST", "/v3/watch", b"".join(map(json_codec.encode, requests)))
        await exchange.receive_head()
        lines = deque()

        async def receive():
            if not lines:
                lines.extend((await exchange.receive_some()).splitlines())
            return json_codec.decode(m.WatchResponse, json.dumps(json.loads(lines.popleft())["result"]).encode())

        return receive

    async def _exchange(self, method, path, body):
        return await self.world.stack.enter_async_context(self.connection.stream(method, path, self.headers, body))


class WebSocket(Caller):
    async def stream(self, request, *, rpc=None):
        path, protocols = _rpc_of(request, rpc).http_paths[0], ["Bearer", self.token] if self.token else None
        websocket = await wrap_client_stream(self.world.nursery, self.raw, "a", path, subprotocols=protocols)
        with suppress(ConnectionClosed):  # the error is still there to be read
            await websocket.send_message(json_codec.encode(request))

        async def receive() -> str:
            return _outcome(await websocket.get_message())

        return receive


class V2(Json):
    """`token` is `NAME:PASSWORD`."""

    @property
    def headers(self):
        form = (b"Content-Type", b"application/x-www-form-urlencoded")
        return [form, *([(b"Authorization", b"Basic " + base64.b64encode(self.token.encode()))] if self.token else [])]

    async def request(self, method, path, body=b""):
        response = await self.connection.request(method, path, self.headers, body)
        assert (response.status == 429) == (REFUSED.encode() in response.body)
        return _outcome(response.body or "{}")

    async def put(self, value=b"v"):
        return await self.request("PUT", "/v2/keys/a", b"value=" + value)

    async def watch(self):
        exchange = await self._exchange("GET", "/v2/keys/a?wait=true&stream=true", b"")
        status, _ = await exchange.receive_head()

        async def receive() -> str:
            return _outcome(data) if (data := await exchange.receive_some()) else "ended"

        return "" if status == 200 else await receive(), receive


PROTOCOLS = {"grpc": Grpc, "json": Json, "http2": PlainHttp2, "websocket": WebSocket, "v2": V2}
