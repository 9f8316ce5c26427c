"""A member keeps serving while its disk is slow or stalled."""

import pytest
import trio

from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError
from trioetcd.frontend.keep_alive_call import renew_once
from trioetcd.node.calls import ANYONE
from trioetcd.testing.cluster import MemoryCluster


async def put(member, value=b"v"):
    return await member.services.kv.put(m.PutRequest(key=b"k", value=value), ANYONE)


async def get(member, **options):
    return await member.services.kv.range(m.RangeRequest(key=b"k", **options), ANYONE)


async def renew(member, lease):
    response = await renew_once(member.services.lease.lease_keep_alive, m.LeaseKeepAliveRequest(ID=lease.ID), ANYONE)
    assert response.TTL == lease.TTL, "the keep-alive did not return the granted TTL, so the lease probably expired"


async def grant(member, ttl):
    return await member.services.lease.lease_grant(m.LeaseGrantRequest(TTL=ttl), ANYONE)


@pytest.mark.parametrize("slow", ["all", "leader", "follower"])
@pytest.mark.parametrize("fsync_seconds", [0.001, 0.003, 0.01, 0.1])
async def test_steady_writes_do_not_starve_other_requests(autojump_clock, fsync_seconds, slow):
    latency_max = 8 * fsync_seconds + 0.02

    async def bounded(call, *arguments):
        started = trio.current_time()
        with trio.move_on_after(latency_max) as scope:
            await call(*arguments)
        assert not scope.cancelled_caught, (
            f"{call.__name__} on {arguments[0].name}, started at {started} s, exceeded the latency limit"
        )

    async with MemoryCluster(3, snapshot_count=10) as cluster:
        leader = await cluster.wait_leader()
        follower = cluster.others(leader)[0]
        for member in {"all": cluster.members, "leader": [leader], "follower": [follower]}[slow]:
            member.disk_seconds = fsync_seconds
        leases = {member: await grant(member, 2) for member in (leader, follower)}
        end = trio.current_time() + 3  # longer than the TTL

        async def repeat(interval_seconds, *call):
            while trio.current_time() < end:
                requests.start_soon(bounded, *call)  # open loop: a write arrives during every fsync
                await trio.sleep(interval_seconds)

        async with trio.open_nursery() as requests:
            requests.start_soon(repeat, 0.9 * fsync_seconds, put, leader)
            requests.start_soon(repeat, 0.1, put, follower)
            for member, lease in leases.items():
                requests.start_soon(repeat, 0.1, get, member)
                requests.start_soon(repeat, 0.5, renew, member, lease)
            await trio.sleep(2.9)
            for member in cluster.members:
                assert member.filesystem.list_directory(member.config.snapshot_directory)
                assert member.parts.driver.status().snapshot_index > 10
        assert leader.is_leader


async def test_a_follower_with_a_stalled_disk_renews_leases_while_its_puts_and_gets_time_out(autojump_clock):
    async def times_out(call):
        with trio.fail_after(follower.config.request_timeout_seconds + 0.2), pytest.raises(ApiError):
            await call(follower)

    async with MemoryCluster(3) as cluster:
        leader = await cluster.wait_leader()
        follower = cluster.others(leader)[0]
        await follower.client.put("k", "before")
        lease = await grant(follower, 5)
        follower.stall_disk()
        try:
            async with trio.open_nursery() as requests:
                for _ in range(20):
                    with trio.fail_after(0.1):
                        await put(leader)
                        await renew(follower, lease)
                        await follower.client.call(m.StatusRequest())
                        assert (await get(follower, serializable=True)).kvs[0].value == b"before"
                    requests.start_soon(times_out, put)
                    requests.start_soon(times_out, get)
                    await trio.sleep(1)
        finally:
            follower.release_disk()
        await cluster.wait_converged()


async def test_a_leader_with_a_stalled_disk_transfers_leadership(autojump_clock):
    async with MemoryCluster(3) as cluster:
        old = await cluster.wait_leader()
        follower = cluster.others(old)[0]
        lease = await grant(old, 5)
        old.stall_disk()
        try:
            with trio.fail_after(1.2):
                await put(follower)  # the two followers are a quorum
                await put(follower)  # held by the stalled leader, then forwarded to its successor
            new = cluster.leader()
            assert new is not old
            for _ in range(10):
                await renew(old, lease)
                await trio.sleep(1)
            assert cluster.leader() is new
        finally:
            old.release_disk()
        await cluster.wait_converged()


@pytest.mark.parametrize("size", [1, 3])
async def test_a_stall_of_every_disk_causes_no_election(autojump_clock, size):
    async with MemoryCluster(size) as cluster:
        leader = await cluster.wait_leader()
        term = (await put(leader, b"before")).header.raft_term
        await cluster.wait_converged()
        for member in cluster.members:
            member.stall_disk()
        try:
            with pytest.raises(ApiError, match="timed out"):
                await put(leader)
            assert (await get(leader)).kvs[0].value == b"before"
        finally:
            for member in cluster.members:
                member.release_disk()
        assert (await put(leader)).header.raft_term == term


@pytest.mark.parametrize("removed", ["leader", "follower"])
async def test_an_acknowledged_membership_change_survives_a_power_loss(autojump_clock, removed):
    async with MemoryCluster(2) as cluster:
        leader = await cluster.wait_leader()
        (follower,) = cluster.others(leader)
        leaving, survivor = (leader, follower) if removed == "leader" else (follower, leader)
        await trio.sleep(10)
        await survivor.client.call(m.MemberRemoveRequest(ID=leaving.id))
        await survivor.kill()
        if leaving.is_running:
            await leaving.kill()
        await survivor.start()
        assert await cluster.wait_leader() is survivor
        await put(survivor)


@pytest.mark.parametrize(("size", "fsync_seconds"), [(1, 2.5), (3, 1.1)])
async def test_a_candidate_does_not_time_out_during_its_own_fsync(autojump_clock, size, fsync_seconds):
    async with MemoryCluster(size, disk_seconds=fsync_seconds, start=False) as cluster:
        await cluster.start_all()
        assert await cluster.wait_leader(timeout_seconds=60)
