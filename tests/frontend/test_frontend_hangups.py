"""A delayed write is not proposed once its client has hung up, because it could overwrite that client's next write."""

from contextlib import AsyncExitStack, ExitStack

import pytest
import trio
from wsproto.connection import Connection, ConnectionType
from wsproto.events import CloseConnection, TextMessage

from tests.simulation.system import simulated_system
from tests.tools.proxy.rig import PROXY_URL, proxied, raw_client
from trioetcd.api import messages as m
from trioetcd.node.calls import ANYONE
from trioetcd.testing.cluster import MemoryCluster

PUT = b'{"key":"aw==","value":"MQ=="}'


def http(path, body, *fields, method=b"POST"):
    lines = b"".join(field + b"\r\n" for field in fields)
    return b"%b %b HTTP/1.1\r\nHost: a\r\n%bContent-Length: %d\r\n\r\n%b" % (method, path, lines, len(body), body)


def sending(request, *, parts=1):
    async def write(stream, go):
        await stream.send_all(http(b"/v3/kv/put", b'{"key":"eA=="}'))  # caches the headers
        await stream.receive_some()
        await go.wait()
        for part in (request[:-3], request[-3:]) if parts == 2 else (request,):
            await stream.send_all(part)
            await trio.sleep(0.001)
        await trio.sleep_forever()

    return write


async def grpc(stream, go):
    async with raw_client(stream) as client:
        await go.wait()
        await client.call(m.PutRequest(key=b"k", value=b"1"))
        await trio.sleep_forever()


async def websocket(stream, go):
    upgrade = (b"Connection: Upgrade", b"Upgrade: websocket", b"Sec-WebSocket-Version: 13", b"Sec-WebSocket-Key: YQ==")
    await stream.send_all(http(b"/v3/kv/put", b"", *upgrade, method=b"GET"))
    assert b" 101 " in await stream.receive_some()
    await go.wait()
    protocol = Connection(ConnectionType.CLIENT)
    await stream.send_all(protocol.send(TextMessage(PUT.decode())) + protocol.send(CloseConnection(1000)))
    await trio.sleep_forever()


WRITERS = {
    "json": sending(http(b"/v3/kv/put", PUT)),
    "json in two parts": sending(http(b"/v3/kv/put", PUT), parts=2),
    "json with a timeout": sending(http(b"/v3/kv/put", PUT, b"Grpc-Timeout: 5S")),
    "revoke": sending(http(b"/v3/lease/revoke", b'{"ID":"7"}')),
    "member add": sending(http(b"/v3/cluster/member/add", b'{"peerURLs":["http://x:1"],"isLearner":true}')),
    "v2": sending(http(b"/v2/keys/k?value=1", b"", method=b"PUT")),
    "grpc": grpc,
    "websocket": websocket,
}


def state_of(member):
    machine = member.parts.machine
    return machine.store.revision, machine.v2.index, machine.members.changed_at, member.parts.lessor.lease_ids()


async def is_applied(writer, *, hangs_up, is_proxied=False):
    """Write through a follower whose leader is frozen, kill the leader, and return whether the write took effect."""
    async with MemoryCluster(3, enable_v2=True) as cluster, AsyncExitStack() as stack:
        leader = await cluster.wait_leader()
        await trio.sleep(6)
        await leader.services.lease.lease_grant(m.LeaseGrantRequest(TTL=600, ID=7), ANYONE)
        follower, other = cluster.others(leader)
        url = follower.client_url
        if is_proxied:
            cluster.members = [follower, other, leader]  # the proxy prefers the first
            await stack.enter_async_context(proxied(cluster))
            url = PROXY_URL
        async with trio.open_nursery() as nursery:
            stream, go = await cluster.network.host("client").dial(url), trio.Event()
            nursery.start_soon(WRITERS[writer], stream, go)
            await trio.sleep(1)
            before = state_of(follower)
            cluster.network.pause(leader.config.name)
            go.set()
            await trio.sleep(0.06)
            if hangs_up:
                nursery.cancel_scope.cancel()
            with trio.CancelScope(shield=True):
                if hangs_up:
                    await stream.aclose()
                await leader.kill()
                cluster.network.resume(leader.config.name)
                await trio.sleep(4)
            nursery.cancel_scope.cancel()
        assert follower.parts.leadership.has_leader
        return state_of(follower) != before


@pytest.fixture(params=["epoll", "streams"])
def system(request):
    with ExitStack() as stack:
        if request.param == "epoll":
            stack.enter_context(simulated_system())
        yield


@pytest.mark.parametrize("writer", WRITERS)
async def test_a_lost_write_is_not_repeated_after_its_client_hangs_up(autojump_clock, system, writer):
    assert not await is_applied(writer, hangs_up=True)


@pytest.mark.parametrize("writer", [name for name in WRITERS if name != "websocket"])
async def test_a_lost_write_is_repeated_while_its_client_waits(autojump_clock, writer):
    assert await is_applied(writer, hangs_up=False)


@pytest.mark.parametrize("hangs_up", [False, True])
@pytest.mark.parametrize("writer", ["json", "grpc"])
async def test_the_proxy_cancels_a_write_whose_client_hangs_up(autojump_clock, writer, hangs_up):
    assert await is_applied(writer, hangs_up=hangs_up, is_proxied=True) is not hangs_up


async def test_a_client_that_half_closes_after_its_request_gets_the_response(autojump_clock, system):
    async with MemoryCluster(3) as cluster:
        follower = cluster.others(await cluster.wait_leader())[0]
        stream = await cluster.network.host("client").dial(follower.client_url)
        await stream.send_all(http(b"/v3/kv/put", PUT))
        await stream.send_eof()
        assert (await stream.receive_some()).startswith(b"HTTP/1.1 200 OK")


async def test_a_watch_client_that_half_closes_after_its_request_gets_the_first_response(autojump_clock, system):
    async with MemoryCluster(1) as cluster:
        for _ in range(20):  # the order of the stream's two tasks is random
            stream = await cluster.network.host("client").dial(cluster.members[0].client_url)
            await stream.send_all(http(b"/v3/watch", b'{"create_request": {"key": "YQ=="}}'))
            await stream.send_eof()
            assert b'"created":true' in b"".join([part async for part in stream])


LARGE_READS = {
    "range": http(b"/v3/kv/range", b'{"key":"AA==","range_end":"AA=="}'),
    "v2": http(b"/v2/keys/?recursive=true", b"", method=b"GET"),
}


@pytest.mark.parametrize("following", [b"", http(b"/v2/keys/k?wait=true", b"", method=b"GET")], ids=["last", "wait"])
@pytest.mark.parametrize("read", LARGE_READS)
async def test_a_slow_client_that_half_closes_gets_all_of_a_sliced_response(autojump_clock, system, read, following):
    """The half-close still ends a pipelined request that would wait forever."""
    async with MemoryCluster(1, enable_v2=True) as cluster:
        member = await cluster.wait_leader()
        stream = await cluster.network.host("client").dial(member.client_url)
        for index in range(20):
            if read == "range":
                await member.services.kv.put(m.PutRequest(key=b"%d" % index, value=bytes(100_000)), ANYONE)
            else:
                form = b"Content-Type: application/x-www-form-urlencoded"
                path = b"/v2/keys/%d?noValueOnSuccess=true" % index
                await stream.send_all(http(path, b"value=" + b"v" * 100_000, form, method=b"PUT"))
                assert (await stream.receive_some()).startswith(b"HTTP/1.1 201 ")
        await stream.send_all(LARGE_READS[read] + following)
        await stream.send_eof()
        await trio.sleep(5)
        with trio.fail_after(5):
            received = b"".join([part async for part in stream])
        response, last_chunk, _ = received.partition(b"\r\n0\r\n\r\n")
        assert last_chunk
        assert response.count(b'"value"') == 20
