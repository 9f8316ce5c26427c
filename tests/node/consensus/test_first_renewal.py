"""A new leader renews leases promptly although the databases are slow, and the logs stay bounded meanwhile."""

from contextlib import suppress

import pytest
import trio

from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError
from trioetcd.frontend.keep_alive_call import renew_once
from trioetcd.node.calls import ANYONE
from trioetcd.node.consensus import applier, backpressure, write_behind
from trioetcd.node.leases import unapplied
from trioetcd.raft.types import Message, MessageType
from trioetcd.storage.requests import RaftRequest
from trioetcd.testing.cluster import MemoryCluster

TTL = 60
VALUE = b"v" * 40_000
BUDGET, WINDOW = 1 << 20, 1 << 19
STALL_SECONDS = 30


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    monkeypatch.setattr(write_behind, "BUFFER_BYTES_MAX", 1000)
    monkeypatch.setattr(backpressure, "PROPOSED_BYTES_MAX", WINDOW // 4)
    monkeypatch.setattr("trioetcd.assembly.consensus._INFLIGHT_BYTES_MAX", WINDOW)
    monkeypatch.setattr("trioetcd.assembly.consensus._MESSAGE_BYTES_MAX", len(VALUE))


def make_cluster():
    return MemoryCluster(3, memory_budget_bytes=BUDGET, heartbeat_interval_ms=200)


async def grant(member):
    return (await member.services.lease.lease_grant(m.LeaseGrantRequest(TTL=TTL), ANYONE)).ID


async def renew(member, lease_id):
    return (await renew_once(member.services.lease.lease_keep_alive, m.LeaseKeepAliveRequest(ID=lease_id), ANYONE)).TTL


async def put(member, count):
    for _ in range(count):
        with trio.move_on_after(0.05), suppress(ApiError):  # it waits or is refused while the logs are full
            await member.services.kv.put(m.PutRequest(key=b"k", value=VALUE), ANYONE)


def log_bytes(member):
    return member.parts.driver.status().log_bytes


def withholds(member):
    return bool(member.parts.driver._backlog.withheld)


async def slow_down(cluster, members, seconds):
    await trio.sleep(0.5)  # earlier entries are applied and flushed
    for member in members:
        member.thread_seconds = seconds
    for member in cluster.members:
        member.parts.driver.transfer_leadership = lambda _: None  # only the test moves the leadership


async def move_leader(cluster, new):
    """Unlike a real transfer, this needs no acknowledgement from the successor."""
    old = cluster.leader()
    new.parts.driver.step([Message(MessageType.TIMEOUT_NOW, to=new.id, from_=old.id, term=old.parts.leadership.term)])
    await cluster.wait_for(lambda: new.is_leader, "the transfer", timeout_seconds=1)


def speed_up(cluster):
    for member in cluster.members:
        member.thread_seconds = 0


async def test_followers_with_full_logs_let_a_new_leader_commit(autojump_clock):
    async with make_cluster() as cluster:
        old = await cluster.wait_leader()
        lease_id, survivors = await grant(old), cluster.others(old)
        await slow_down(cluster, survivors, STALL_SECONDS)
        await put(old, 20)
        assert all(map(withholds, survivors))
        cluster.isolate(old)
        await cluster.wait_for(lambda: any(member.is_leader for member in survivors), "a new leader")
        for member in survivors:
            with trio.fail_after(1):
                assert await renew(member, lease_id) == TTL
        speed_up(cluster)


async def test_elections_do_not_pour_the_leaders_log_into_a_follower_that_is_far_behind(autojump_clock):
    """Such a follower learns of a commit in the new term only once it has all earlier entries."""
    async with make_cluster() as cluster:
        leader = await cluster.wait_leader()
        other, slow = cluster.others(leader)
        for member in (leader, other):
            member.parts.snapshotter.resize_log(100 * BUDGET)  # so that they send entries instead of a snapshot
        await slow_down(cluster, [slow], STALL_SECONDS)
        await put(leader, 80)
        full_bytes = log_bytes(slow)
        for new in (other, leader, other):
            await move_leader(cluster, new)
            await trio.sleep(0.5)
            assert log_bytes(slow) <= full_bytes + 2 * (WINDOW + 2 * len(VALUE)) < log_bytes(leader)
        speed_up(cluster)


async def test_stalled_members_that_pass_the_leadership_around_keep_renewing_and_stop_growing(autojump_clock):
    async with make_cluster() as cluster:
        leader = await cluster.wait_leader()
        lease_id, sizes = await grant(leader), []
        await slow_down(cluster, cluster.members, 1000)
        for _ in range(9):
            await put(leader, 4)
            await trio.sleep(leader.config.request_timeout_seconds)  # until then, those writes block others
            leader = cluster.members[(cluster.members.index(leader) + 1) % 3]
            await move_leader(cluster, leader)
            with trio.fail_after(1):
                assert await renew(leader, lease_id) == TTL
            sizes.append(max(map(log_bytes, cluster.members)))
        assert leader.config.raft_log_bytes < sizes[-3] == sizes[-1]
        speed_up(cluster)


@pytest.mark.parametrize("is_revoked", [False, True])
async def test_a_new_leader_does_not_wait_for_a_backlog_that_shrinks_steadily(autojump_clock, monkeypatch, is_revoked):
    monkeypatch.setattr(applier, "SLICE_ENTRIES_MAX", 1)
    monkeypatch.setattr(unapplied, "_REQUESTS_PER_SLICE", 2)
    async with MemoryCluster(3) as cluster:
        old = await cluster.wait_leader()
        lease_id, new = await grant(old), cluster.others(old)[0]
        await slow_down(cluster, [new], 0.1)
        for _ in range(60):
            await old.services.kv.put(m.PutRequest(key=b"k", value=bytes(1000)), ANYONE)
        if is_revoked:
            await old.parts.proposals.submit(RaftRequest(m.LeaseRevokeRequest(ID=lease_id)))
        await trio.sleep(0.01)
        await move_leader(cluster, new)
        assert await renew(new, lease_id) == (0 if is_revoked else TTL)
        unapplied_count = new.parts.driver.status().commit - new.parts.applier.applied_index
        assert lease_id not in new.parts.machine.leases if is_revoked else unapplied_count > 40
        speed_up(cluster)


@pytest.mark.parametrize("is_new_leader", [False, True])
@pytest.mark.parametrize("is_granted", [False, True])
async def test_a_missing_lease_waits_only_for_its_own_grant(autojump_clock, monkeypatch, is_new_leader, is_granted):
    """Steady writes keep a backlog from ever ending."""
    monkeypatch.setattr(applier, "SLICE_ENTRIES_MAX", 1)
    async with MemoryCluster(3) as cluster:
        leader = await cluster.wait_leader()
        writer = cluster.others(leader)[0]
        slow = cluster.others(leader)[1] if is_new_leader else leader
        await slow_down(cluster, [slow], 0.1)
        for _ in range(30):
            await writer.services.kv.put(m.PutRequest(key=b"k", value=bytes(1000)), ANYONE)
        if is_granted:
            await writer.services.lease.lease_grant(m.LeaseGrantRequest(ID=7, TTL=TTL), ANYONE)
        await trio.sleep(0.01)
        if is_new_leader:
            await move_leader(cluster, slow)
        assert await renew(slow, 7) == (TTL if is_granted else 0)
        assert is_granted or slow.parts.driver.status().commit - slow.parts.applier.applied_index > 10
        speed_up(cluster)
