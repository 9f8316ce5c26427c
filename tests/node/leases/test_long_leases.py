"""Leases above two minutes keep their deadline, and no lease expires early."""

import cProfile

import pytest
import structlog
import trio
from structlog.testing import LogCapture
from trio.testing import MockClock

from trioetcd.api import messages as m
from trioetcd.api.standby import Action, StandbyRequest
from trioetcd.frontend.keep_alive_call import renew_once
from trioetcd.node.calls import ANYONE
from trioetcd.node.leases import checkpoints
from trioetcd.scheduling.waiters import Parked
from trioetcd.storage.internal_ops import StandbyReset
from trioetcd.storage.requests import RaftRequest
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember
from trioetcd.testing.quiet import Skipper

DAY = 86_400


async def grant(member: MemoryMember, ttl: int, lease_id: int = 7) -> None:
    await member.services.lease.lease_grant(m.LeaseGrantRequest(ID=lease_id, TTL=ttl), ANYONE)


async def keep_alive(member: MemoryMember) -> int:
    return (await renew_once(member.services.lease.lease_keep_alive, m.LeaseKeepAliveRequest(ID=7), ANYONE)).TTL


async def remaining(cluster: MemoryCluster) -> int:
    leader = await cluster.wait_leader()
    return (await leader.services.lease.lease_time_to_live(m.LeaseTimeToLiveRequest(ID=7), ANYONE)).TTL


@pytest.mark.parametrize("ttl", [pytest.param(400, id="checkpoint"), pytest.param(5, id="expiry")])
@pytest.mark.parametrize("route", ["leader", "follower", "queue"])
async def test_a_lease_is_unaffected_by_an_earlier_one_with_its_id(autojump_clock: MockClock, route: str, ttl) -> None:
    async with MemoryCluster(1 if route == "queue" else 3, lease_checkpoint_interval_seconds=5) as cluster:
        leader = await cluster.wait_leader()
        await grant(leader, ttl)
        await trio.sleep(4.5)
        stalled = cluster.others(leader) or [leader]
        for member in stalled:
            member.stall_disk()
        proposals = (stalled[0] if route == "follower" else leader).parts.proposals
        if route == "queue":  # later requests wait for this one's fsync before they enter the log
            proposals.enqueue(RaftRequest(m.PutRequest(b"a")), Parked())
            await trio.sleep(0.1)
        for op in (m.LeaseRevokeRequest(ID=7), m.LeaseGrantRequest(ID=7, TTL=DAY)):
            proposals.enqueue(RaftRequest(op), Parked())
        await trio.sleep(2)
        for member in stalled:
            member.release_disk()
        await trio.sleep(0.05)
        assert await keep_alive(leader) == DAY
        await leader.kill()
        await leader.start()
        assert await remaining(cluster) > DAY - 10


async def test_stops_and_transfers_keep_the_deadline(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster:
        await grant(leader := await cluster.wait_leader(), DAY)
        await trio.sleep(10)
        await leader.services.maintenance.move_leader(m.MoveLeaderRequest(cluster.others(leader)[0].id), ANYONE)
        assert DAY - 11 <= await remaining(cluster) <= DAY - 8
        await trio.sleep(10)
        await (await cluster.wait_leader()).stop()
        assert DAY - 21 <= await remaining(cluster) <= DAY - 16


async def test_a_stop_that_runs_out_of_time_has_served_the_stalest_leases(autojump_clock, monkeypatch) -> None:
    monkeypatch.setattr(checkpoints, "_PER_ENTRY", 1)
    monkeypatch.setattr(checkpoints, "_SCANNED_PER_SLICE", 3)
    async with MemoryCluster(1) as cluster:
        member = await cluster.wait_leader()
        for lease_id in range(1, 9):
            await grant(member, 3600 if lease_id in (1, 2, 8) else DAY, lease_id)
            await trio.sleep(2)
        await Skipper(cluster).sleep(70)  # the leases of an hour have a recent checkpoint
        leases = member.parts.machine.leases.all
        before = {lease.id: lease.remaining_ttl_seconds for lease in leases.values()}
        member.disk_seconds, began_at = 0.6, trio.current_time()
        await member.parts.checkpoints.record_all()
        assert trio.current_time() - began_at == pytest.approx(2)
        assert [one.id for one in leases.values() if one.remaining_ttl_seconds != before[one.id]] == [3, 4, 5]


async def test_a_stop_with_more_leases_than_it_can_scan_checkpoints_some(autojump_clock, monkeypatch) -> None:
    monkeypatch.setattr(checkpoints, "_SCANNED_PER_SLICE", 1)
    async with MemoryCluster(1) as cluster:
        member = await cluster.wait_leader()
        for lease_id in range(1, 31):
            await grant(member, DAY, lease_id)
        await trio.sleep(5)

        def slowly(leases, needing_checkpoint=member.parts.lessor.needing_checkpoint):
            autojump_clock.jump(0.1)
            return needing_checkpoint(leases)

        monkeypatch.setattr(member.parts.lessor, "needing_checkpoint", slowly)
        await member.parts.checkpoints.record_all()
        assert any(lease.remaining_ttl_seconds for lease in member.parts.machine.leases.all.values())


async def test_a_new_leader_starts_long_leases_as_quickly_as_short_ones(autojump_clock: MockClock) -> None:
    """It starts all leases in one step, during which it sends no heartbeats."""
    calls = []
    for ttl in (60, DAY):
        async with MemoryCluster(1) as cluster:
            parts = (await cluster.wait_leader()).parts
            for lease_id in range(1, 1001):
                parts.machine.leases.grant(lease_id, ttl)
            with cProfile.Profile() as profile:
                parts.lessor._promote(parts.leadership.term)
            calls.append(sum(one.callcount for one in profile.getstats()))
    assert calls[1] < 1.1 * calls[0]


@pytest.mark.parametrize(("ttl", "expected"), [(120, 120), (130, 120), (600, 540), (DAY, DAY)])
async def test_a_crash_keeps_the_last_checkpoint_and_two_minutes(autojump_clock: MockClock, ttl, expected) -> None:
    async with MemoryCluster(1) as cluster:
        await grant(member := await cluster.wait_leader(), ttl)
        await Skipper(cluster).sleep(110)
        await member.kill()
        await trio.sleep(DAY)
        await member.start()
        assert expected - 1 <= await remaining(cluster) <= expected + 1


async def test_a_key_of_a_week_expires_although_its_member_is_killed_daily(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster:
        await grant(member := await cluster.wait_leader(), 7 * DAY)
        await member.services.kv.put(m.PutRequest(b"key", lease=7), ANYONE)
        for _ in range(7):
            await Skipper(cluster).sleep(DAY)
            await member.kill()
            await member.start()
        assert (await cluster.client.get("key")).count == 1
        await Skipper(cluster).sleep(DAY - 600)
        assert (await cluster.client.get("key")).count == 0


@pytest.mark.parametrize("ending", ["kill", "stop"])
async def test_a_session_of_15_minutes_survives_an_outage_of_a_day(autojump_clock: MockClock, ending: str) -> None:
    async with MemoryCluster(3) as cluster:
        await grant(leader := await cluster.wait_leader(), 900)
        await Skipper(cluster).sleep(300)
        assert await keep_alive(leader) == 900
        last_index = leader.parts.raw_node.last_index
        await Skipper(cluster).sleep(301)
        assert await keep_alive(leader) == 900
        await Skipper(cluster).sleep(299)
        assert leader.parts.raw_node.last_index == last_index, "a session that is kept alive writes nothing"
        for member in (leader, *cluster.others(leader)):
            await getattr(member, ending)()
        await trio.sleep(DAY)
        await cluster.start_all()
        assert await remaining(cluster) >= 899
        assert await keep_alive(leader) == 900


async def test_a_lease_of_two_minutes_writes_nothing_and_is_renewed_without_a_disk(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster:
        await grant(member := await cluster.wait_leader(), 120)
        await Skipper(cluster).sleep(5)
        last_index = member.parts.raw_node.last_index
        await Skipper(cluster).sleep(110)
        await member.parts.checkpoints.record_all()
        member.stall_disk()
        assert await keep_alive(member) == 120
        assert member.parts.raw_node.last_index == last_index


async def test_turning_checkpoints_off_ignores_the_stored_ones(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1, lease_checkpoint_interval_seconds=None) as cluster:
        await grant(member := await cluster.wait_leader(), DAY)
        member.parts.machine.leases.checkpoint([m.LeaseCheckpoint(ID=7, remaining_TTL=500)])
        await member.stop()
        await member.start()
        assert await remaining(cluster) >= DAY - 1


async def test_a_lease_does_not_expire_while_its_renewal_waits_for_the_disk(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1, lease_checkpoint_interval_seconds=1.0) as cluster:
        await grant(member := await cluster.wait_leader(), 10)
        await trio.sleep(8)
        member.stall_disk()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(keep_alive, member)
            await trio.sleep(4)
            member.release_disk()
        assert await remaining(cluster) >= 9


async def test_no_checkpoint_follows_a_demotion(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1, lease_checkpoint_interval_seconds=10) as cluster:
        await grant(member := await cluster.wait_leader(), DAY)
        await trio.sleep(9)
        member.stall_disk()
        demotion = StandbyReset(request=StandbyRequest(action=Action.DEMOTE, revision=1))
        member.parts.proposals.enqueue(RaftRequest(demotion), Parked())
        await trio.sleep(2)
        member.release_disk()
        await trio.sleep(1)
        assert member.parts.machine.standby.active
        assert not member.parts.machine.leases.all[7].remaining_ttl_seconds


async def test_the_log_counts_the_keys_of_leases_that_really_expired(autojump_clock: MockClock) -> None:
    output = LogCapture()
    async with MemoryCluster(1, log=structlog.wrap_logger(None, processors=[output])) as cluster:
        await grant(member := await cluster.wait_leader(), 2)
        for key in "ab":
            await cluster.client.put(key, "v", lease=7)
        for action in (m.AlarmAction.ACTIVATE, m.AlarmAction.DEACTIVATE):  # the alarm refuses the first attempts
            await cluster.client.call(m.AlarmRequest(action, member.id, m.AlarmType.CORRUPT))
            await trio.sleep(4)
        assert member.parts.lessor.status().expired == 1
    assert [one["leases"] for one in output.entries if one["event"] == "leases expired"] == [[f"{7:016x}: 2 keys"]]


@pytest.mark.parametrize(("key_bytes", "entries"), [(10, 1), (500_000, 3)])
async def test_one_entry_expires_only_a_slice_of_keys(autojump_clock: MockClock, key_bytes, entries) -> None:
    """A member builds the tombstones of an entry's small deletions together, and again if it replays the entry."""
    async with MemoryCluster(1) as cluster:
        member = await cluster.wait_leader()
        for lease_id in range(1, 25):
            await grant(member, 5, lease_id)
            await cluster.client.put(b"%0*d" % (key_bytes, lease_id), "", lease=lease_id)
        for lease_id in range(1, 25):
            await renew_once(member.services.lease.lease_keep_alive, m.LeaseKeepAliveRequest(ID=lease_id), ANYONE)
        before = member.parts.machine.applied.index
        await trio.sleep(7)
        assert member.parts.machine.store.index.live_count == 0
        assert member.parts.machine.applied.index - before == entries
