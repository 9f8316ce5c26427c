"""A complete gRPC proxy on the in-memory network, and a gRPC client that sends exactly what a test tells it to."""

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from random import Random
from typing import Any

import trio

from trioetcd.api import messages as m
from trioetcd.client.client import open_channel
from trioetcd.client.transport.grpc_transport import GrpcConnection
from trioetcd.client.transport.methods import METHODS
from trioetcd.frontend.grpc import Keepalive
from trioetcd.log import null_logger
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.tools.proxy.grpc_proxy import ProxySettings, run_proxy
from trioetcd.tools.proxy.registry import ProxyAddress, Registry
from trioetcd.tools.proxy.upstream import Upstream

PROXY_URL = "http://proxy:23790"
PROGRESS = m.WatchRequest(progress_request=m.WatchProgressRequest())


def create(key: bytes = b"a", **options: Any) -> m.WatchRequest:
    return m.WatchRequest(create_request=m.WatchCreateRequest(key=key, **options))


def cancel(watch_id: int) -> m.WatchRequest:
    return m.WatchRequest(cancel_request=m.WatchCancelRequest(watch_id=watch_id))


def watchers(cluster: MemoryCluster) -> int:
    """Count the watches on the members."""
    return sum(member.parts.machine.watch_hub.status().watchers for member in cluster.members)


async def drain(stream: Any, seconds: float = 1.0) -> list[Any]:
    """Return the responses that arrive within a span of virtual time."""
    responses = []
    with trio.move_on_after(seconds):
        while True:
            responses.append(await stream.receive())
    return responses


def values(responses: list[m.WatchResponse]) -> list[bytes]:
    return [event.kv.value for response in responses for event in response.events]


class SlowLink:
    """Delays everything that is sent on a stream. With `receive_bytes`, only that much arrives per delay."""

    def __init__(self, stream: trio.abc.Stream, seconds: float, receive_bytes: int | None = None) -> None:
        self._stream, self._seconds, self._receive_bytes = stream, seconds, receive_bytes
        self.aclose = stream.aclose

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        if self._receive_bytes:
            await trio.sleep(self._seconds)
        return await self._stream.receive_some(self._receive_bytes or max_bytes)

    async def send_all(self, data: bytes) -> None:
        await trio.sleep(self._seconds)
        await self._stream.send_all(data)


@asynccontextmanager
async def upstream_of(
    cluster: MemoryCluster, *, namespace: bytes = b"", rtt: float = 0, receive_bytes: int | None = None
) -> AsyncIterator[Upstream]:
    async def dial(endpoint: Any) -> Any:
        stream = await cluster.network.host("proxy").dial(endpoint.url)
        return SlowLink(stream, rtt, receive_bytes) if rtt else stream

    urls = [member.client_url for member in cluster.members]
    async with open_channel(urls, open_stream=dial, random=Random(1), retry_seconds=5, transport="grpc") as channel:
        yield Upstream(channel, open_http=dial, namespace=namespace, random=Random(1))


class RawClient:
    """One gRPC connection, without retries, logins or resumed watches."""

    def __init__(self, connection: GrpcConnection) -> None:
        self._connection = connection

    async def call(self, request: object, token: str | None = None, *, requires_leader: bool = False) -> Any:
        method = METHODS[type(request)]._replace(requires_leader=requires_leader)
        return await self._connection.call(method, request, token)

    def stream(
        self, first: object, token: str | None = None, *, requires_leader: bool = False, **method: Any
    ) -> AbstractAsyncContextManager[Any]:
        chosen = METHODS[type(first)]._replace(requires_leader=requires_leader, shares_stream=False, **method)
        return self._connection.stream(chosen, first, token)


@asynccontextmanager
async def raw_client(stream: trio.abc.Stream) -> AsyncIterator[RawClient]:
    connection = GrpcConnection(stream, scheme="http", authority="localhost")
    async with trio.open_nursery() as nursery:
        await nursery.start(connection.run)
        yield RawClient(connection)
        nursery.cancel_scope.cancel()


@asynccontextmanager
async def proxied(
    cluster: MemoryCluster, *, max_request_bytes: int = 1_572_864, **options: Any
) -> AsyncIterator[RawClient]:
    """Run a proxy at `PROXY_URL` and connect to it."""
    async with upstream_of(cluster, **options) as upstream, trio.open_nursery() as nursery:
        log = null_logger()
        keepalive = Keepalive.make(min_seconds=5, interval_seconds=7200, timeout_seconds=20)
        await nursery.start(
            partial(
                run_proxy,
                upstream,
                listeners=[cluster.network.host("proxy").listen(PROXY_URL)],
                settings=ProxySettings(max_request_bytes, keepalive),
                registry=Registry(
                    upstream=upstream, own=ProxyAddress("proxy", PROXY_URL), prefix="", lease_seconds=0, log=log
                ),
                log=log,
                stop=trio.Event(),
            )
        )
        async with raw_client(await cluster.network.host("client").dial(PROXY_URL)) as client:
            yield client
        nursery.cancel_scope.cancel()
