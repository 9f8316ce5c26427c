"""The Raft loop: durability ordering, and which task does the work."""

from random import Random

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError
from trioetcd.node.consensus import proposals
from trioetcd.raft.types import Message, MessageType
from trioetcd.scheduling.waiters import Parked
from trioetcd.storage.disk.filesystem import DiskFailure
from trioetcd.storage.requests import RaftRequest
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.disk import CrashMode


async def test_a_new_term_with_the_same_leader_is_detected(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster:
        leader = await cluster.wait_leader()
        follower = cluster.others(leader)[0]
        await cluster.wait_converged()
        term = follower.parts.leadership.term + 1
        cluster.network.partition(follower.name, leader.name)
        message = Message(MessageType.HEARTBEAT, to=follower.id, from_=leader.id, term=term)
        follower.parts.driver.step([message])
        await wait_all_tasks_blocked()
        leadership = follower.parts.leadership
        assert (leadership.lead, leadership.term) == (leader.id, term)


def enqueue_put(member, value=b"v"):
    waiter = Parked()
    member.parts.proposals.enqueue(RaftRequest(m.PutRequest(key=b"k", value=value)), waiter)
    return waiter


@pytest.mark.parametrize("size", [1, 3])
async def test_the_driver_writes_entries_to_the_wal_and_the_applier_applies_them(autojump_clock, size):
    tasks = {"wal": set(), "apply": set()}

    def record(kind):
        tasks[kind].add(trio.lowlevel.current_task().name.split(".")[-2])

    async with MemoryCluster(size) as cluster:
        await cluster.wait_converged()
        for member in cluster.members:
            member.before_operation = lambda operation: "/wal/" in operation and record("wal")
            for ahead in range(1, size + 1):
                member.parts.applier.when_applied(member.parts.applier.applied_index + ahead, lambda: record("apply"))
        for member in cluster.members:
            await member.client.put("k", "v")
        await cluster.wait_converged()
    assert tasks == {"wal": {"RaftDriver"}, "apply": {"Applier"}}


@pytest.mark.parametrize("size", [1, 3])
async def test_writes_that_arrive_during_an_fsync_share_the_next_fsync(autojump_clock, size):
    async with MemoryCluster(size, disk_seconds=0.05) as cluster:
        leader = await cluster.wait_leader()
        await trio.sleep(5)
        operations, waiters, started = [], [], trio.current_time()
        leader.before_operation = operations.append
        for _ in range(20):
            waiters.append(enqueue_put(leader))
            await trio.sleep(0.001)
        for waiter in waiters:
            await waiter.wait()
        assert sum(one.startswith("sync ") and "/wal/" in one for one in operations) == 2
        assert trio.current_time() - started == pytest.approx(0.1), (
            "the 20 writes must finish in the time of two fsyncs, because the members fsync in parallel"
        )


async def test_committed_entries_that_span_several_raft_ready_batches_are_applied_without_delay(autojump_clock):
    async with MemoryCluster(1) as cluster:
        (member,) = cluster.members
        with trio.fail_after(0.001):
            for waiter in [enqueue_put(member, b"%d" % number * 700_000) for number in range(5)]:
                await waiter.wait()
        (found,) = (await member.client.get("k")).kvs
        assert (found.version, found.value[:1]) == (5, b"4")


@pytest.mark.parametrize("failing", ["write", "sync"])
async def test_a_wal_write_failure_stops_the_member_and_the_put_is_never_applied(autojump_clock, failing):
    async with MemoryCluster(1) as cluster:
        (member,) = cluster.members
        member.may_fail = True
        await member.client.put("k", "old")
        await cluster.wait_converged()
        machine = member.parts.machine
        waiter = enqueue_put(member, b"new")
        if failing == "sync":
            member.filesystem.fail_sync()
        else:
            member.filesystem.capacity_bytes = 1
        await member.wait_ended()
        with pytest.raises(ApiError, match="server stopped"):
            await waiter.wait()
        assert machine.store.revision == 2
        assert member.failure.split(DiskFailure)[1] is None
        member.filesystem.capacity_bytes = None
        member.filesystem.crash(Random(0), CrashMode.DROP)
        member.engines.crash(CrashMode.DROP)
        await member.start()
        await cluster.wait_leader()
        assert (await member.client.get("k")).kvs[0].value == b"old"


async def test_a_write_waits_for_the_first_election(autojump_clock):
    async with MemoryCluster(3, start=False) as cluster:
        member = cluster.members[0]
        await member.start()
        waiter = enqueue_put(member)
        await trio.sleep(1)
        assert waiter.is_waiting
        await cluster.start_all()
        await waiter.wait()


async def test_writes_submitted_during_a_leadership_transfer_all_succeed(autojump_clock):
    async with MemoryCluster(3, disk_seconds=0.005) as cluster:
        leader = await cluster.wait_leader()
        await trio.sleep(5)
        leader.parts.driver.transfer_leadership(cluster.others(leader)[0].id)
        waiters = []
        for _ in range(20):
            waiters += map(enqueue_put, cluster.members)
            await trio.sleep(0.001)
        for waiter in waiters:
            await waiter.wait()
        assert not leader.is_leader
        assert (await leader.client.get("k")).kvs[0].version == len(waiters)


@pytest.mark.parametrize("stalled", ["candidate", "voters"])
async def test_no_election_is_won_before_the_votes_are_durable(autojump_clock, stalled):
    async with MemoryCluster(3) as cluster:
        leader = await cluster.wait_leader()
        await trio.sleep(5)
        candidate = cluster.others(leader)[0]
        members = [candidate] if stalled == "candidate" else cluster.others(candidate)
        for member in members:
            member.stall_disk()
        leader.parts.driver.transfer_leadership(candidate.id)
        await trio.sleep(0.5)
        has_won_early = candidate.is_leader
        for member in members:
            member.release_disk()
        await trio.sleep(0.1)
        assert (has_won_early, candidate.is_leader) == (False, True)


async def test_writes_are_rejected_while_too_many_committed_entries_are_unapplied(autojump_clock, monkeypatch):
    monkeypatch.setattr(proposals, "UNAPPLIED_ENTRIES_MAX", 2)
    async with MemoryCluster(3) as cluster:
        leader = await cluster.wait_leader()
        follower = cluster.others(leader)[0]
        follower.stall_disk()
        for _ in range(3):
            await enqueue_put(leader).wait()
        await trio.sleep(0.2)
        follower.release_disk()
        with pytest.raises(ApiError, match="too many requests"):
            enqueue_put(follower)
        await trio.sleep(0.2)
        await enqueue_put(follower).wait()
