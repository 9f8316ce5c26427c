"""A 404 page is an outage for a client that has reached etcd before, and a wrong URL for any other."""

from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio

from tests.client.answers import MEMBER
from tests.client.entry_points import ENTRY_POINTS
from tests.client.flavors import FLAVORS
from tests.client.transport.routing_proxy import RoutingProxy, proxy_for
from trioetcd.client import ProtocolError
from trioetcd.client.transport.failures import is_final
from trioetcd.testing.server import MemoryServer
from trioetcd.testing.virtual import VirtualEtcd


@asynccontextmanager
async def proxied(wire, *, auth=False):
    """Yield the proxy, a function that connects through it, and a direct client."""
    async with (
        VirtualEtcd(**MEMBER, auth=auth).running() as etcd,
        etcd.connect() as direct,
        trio.open_nursery() as nursery,
    ):
        proxy = RoutingProxy(nursery, etcd.client_options["open_stream"])
        with trio.fail_after(120):
            yield proxy, partial(etcd.connect, open_stream=proxy.open_stream, transport=wire), direct
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("wire", ["auto", "json", "grpc"])
async def test_work_in_the_background_outlasts_a_missing_route(autojump_clock, wire):
    async def follow():
        async with client.watch("k") as watch:
            received.add((await anext(watch)).value)

    async def work():
        async with client.queue("q").work(ttl=5) as item:
            received.add(item)

    received = set()
    async with (
        proxied(wire, auth=True) as (proxy, connect, direct),
        connect() as client,
        client.mirror("k") as mirror,
        client.register("r", "up", ttl=5),
        client.lock("l", ttl=60),
    ):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(follow)
            nursery.start_soon(work)
            await trio.sleep(1)
            proxy.set_route(has_route=False)
            await trio.sleep(15)
            assert (mirror.is_stale, await direct.get_value("r")) == (True, None)
            assert client.seconds_since_contact >= 15
            await direct.put("k", "new")
            await direct.queue("q").put("item")
            proxy.set_route(has_route=True)
            await trio.sleep(10)
        assert (mirror["k"], await direct.get_value("r"), received) == (b"new", b"up", {b"new", b"item"})


@pytest.mark.parametrize("auth", [False, True])
@pytest.mark.parametrize("wire", ["auto", "json"])
async def test_a_wrong_url_fails_every_call_immediately_and_finally(autojump_clock, wire, auth):
    async with proxied(wire, auth=auth) as (proxy, connect, _):
        proxy.set_route(has_route=False)
        for way, send in ENTRY_POINTS.items():
            if (way, wire) == ("snapshot", "auto"):
                continue  # it raises Unavailable, because it does not fall back to JSON
            async with connect() as client:
                for _ in range(2):
                    with trio.fail_after(1), pytest.raises(ProtocolError, match=r"HTTP 404.*client URL") as raised:
                        await send(client)
                    assert is_final(raised.value), way  # commands such as `make-mirror` retry any other error


async def test_a_write_is_not_repeated_after_a_404(autojump_clock):
    async with proxied("json") as (proxy, connect, _), connect() as client:
        await client.put("k")
        proxy.has_route, proxy.requests = False, []
        with pytest.raises(ProtocolError, match="HTTP 404"):
            await client.put("k")
        await trio.sleep(5)
        assert proxy.requests.count("Put") == 1


async def test_the_mirror_of_a_forked_child_waits_for_the_route(autojump_clock):
    async with proxied("auto") as (proxy, connect, direct), direct.mirror("k") as parent, connect() as child:
        proxy.set_route(has_route=False)
        async with child.follower("k").resume(parent, 2) as mirror:
            await direct.put("k", "new")
            proxy.set_route(has_route=True)
            await mirror.wait_changed()
            assert mirror["k"] == b"new"


@pytest.mark.parametrize("name", ["asyncio", "blocking"])
def test_the_other_clients_outlast_a_missing_route(name):
    flavor = FLAVORS[name]

    async def main():
        async with (
            flavor.connect(proxy.url) as client,
            client.mirror("", prefix=True) as mirror,
            client.register("r", "up", ttl=600),
        ):
            with proxy.without_route():
                revision = direct.delete("r").header.revision
            async for current in mirror.changes():
                if current > revision:
                    break
            assert mirror["r"] == b"up"

    with MemoryServer() as etcd, etcd.connect() as direct, proxy_for(etcd) as proxy:
        flavor.run(main)
