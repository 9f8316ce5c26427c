"""How a member and a proxy divide events into responses, and what the headers of those cover."""

from contextlib import AsyncExitStack, asynccontextmanager
from random import Random

import pytest
import trio

from tests.tools.proxy.rig import create, drain, proxied, raw_client
from trioetcd.api import messages as m
from trioetcd.client import connect
from trioetcd.testing.cluster import MemoryCluster

ROUTES = ["member", "proxy"]


@asynccontextmanager
async def connected(route):
    async with MemoryCluster(1) as cluster:
        stream = await cluster.network.host("client").dial(cluster.members[0].client_url)
        async with stream, proxied(cluster) if route == "proxy" else raw_client(stream) as client:
            yield cluster, client


def revisions(response):
    return [event.kv.mod_revision for event in response.events]


def puts(keys, value=b""):
    return m.TxnRequest(success=[m.RequestOp(request_put=m.PutRequest(key=key, value=value)) for key in keys])


async def send_together(client, requests):
    async with trio.open_nursery() as nursery:
        for request in requests:
            nursery.start_soon(client.call, request)


async def write_sparsely(client, count):
    """Change `a`, each time followed by more changes than one replay scans. Return the revisions."""
    written = []
    for _ in range(count):
        written.append((await client.call(m.PutRequest(key=b"a"))).header.revision)
        await send_together(client, [puts(b"%d" % number for number in range(120))] * 10)
    return written


@pytest.mark.parametrize("route", ROUTES)
async def test_a_client_that_resumes_after_each_header_misses_nothing(autojump_clock, route):
    async with connected(route) as (_, client):
        written, seen, start = await write_sparsely(client, 3), [], 1
        while start <= written[-1]:
            async with client.stream(create(start_revision=start)) as stream:
                assert (await stream.receive()).header.revision == written[-1] + 10
                response = await stream.receive()
            seen += revisions(response)
            start = response.header.revision + 1
        assert seen == written


@pytest.mark.parametrize("value_bytes", [1, 9_000, 70_000])
@pytest.mark.parametrize("route", ROUTES)
async def test_a_stream_gets_one_response_per_watcher_and_revision_in_order(autojump_clock, route, value_bytes):
    random = Random(value_bytes)
    writes = [random.sample([b"a", b"b", b"c"], random.randint(1, 3)) for _ in range(12)]
    async with connected(route) as (_, client), client.stream(create(b"a", range_end=b"d")) as stream:
        stream.send(create(b"a", prev_kv=True))
        stream.send(create(b"b", fragment=True))
        assert len(await drain(stream)) == 3
        await send_together(client, [puts(keys, bytes(value_bytes)) for keys in writes])
        responses = await drain(stream)
    headers = [one.header.revision for one in responses]
    assert headers == sorted(headers)
    assert [set(revisions(one)) for one in responses] == [{revision} for revision in headers]
    for watch_id, watched in enumerate([b"abc", b"a", b"b"]):
        received = [[event.kv.key for event in one.events] for one in responses if one.watch_id == watch_id]
        assert sorted(received) == sorted(filter(None, ([key for key in keys if key in watched] for keys in writes)))


@pytest.mark.parametrize("count", [8, 100])
async def test_simultaneous_expiries_reach_each_stream_separately(autojump_clock, count):
    async with connected("member") as (_, client), AsyncExitStack() as stack:
        leases = range(1, count + 1)
        await send_together(client, [m.LeaseGrantRequest(TTL=5, ID=lease) for lease in leases])
        await send_together(client, [m.PutRequest(key=b"a%d" % lease, lease=lease) for lease in leases])
        streams = [await stack.enter_async_context(client.stream(create(range_end=b"b"))) for _ in range(count)]
        await trio.sleep(7)
        for stream in streams:
            _, *responses = await drain(stream, 0.001)
            expected = [(count + 1 + lease,) * 2 for lease in leases]
            assert [(one.header.revision, *revisions(one)) for one in responses] == expected


@pytest.mark.parametrize("transport", ["grpc", "json"])
async def test_a_client_takes_the_responses_that_arrive_together_in_one_step(autojump_clock, transport):
    """The asyncio and blocking clients cross threads for each step."""
    async with connected("member") as (cluster, writer):
        url, host = cluster.members[0].client_url, cluster.network.host("watcher")
        async with (
            connect(url, transport=transport, open_stream=lambda _: host.dial(url)) as client,
            client.watch("a") as watch,
            trio.open_nursery() as nursery,
        ):
            nursery.start_soon(send_together, writer, [puts([b"a"])] * 30)
            steps = []
            while sum(steps) < 30:
                await watch.wait_ready()
                steps.append(len(watch.response_nowait().events))
        assert len(steps) <= 3
