"""A member's memory stays bounded while its writes cannot be committed or applied, and heavy load is not refused."""

from collections import Counter

import pytest
import trio

from tests.node.space.real_disks import Lines
from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError
from trioetcd.node.calls import ANYONE
from trioetcd.node.consensus import backpressure as backlog
from trioetcd.node.consensus import write_behind
from trioetcd.raft.sizes import payload_size
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember

VALUE = b"v" * 50_000
LIMIT = 1 << 20
TOO_MANY = "etcdserver: too many requests"


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    monkeypatch.setattr(backlog, "PROPOSED_BYTES_MAX", LIMIT)
    monkeypatch.setattr(backlog, "WAITING_BYTES_MAX", 16 * LIMIT)
    monkeypatch.setattr(backlog, "FORWARDED_BYTES_MAX", 8 * LIMIT)


async def put(member: MemoryMember, outcomes: Counter[str], seconds: float = 60) -> None:
    outcome = "abandoned"
    with trio.move_on_after(seconds):
        try:
            await member.services.kv.put(m.PutRequest(key=b"k", value=VALUE), ANYONE)
            outcome = "ok"
        except ApiError as error:
            outcome = error.message
    outcomes[outcome] += 1


def held_bytes(member: MemoryMember) -> int:
    """Return the size of the writes in a member's log and queues."""
    parts = member.parts
    logged = parts.driver.status().log_bytes + payload_size(parts.raw_node._core.log.unstable.entries)
    forwarded = sum(payload_size(message.entries) for message in parts.driver._backlog.forwarded)
    proposed = sum(len(batch.data) for batch in parts.proposals._in_flight if not member.is_leader)
    return logged + forwarded + proposed + parts.proposals.status().waiting * len(VALUE)


@pytest.mark.parametrize("through", ["leader", "follower"])
async def test_a_client_that_retries_while_nothing_commits_is_refused(autojump_clock, through):
    """One follower is down, and the other's fsync stalls (etcd issue 7964)."""
    log, outcomes, peak = Lines(), Counter(), 0
    async with MemoryCluster(3, log=log.logger) as cluster:
        leader = await cluster.wait_leader()
        down, stalled = cluster.others(leader)
        await down.stop()
        stalled.stall_disk()
        target = leader if through == "leader" else stalled
        for _ in range(800):
            await put(target, outcomes, 0.02)
            await trio.sleep(0.01)
            peak = max(peak, held_bytes(leader), held_bytes(stalled))
        assert leader.is_leader
        assert peak < 4 * LIMIT
        assert outcomes[TOO_MANY] > 200
        assert log.having("refusing writes")
        stalled.release_disk()
        await trio.sleep(1)
        await put(target, outcomes)
        assert outcomes["ok"] == 1
        await cluster.wait_converged()


async def test_the_writes_of_clients_that_keep_waiting_are_limited_by_size(autojump_clock):
    outcomes = Counter()
    async with MemoryCluster(1) as cluster, trio.open_nursery() as nursery:
        (member,) = cluster.members
        member.stall_disk()
        for _ in range(600):
            nursery.start_soon(put, member, outcomes)
            await trio.sleep(0.002)
        assert held_bytes(member) < 19 * LIMIT
        member.release_disk()
    assert outcomes.keys() == {"ok", TOO_MANY}


async def test_a_leader_drops_the_excess_of_followers_that_forward_without_a_limit(autojump_clock):
    """Releases before 0.7.0 do that."""
    async with MemoryCluster(2) as cluster, trio.open_nursery() as nursery:
        leader = await cluster.wait_leader()
        (follower,) = cluster.others(leader)
        follower.parts.proposals.in_flight_bytes_max = 1 << 30
        follower.stall_disk()
        for _ in range(400):
            nursery.start_soon(put, follower, Counter(), 0.1)
            await trio.sleep(0.005)
            assert held_bytes(leader) < 11 * LIMIT


@pytest.mark.parametrize("fault", [None, "slow fsync", "failover"])
async def test_heavy_load_on_all_members_is_served_without_a_refusal(autojump_clock, fault):
    outcomes = {name: Counter() for name in ("m0", "m1", "m2")}

    async def keep_putting(member: MemoryMember) -> None:
        for _ in range(3):
            await put(member, outcomes[member.name])

    async with MemoryCluster(3, disk_seconds=0.05) as cluster, trio.open_nursery() as nursery:
        leader = await cluster.wait_leader()
        targets = cluster.others(leader) if fault == "failover" else cluster.members
        for member in [*targets] * 60:
            nursery.start_soon(keep_putting, member)
        await trio.sleep(0.2)
        if fault == "failover":
            cluster.isolate(leader)
        elif fault:
            for member in cluster.members:
                member.stall_disk()
            await trio.sleep(2)
            for member in cluster.members:
                member.release_disk()
    assert [outcomes[member.name] for member in targets] == [{"ok": 180}] * len(targets)


async def test_a_short_election_timeout_does_not_turn_a_slow_fsync_into_refusals(autojump_clock):
    outcomes = Counter()
    async with MemoryCluster(1, heartbeat_interval_ms=20, election_timeout_ms=200) as cluster:
        (member,) = cluster.members
        member.stall_disk()
        async with trio.open_nursery() as nursery:
            for _ in range(40):
                nursery.start_soon(put, member, outcomes)
                await trio.sleep(0.05)
            member.release_disk()
    assert outcomes == {"ok": 40}


async def test_a_follower_whose_database_stalls_stops_accepting_entries(autojump_clock, monkeypatch):
    monkeypatch.setattr(write_behind, "BUFFER_BYTES_MAX", 1000)
    monkeypatch.setattr("trioetcd.assembly.consensus._INFLIGHT_BYTES_MAX", LIMIT)
    outcomes = Counter()
    async with MemoryCluster(3, memory_budget_bytes=LIMIT) as cluster:
        leader = await cluster.wait_leader()
        slow = cluster.others(leader)[0]
        slow.thread_seconds = 20  # its WAL is not affected
        for _ in range(150):
            await put(leader, outcomes)
        assert outcomes == {"ok": 150}
        assert held_bytes(slow) < 2 * LIMIT
        slow.thread_seconds = 0
        await cluster.wait_converged()
