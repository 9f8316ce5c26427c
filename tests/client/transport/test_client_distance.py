"""What distance and narrow links cost a client, on a virtual clock."""

import math
from contextlib import asynccontextmanager
from functools import partial
from statistics import mean

import pytest
import trio
from trio.testing import lockstep_stream_pair

from tests.harness.transfer import waits_beside
from tests.net.http2.rig import split
from tests.node.distance import distant_cluster
from trioetcd.api import messages as m
from trioetcd.client import connect
from trioetcd.client.transport.grpc_transport import GrpcConnection
from trioetcd.client.transport.methods import METHODS
from trioetcd.net.http2 import frames
from trioetcd.testing.cluster import MemoryCluster

MB = 1_000_000
NARROW = 5 * MB / 8


@asynccontextmanager
async def distant_client(rtt_seconds, bytes_per_second=math.inf, *, buffer_bytes=100 * MB):
    """Yield a cluster and a connected client. By default, only HTTP/2's windows limit the data in transit."""

    async def deliver(arrive):
        await trio.sleep(rtt_seconds / 2)
        arrive()

    def transit(source, target, arrive):
        if "far" in (source, target):
            nursery.start_soon(deliver, arrive)
        else:
            arrive()

    cluster = MemoryCluster(1)
    cluster.network.transit, cluster.network.buffer_bytes = transit, buffer_bytes
    async with trio.open_nursery() as nursery, cluster:
        (member,) = cluster.members
        cluster.network.limit_bandwidth("far", member.name, bytes_per_second)
        dial = partial(cluster.network.dial, "far", member.client_url)
        async with connect(member.client_url, open_stream=lambda _: dial(), transport="grpc") as client:
            await client.get("small")
            yield cluster, client


async def upload(client, megabytes, value_bytes=100_000):
    async with trio.open_nursery() as nursery:
        for number in range(megabytes * MB // value_bytes):
            nursery.start_soon(client.put, f"large/{number}", bytes(value_bytes))


async def download(client, megabytes):
    assert sum(len(kv.value) for kv in (await client.get("large/", prefix=True)).kvs) == megabytes * MB


async def seconds_of(awaitable):
    began = trio.current_time()
    await awaitable
    return trio.current_time() - began


async def test_a_download_of_48_mb_takes_few_round_trips(autojump_clock):
    async with distant_client(0.1) as (cluster, client):
        await upload(cluster.client, 48, MB)
        assert await seconds_of(download(client, 48)) / 0.1 < 9
        began = trio.current_time()
        async with client.snapshot() as snapshot:
            assert sum([len(chunk) async for chunk in snapshot]) > 48 * MB
        assert (trio.current_time() - began) / 0.1 < 9


@pytest.mark.parametrize(("value_bytes", "round_trips_max"), [(100_000, 8), (MB, 15)])
async def test_an_upload_of_30_mb_takes_few_round_trips(autojump_clock, value_bytes, round_trips_max):
    async with distant_client(0.1) as (_, client):
        assert await seconds_of(upload(client, 30, value_bytes)) / 0.1 < round_trips_max


@pytest.mark.parametrize(("transfer", "mean_seconds", "worst_seconds"), [(download, 1.18, 1.72), (upload, 1.6, 2.5)])
async def test_small_calls_on_a_narrow_link_wait_no_longer_than_with_fixed_windows(
    autojump_clock, transfer, mean_seconds, worst_seconds
):
    """A call waits for one window of 1 MiB, and during an upload also for the next credit."""
    async with distant_client(0.04, NARROW) as (cluster, client):
        await upload(cluster.client, 6, MB)
        waits = await waits_beside(partial(transfer, client, 6), client)
    assert mean(waits["get"]) < 1.1 * mean_seconds
    assert max(waits["get"]) < 1.1 * worst_seconds
    assert max(waits["watch"]) < 1.1 * 1.7


@pytest.mark.parametrize(("value_bytes", "seconds_max"), [(MB, 0.6), (10_000, 2)])
async def test_a_renewal_overtakes_the_queued_puts_of_its_client(autojump_clock, value_bytes, seconds_max):
    async with distant_client(0.04, NARROW, buffer_bytes=65_536) as (_, client), trio.open_nursery() as nursery:
        lease = (await client.lease_grant(60)).ID
        nursery.start_soon(upload, client, 6, value_bytes)
        for _ in range(3):
            await trio.sleep(0.5)
            assert await seconds_of(client.lease_keep_alive(lease)) < seconds_max


async def test_a_queued_request_is_never_idle_for_long(autojump_clock):
    """nginx resets a stream whose body is idle for a minute."""
    near, far = lockstep_stream_pair()
    connection = GrpcConnection(near, scheme="http", authority="proxy")
    window = frames.settings({frames.Setting.INITIAL_WINDOW_SIZE: MB}) + frames.window_update(0, 100 * MB)
    put = partial(connection.call, METHODS[m.PutRequest], m.PutRequest(key=b"k", value=bytes(900_000)), None)
    received = b""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(far.send_all, window)
        await nursery.start(connection.run)
        nursery.start_soon(put)
        nursery.start_soon(put)
        while trio.current_time() < 20:
            received += await far.receive_some(30_000)
            await trio.sleep(1)
        nursery.cancel_scope.cancel()
    sent = split(received.removeprefix(frames.PREFACE))
    assert len([payload for kind, _, stream_id, payload in sent if (kind, stream_id) == (frames.DATA, 3)]) >= 2


async def test_the_window_for_uploads_falls_back_when_the_link_slows_down(autojump_clock):
    async with distant_client(0.04) as (cluster, client):
        assert await seconds_of(upload(client, 10)) / 0.04 < 6
        cluster.network.limit_bandwidth("far", cluster.members[0].name, NARROW)
        await upload(client, 8)  # uses up the credit that the fast link earned
        with trio.move_on_after(0.1):
            await upload(client, 6)
        assert await seconds_of(client.get("small")) < 1.1 * (1 << 20) / NARROW


@pytest.mark.parametrize(("voters", "round_trips"), [(3, 1), (5, 2)])
async def test_a_follower_reads_in_one_round_trip_if_it_forms_a_majority_with_the_leader(
    autojump_clock, voters, round_trips
):
    async with distant_cluster(voters, 0.1) as cluster:
        client = cluster.others(await cluster.wait_leader())[0].client
        await client.get("small")
        await trio.sleep(1)
        assert await seconds_of(client.get("small")) / 0.1 == pytest.approx(round_trips, abs=0.1)
