"""A renewal that waits for the log delays no other lease."""

from collections import Counter
from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio

from tests.node.auth.auth_calls import ask
from tests.tools.proxy.rig import drain, proxied, raw_client
from trioetcd.api import messages as m
from trioetcd.client import EtcdError
from trioetcd.frontend import keep_alive_call
from trioetcd.node.leases import expiry
from trioetcd.storage.alarms import RETIRING_BIT
from trioetcd.testing.cluster import MemoryCluster

ROUTES = ["leader", "follower", "proxy"]
SHORT, LONG = 1, 2


@asynccontextmanager
async def checkpointed(route, long_leases=(LONG,)):
    """Yield a cluster whose long leases have checkpoints, and a client. `SHORT` has a TTL of 2 s."""
    async with MemoryCluster(3, lease_checkpoint_interval_seconds=1) as cluster:
        leader = await cluster.wait_leader()
        for lease in long_leases:
            await ask(leader, m.LeaseGrantRequest(ID=lease, TTL=60))
        await trio.sleep(2)
        assert all(lease.remaining_ttl_seconds for lease in leader.parts.lessor.leases())
        await ask(leader, m.LeaseGrantRequest(ID=SHORT, TTL=2))
        url = (leader if route == "leader" else cluster.others(leader)[0]).client_url
        try:
            async with (
                proxied(cluster) if route == "proxy" else raw_client(await cluster.network.host("client").dial(url))
            ) as client:
                yield cluster, client
        finally:
            release(cluster)


def stall(cluster):
    for member in cluster.members:
        member.stall_disk()


def release(cluster):
    for member in cluster.members:
        member.release_disk()


def stream_for(client, lease):
    return client.stream(m.LeaseKeepAliveRequest(ID=lease), requires_leader=True)


async def keep_short_alive(stream, rounds, beside=()):
    """Renew twice per second, and repeat the unanswered renewals, as Go's client does."""
    for _ in range(rounds):
        for lease in (*beside, SHORT):
            stream.send(m.LeaseKeepAliveRequest(ID=lease))
        assert [(one.ID, one.TTL) for one in await drain(stream, 0.5)] == [(SHORT, 2)]


@pytest.mark.parametrize("route", ROUTES)
async def test_a_short_lease_survives_a_stall_of_all_disks_beside_a_checkpointed_one(autojump_clock, route):
    async with checkpointed(route) as (cluster, client):
        stall(cluster)
        last_index = cluster.leader().parts.raw_node.last_index
        async with stream_for(client, LONG) as stream:
            await keep_short_alive(stream, 24, beside=[LONG])
            assert cluster.leader().parts.raw_node.last_index == last_index + 1, "one entry clears the checkpoint"
            release(cluster)
            assert [(one.ID, one.TTL) for one in await drain(stream)] == [(LONG, 60)] * 25


@pytest.mark.parametrize("route", ROUTES)
async def test_a_short_lease_survives_beside_one_that_waits_for_its_revocation(autojump_clock, monkeypatch, route):
    monkeypatch.setattr(expiry, "_REVOCATIONS_PER_POLL", 1)  # so that 30 leases stand for 15,000
    async with checkpointed(route, ()) as (cluster, client), stream_for(client, SHORT) as stream:
        await stream.receive()
        leader = cluster.leader()
        for lease in range(10, 40):
            await ask(leader, m.LeaseGrantRequest(ID=lease, TTL=2))
        await keep_short_alive(stream, 6)
        last = 10  # of those that expire together, the first is revoked last
        stream.send(m.LeaseKeepAliveRequest(ID=last))
        responses = []
        for _ in range(40):
            stream.send(m.LeaseKeepAliveRequest(ID=SHORT))
            responses += [(one.ID, one.TTL) for one in await drain(stream, 0.5)]
        assert responses.index((last, 0)) > 20
        assert Counter(responses) == {(SHORT, 2): 40, (last, 0): 1}


async def test_a_followers_batch_does_not_wait_for_the_disks_of_other_clients(autojump_clock):
    async def wait(lease):
        async with stream_for(client, lease) as stream:
            assert (await stream.receive()).TTL == 60

    async with checkpointed("follower", range(10, 50)) as (cluster, client), trio.open_nursery() as nursery:
        await ask(cluster.others(cluster.leader())[0], m.LeaseKeepAliveRequest(ID=SHORT))
        stall(cluster)
        dials = cluster.network.dials
        for lease in range(10, 50):
            nursery.start_soon(wait, lease)
            await trio.sleep(0.05)
            with trio.fail_after(0.001):
                assert (await client.call(m.LeaseKeepAliveRequest(ID=SHORT))).TTL == 2
        assert cluster.network.dials == dials
        release(cluster)


async def test_two_streams_renew_a_lease_through_the_proxy_beside_a_blocked_one(autojump_clock):
    async with checkpointed("proxy") as (cluster, client):
        stall(cluster)
        async with stream_for(client, LONG) as first:
            first.send(m.LeaseKeepAliveRequest(ID=SHORT))
            while not cluster.leader().parts.lessor.status().renewed:  # the second arrives while the first is in flight
                await trio.lowlevel.checkpoint()
            async with stream_for(client, SHORT) as second:
                assert [one.ID for one in await drain(second, 0.1)] == [SHORT]
                await keep_short_alive(second, 8)


@pytest.mark.parametrize("request_", [m.LeaseKeepAliveRequest, m.LeaseTimeToLiveRequest])
@pytest.mark.parametrize("lease", [SHORT, LONG])
async def test_a_call_does_not_wait_for_the_stalled_disk_of_a_former_leader(autojump_clock, request_, lease):
    async with checkpointed("leader") as (cluster, client):
        (old := cluster.leader()).stall_disk()
        await ask(cluster.others(old)[0], m.PutRequest(key=b"a"))  # the leader cannot apply this
        with trio.fail_after(1.5):
            assert (await client.call(request_(ID=lease))).TTL > 0


@pytest.mark.parametrize("route", ROUTES)
@pytest.mark.parametrize("is_unary", [False, True])
async def test_a_call_with_only_blocked_renewals_times_out(autojump_clock, route, is_unary):
    async def renew():
        if is_unary:
            return await client.call(m.LeaseKeepAliveRequest(ID=LONG))
        async with stream_for(client, LONG) as stream:
            return await stream.receive()

    async with checkpointed(route) as (cluster, client):
        stall(cluster)
        began_at = trio.current_time()
        with trio.fail_after(31), pytest.raises(EtcdError, match="timed out"):
            await renew()
        assert trio.current_time() - began_at > 6.9


async def test_a_timeout_at_the_member_does_not_end_a_proxied_stream_with_other_leases(autojump_clock):
    async with checkpointed("proxy") as (cluster, client):
        stall(cluster)
        async with stream_for(client, LONG) as stream:
            await keep_short_alive(stream, 70)
            release(cluster)
            assert [(one.ID, one.TTL) for one in await drain(stream)] == [(LONG, 60)]


async def test_repeats_beyond_the_limit_share_a_response_and_stop_no_other_lease(autojump_clock, monkeypatch):
    monkeypatch.setattr(keep_alive_call, "_REPEATS_MAX", 5)
    monkeypatch.setattr(keep_alive_call, "_REQUESTS_AHEAD_MAX", 5)
    async with checkpointed("leader", (LONG, 3)) as (cluster, client):
        stall(cluster)
        async with stream_for(client, LONG) as stream:
            await keep_short_alive(stream, 4, beside=[LONG] * 10)
            await keep_short_alive(stream, 4, beside=[3] * 10)
            release(cluster)
            assert Counter(one.ID for one in await drain(stream)) == {LONG: 1 + 5, 3: 1 + 1}


async def test_a_stream_with_too_many_blocked_leases_is_not_read(autojump_clock, monkeypatch):
    monkeypatch.setattr(keep_alive_call, "_REQUESTS_AHEAD_MAX", 2)
    async with checkpointed("leader", leases := range(10, 20)) as (cluster, client):
        stall(cluster)
        async with stream_for(client, leases[0]) as stream:
            for lease in leases[1:]:
                stream.send(m.LeaseKeepAliveRequest(ID=lease))
            assert not await drain(stream)
            lessor = cluster.leader().parts.lessor
            assert sum(map(lessor.is_clearing, lessor.leases())) <= 4
            release(cluster)
            assert sorted(one.ID for one in await drain(stream)) == [*leases]


@pytest.mark.parametrize("route", ROUTES)
async def test_a_lease_survives_a_stall_that_keeps_the_leader_from_applying_a_committed_write(autojump_clock, route):
    """The leader's disk stalls a moment before the others, and so before they could elect a successor."""
    async with checkpointed(route) as (cluster, client), stream_for(client, SHORT) as stream:
        await stream.receive()
        (leader := cluster.leader()).stall_disk()
        await ask(cluster.others(leader)[0], m.PutRequest(key=b"a"))
        stall(cluster)
        await trio.sleep(0.01)
        for _ in range(20):
            stream.send(m.LeaseKeepAliveRequest(ID=SHORT))
            with trio.fail_after(0.5):
                assert (await stream.receive()).TTL == 2
            await trio.sleep(0.5)


@pytest.mark.parametrize(
    ("write", "ttl"), [(m.LeaseRevokeRequest(ID=SHORT), 0), (m.LeaseGrantRequest(ID=3, TTL=60), 60)]
)
async def test_a_leader_that_cannot_apply_does_not_answer_from_a_stale_lease(autojump_clock, write, ttl):
    async with checkpointed("leader") as (cluster, client):
        (leader := cluster.leader()).stall_disk()
        await ask(cluster.others(leader)[0], write)
        stall(cluster)
        async with stream_for(client, write.ID) as stream:
            assert not await drain(stream, 0.8)
            release(cluster)
            assert ttl == (await stream.receive()).TTL


async def test_a_leader_that_cannot_apply_renews_nothing_once_it_is_cut_off(autojump_clock):
    """It still believes that it leads, while the others may elect a successor."""
    async with checkpointed("leader") as (cluster, client), stream_for(client, SHORT) as stream:
        await stream.receive()
        (leader := cluster.leader()).stall_disk()
        await ask(cluster.others(leader)[0], m.PutRequest(key=b"a"))
        stall(cluster)
        await keep_short_alive(stream, 2)
        cluster.isolate(leader)
        stream.send(m.LeaseKeepAliveRequest(ID=SHORT))
        assert not await drain(stream, 0.8)
        assert leader.is_leader


async def test_a_leader_that_cannot_apply_its_retirement_renews_nothing(autojump_clock):
    fence = partial(m.AlarmRequest, m.AlarmAction.ACTIVATE, alarm=m.AlarmType.CORRUPT)
    async with checkpointed("leader") as (cluster, client):
        follower = cluster.others(leader := cluster.leader())[0]
        await ask(follower, fence(1))
        await trio.sleep(0.1)
        leader.stall_disk()
        await ask(follower, fence(1 | RETIRING_BIT))
        stall(cluster)
        async with stream_for(client, SHORT) as stream:
            assert not await drain(stream, 0.8)
