"""Watchers that do not read share one copy of each large event, on every protocol and through the proxy."""

import tracemalloc
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack

import pytest
import trio

from tests.frontend.stalled_watchers import V3_WATCHERS, WATCHERS
from tests.tools.proxy.rig import PROXY_URL, proxied
from trioetcd.net.http11 import ClientConnection
from trioetcd.testing.cluster import MemoryCluster

VALUES = [letter * 1_400_000 for letter in (b"a", b"b")]
WATCHER_BYTES_MAX = 600_000
"""What a watcher may add, however large the events are. Much of it is the simulated network's."""


async def put_v2(cluster: MemoryCluster, value: bytes) -> None:
    stream = await cluster.network.dial("client", cluster.members[0].client_url)
    form = [(b"Content-Type", b"application/x-www-form-urlencoded")]
    response = await ClientConnection(stream, host="a").request("PUT", "/v2/keys/k", form, b"value=" + value)
    assert response.status in (200, 201)


async def growth_bytes(action: Callable[[], Awaitable[None]]) -> int:
    tracemalloc.start()
    try:
        await action()
        await trio.sleep(1)
        return tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()


async def memory_of_watchers(count: int, protocol: str, *, is_proxied: bool, is_replay: bool) -> int:
    async with MemoryCluster(1, enable_v2=True) as cluster, AsyncExitStack() as stack:
        cluster.network.buffer_bytes = 16_384
        if is_proxied:
            await stack.enter_async_context(proxied(cluster))
        url, readers = PROXY_URL if is_proxied else cluster.members[0].client_url, []

        async def watch() -> None:
            for _ in range(count):
                readers.append(await WATCHERS[protocol](await cluster.network.dial("client", url), 2 * is_replay))
                await trio.sleep(0.1)  # so that each has a replay of its own

        async def write() -> None:
            for value in VALUES:
                await (put_v2(cluster, value) if protocol == "v2" else cluster.client.put("k", value))

        first, second = (write, watch) if is_replay else (watch, write)
        await first()
        grown = await growth_bytes(second)
        assert await readers[-1](len(VALUES)) == VALUES
        return grown


@pytest.mark.parametrize(
    ("protocol", "is_proxied", "is_replay"),
    [
        *((protocol, False, False) for protocol in WATCHERS),
        *((protocol, False, True) for protocol in V3_WATCHERS),
        *((protocol, True, is_replay) for protocol in ("json", "grpc, full socket") for is_replay in (False, True)),
    ],
)
async def test_a_stalled_watcher_holds_no_copy_of_a_large_event(
    autojump_clock: object, protocol: str, is_proxied: bool, is_replay: bool
) -> None:
    few, many = [
        await memory_of_watchers(count, protocol, is_proxied=is_proxied, is_replay=is_replay) for count in (2, 10)
    ]
    assert (many - few) / 8 < WATCHER_BYTES_MAX
