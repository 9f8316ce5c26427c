"""However a call or a stream ends, no reference cycle keeps its request or its connection at the server alive.

Full collections are rare in a member, in a proxy and in any program with a large heap (`trioetcd/util/gc_tuning.py`).
"""

from contextlib import AsyncExitStack, suppress
from random import Random

import pytest
import trio

from tests.client.flavors import for_each_client
from tests.harness.cycles import assert_no_cycles, collector_off, is_connection
from tests.node.auth.auth_calls import set_up
from tests.node.limits.limited import PROTOCOLS, limited
from tests.tools.proxy.rig import PROXY_URL, proxied
from trioetcd.api import messages as m
from trioetcd.client import EtcdError, LeaseLost
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import open_client
from trioetcd.testing.server import MemoryServer


def is_request_or_connection(one):
    kind = type(one)
    return is_connection(one) or (kind.__name__.endswith("Request") and hasattr(m, kind.__name__))


async def read_all(block):
    async with block as items:
        async for _ in items:
            pass


CALLS = [
    lambda client: client.put("key", "value"),
    lambda client: client.put("key", lease=99),
    lambda client: client.put("large", bytes(20_000)),
    lambda client: client.put("beyond the transport's limit", bytes(600_000)),
    lambda client: client.get("key"),
    lambda client: client.get("key", revision=10**6),
    lambda client: client.lease_keep_alive(1),
    lambda client: client.lease_time_to_live(1),
    lambda client: client.call(m.LockRequest(name=b"held", lease=1)),
    lambda client: client.call(m.AuthenticateRequest(name="alice", password="wrong")),
    lambda client: read_all(client.watch("key")),
    lambda client: read_all(client.watch("key", start_revision=1)),
    lambda client: read_all(client.watch("z", range_end="a")),
    lambda client: read_all(client.history("key")),
    lambda client: read_all(client.snapshot()),
]


async def nothing(_):
    pass


async def lose_leader(cluster):
    cluster.isolate(cluster.members[0])
    await trio.sleep(4)


async def break_connections(cluster):
    for host in ("client", "proxy"):
        cluster.network.drop_connections(host, "m0")


async def freeze(cluster):
    cluster.network.pause("m0")


async def kill(cluster):
    await cluster.members[0].kill()


async def fill(cluster):
    await cluster.client.call(m.AlarmRequest(m.AlarmAction.ACTIVATE, cluster.members[0].id, m.AlarmType.NOSPACE))


async def enable_auth(cluster):
    await set_up(cluster.members[0])


ENDINGS = {
    "no leader": (lose_leader, {}),
    "cancelled": (nothing, {}),
    "broken": (break_connections, {}),
    "frozen": (freeze, {}),
    "deadline": (freeze, {"timeout": 1}),
    "unreachable": (kill, {}),
    "no space": (fill, {}),
    "anonymous": (enable_auth, {}),
    "denied": (enable_auth, {"credentials": ("alice", "apw")}),
    "wrong password": (enable_auth, {"credentials": ("alice", "wrong")}),
}


async def attempt(call, client):
    with trio.move_on_after(16), suppress(EtcdError, LeaseLost):
        await call(client)


@pytest.mark.parametrize("route", ["grpc", "json", "proxy"])
@pytest.mark.parametrize("ending", ENDINGS)
async def test_calls_and_streams_leave_no_cycles(autojump_clock, route, ending):
    """Each call starts before the fault, and again after it."""
    fault, options = ENDINGS[ending]
    cluster = MemoryCluster(
        2 if fault is lose_leader else 1, disk_seconds=0.02, max_request_bytes=10_000, bcrypt_cost=4
    )
    async with cluster, AsyncExitStack() as stack:
        await cluster.client.call(m.LeaseGrantRequest(TTL=600, ID=1))
        await cluster.client.compact((await cluster.client.put("held/0")).header.revision)
        url = cluster.members[0].client_url
        if route == "proxy":
            await stack.enter_async_context(proxied(cluster))
            url, route = PROXY_URL, "grpc"
        with collector_off():
            async with open_client(
                cluster.network, [url], Random(0), transport=route, retry_seconds=1, **options
            ) as client:
                async with trio.open_nursery() as nursery:
                    for step in (fault, nothing):
                        for call in CALLS:
                            nursery.start_soon(attempt, call, client)
                        await trio.sleep(0.01)
                        await step(cluster)
                cluster.network.resume("m0")
            await trio.sleep(10)
            assert_no_cycles(is_request_or_connection)


@pytest.mark.parametrize("protocol", PROTOCOLS)
async def test_streams_that_the_member_ends_leave_no_cycles(autojump_clock, tmp_path, protocol):
    async with limited(tmp_path) as world:
        with collector_off():
            callers = [await world.connect(protocol) for _ in range(4)]
            for caller, timeout in zip(callers, ["1S", "invalid", None], strict=False):
                caller.timeout = timeout
                await caller.watch()
            await trio.sleep(2)
            await world.limit("addresses: {10.0.0.1: {blocked: true}}")
            await callers[-1].watch()
            for caller in callers:
                await caller.close()
            await trio.sleep(10)
            assert_no_cycles(is_connection)


class Key(str):
    __slots__ = ()


@for_each_client
async def test_no_client_keeps_the_arguments_of_a_failed_call(flavor):
    async def read_one(client, **options):
        async with client.watch(Key("k"), **options) as watch:
            await anext(watch)

    with MemoryServer() as server:
        async with flavor.connect(server.endpoints) as client:
            await client.compact((await client.put("held/0")).header.revision)
            with collector_off():
                for call, error in [
                    (lambda client: client.put(Key("k"), lease=99), EtcdError),
                    (lambda client: client.call(m.LockRequest(name=b"held")), TimeoutError),
                    (lambda client: read_one(client, range_end="a"), EtcdError),
                    (lambda client: read_one(client, start_revision=1), EtcdError),
                    (read_one, TimeoutError),
                ]:
                    with pytest.raises(error):
                        await flavor.within(0.1 if error is TimeoutError else 30, client, call)
                await client.get("k")
                assert_no_cycles(lambda one: isinstance(one, Key) or is_request_or_connection(one))
