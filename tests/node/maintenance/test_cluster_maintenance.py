"""Alarms, quota, snapshots, leadership transfer, defragmentation and downgrades on in-memory clusters."""

from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from tests.node.maintenance.stored_data import read_snapshot
from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.client import EtcdError
from trioetcd.log import null_logger
from trioetcd.node.calls import ANYONE
from trioetcd.startup.restore.restore import restore
from trioetcd.storage.engine.transfer import write_pairs
from trioetcd.storage.etcd_files.bolt_reader import BoltReader
from trioetcd.storage.etcd_files.state import engine_pairs
from trioetcd.storage.machine import StateMachine
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember

SEGMENT_BYTES = 4_000_000
ACTIVATE, DEACTIVATE = int(m.AlarmAction.ACTIVATE), int(m.AlarmAction.DEACTIVATE)
NOSPACE, CORRUPT = int(m.AlarmType.NOSPACE), int(m.AlarmType.CORRUPT)


async def followers_of(cluster: MemoryCluster) -> list[MemoryMember]:
    leader = await cluster.wait_leader()
    return cluster.others(leader)


async def put_many(member: MemoryMember, count: int) -> None:
    for _ in range(count):
        await member.client.put("k", bytes(10_000))


# -- alarms and quota


async def test_an_alarm_is_seen_by_all_members(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster:
        one, other = await followers_of(cluster)
        raised = await one.client.call(m.AlarmRequest(action=ACTIVATE, memberID=5, alarm=NOSPACE))
        assert raised.alarms == [m.AlarmMember(memberID=5, alarm=NOSPACE)]
        await cluster.wait_converged()
        for member in cluster.members:
            assert (await member.client.status()).errors == ["memberID:5 alarm:NOSPACE "]
            assert member.view.active_alarms() == ["NOSPACE"]
        with pytest.raises(EtcdError, match="database space exceeded"):
            await other.client.put("k", "v")
        await other.stop()
        await other.start()
        assert (await other.client.call(m.AlarmRequest())).alarms == raised.alarms
        await other.client.call(m.AlarmRequest(action=DEACTIVATE, memberID=5, alarm=NOSPACE))
        await one.client.put("k", "v")


async def test_one_follower_over_quota_stops_all_writes(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3, start=False) as cluster:
        small = cluster.members[0]
        small.config = replace(small.config, quota_backend_bytes=400_000)
        await cluster.start_all()
        leader = await cluster.wait_leader()
        if leader is small:
            leader = cluster.members[1]
            await small.client.call(m.MoveLeaderRequest(targetID=leader.id))
        with pytest.raises(EtcdError, match="database space exceeded"):
            await put_many(leader, 100)
        await cluster.wait_converged()
        assert (await leader.client.call(m.AlarmRequest())).alarms == [m.AlarmMember(memberID=small.id, alarm=NOSPACE)]
        assert (await leader.client.get("k")).count == 1

        # Recover: compact, defragment, disarm.
        revision = small.parts.machine.store.revision
        await small.client.compact(revision, physical=True)
        await small.client.call(m.DefragmentRequest())
        assert small.parts.machine.size_bytes() < 50_000
        await small.client.call(m.AlarmRequest(action=DEACTIVATE, memberID=small.id, alarm=NOSPACE))
        await small.client.put("k", "v")


async def test_the_next_put_raises_the_nospace_alarm_again_if_no_space_was_freed(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1, quota_backend_bytes=100_000) as cluster:
        [member] = cluster.members
        with pytest.raises(EtcdError, match="database space exceeded"):
            await put_many(member, 20)
        disarm = m.AlarmRequest(action=DEACTIVATE, memberID=member.id, alarm=NOSPACE)
        assert (await cluster.client.call(disarm)).alarms
        assert (await cluster.client.call(m.AlarmRequest())).alarms == []
        await cluster.client.delete("k")
        assert (await cluster.client.call(m.AlarmRequest())).alarms == []
        with pytest.raises(EtcdError, match="database space exceeded"):
            await put_many(member, 1)
        assert (await cluster.client.call(m.AlarmRequest())).alarms


async def test_an_unknown_alarm_action_or_alarm_type_is_rejected(autojump_clock: MockClock) -> None:
    """etcd 3.5.1 crashes on both requests."""
    async with MemoryCluster(1) as cluster:
        for request in (m.AlarmRequest(action=7), m.AlarmRequest(action=ACTIVATE, alarm=7)):
            with pytest.raises(EtcdError, match="unknown alarm"):
                await cluster.client.call(request)
        assert (await cluster.client.call(m.AlarmRequest(alarm=7))).alarms == []


# -- snapshots


def make_from(snapshot: bytes, members: Iterable[MemoryMember], path: Path) -> None:
    path.write_bytes(snapshot)
    with BoltReader(path) as database:
        stream = list(write_pairs(engine_pairs(database)))
    for member in members:
        restore(
            stream,
            config=member.config,
            filesystem=member.filesystem,
            engine_folder=member.engines,
            log=null_logger(),
            wal_segment_bytes=SEGMENT_BYTES,
        )


def what_clients_know(machine: StateMachine) -> list[object]:
    return [kind.digest_items() for kind in (machine.leases, machine.alarms, machine.auth)] + [machine.store.hash_kv()]


async def fill(cluster: MemoryCluster) -> None:
    await cluster.client.call(m.LeaseGrantRequest(ID=9, TTL=3600))
    for number in range(40):
        await cluster.client.put(f"k{number % 13}", bytes(5_000), lease=9 if number % 2 else 0)
    await cluster.client.compact(20)
    await cluster.client.call(m.AlarmRequest(action=ACTIVATE, memberID=5, alarm=NOSPACE))
    await cluster.client.call(m.AlarmRequest(action=DEACTIVATE, memberID=5, alarm=NOSPACE))
    await cluster.client.call(m.AuthUserAddRequest(name="alice", options=m.UserAddOptions(no_password=True)))
    await cluster.wait_converged()


async def test_a_snapshot_taken_under_writes_restores_to_a_new_cluster(
    autojump_clock: MockClock, tmp_path: Path
) -> None:
    async with MemoryCluster(3) as cluster:
        await fill(cluster)
        member, _ = await followers_of(cluster)
        answers = member.services.maintenance.snapshot(m.SnapshotRequest(), ANYONE)
        before = member.parts.machine.store.revision
        expected = what_clients_know(member.parts.machine)
        blobs = []
        async for answer in answers:
            blobs.append(answer.blob)
            await cluster.client.put("k1", "of another time")
        assert len(blobs) > 3
        await cluster.wait_converged()
        assert member.parts.machine.store.revision == before + len(blobs)
        old_ids = {one.id for one in cluster.members}
    async with MemoryCluster(3, start=False, initial_cluster_token="another") as restored:
        make_from(b"".join(blobs[:-1]), restored.members, tmp_path / "db")
        await restored.start_all()
        await restored.wait_leader()
        await restored.wait_converged()
        one = restored.members[0].parts.machine
        assert what_clients_know(one) == expected
        assert one.store.revision == before
        assert old_ids.isdisjoint(member.id for member in one.members.members())
        await restored.client.put("k", "v")
        assert (await restored.client.get("k")).kvs[0].mod_revision == before + 1
        await restored.members[0].stop()
        await restored.members[0].start()
        await restored.wait_converged()


async def test_an_empty_member_of_a_restored_cluster_receives_the_restored_data(
    autojump_clock: MockClock, tmp_path: Path
) -> None:
    """A member that was not restored must not mistake its empty state for the restored state."""
    async with MemoryCluster(1) as cluster:
        await fill(cluster)
        stream = await read_snapshot(cluster.members[0])
        expected = what_clients_know(cluster.members[0].parts.machine)
    async with MemoryCluster(3, start=False) as restored:
        make_from(stream, restored.members[:2], tmp_path / "db")
        await restored.start_all()
        await restored.wait_leader()
        await restored.wait_converged()
        for member in restored.members:
            assert what_clients_know(member.parts.machine) == expected


# -- leadership


async def test_leadership_moves_to_the_requested_member(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster:
        leader = await cluster.wait_leader()
        one, other = await followers_of(cluster)
        for target in (0, 12345):
            with pytest.raises(EtcdError, match="bad leader transferee"):
                await leader.client.call(m.MoveLeaderRequest(targetID=target))
        for target in (12345, other.id):
            with pytest.raises(EtcdError, match="not leader"):
                await one.client.call(m.MoveLeaderRequest(targetID=target))
        assert await leader.client.call(m.MoveLeaderRequest(targetID=leader.id)) == m.MoveLeaderResponse()
        began = trio.current_time()
        assert await leader.client.call(m.MoveLeaderRequest(targetID=other.id)) == m.MoveLeaderResponse()
        assert other.is_leader
        assert trio.current_time() - began < 0.5


async def test_a_leadership_transfer_to_an_unreachable_member_times_out(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster:
        leader = await cluster.wait_leader()
        away, _ = await followers_of(cluster)
        cluster.isolate(away)
        with pytest.raises(ApiError, match="leader transfer took too long"):
            await leader.services.maintenance.move_leader(m.MoveLeaderRequest(targetID=away.id), ANYONE)
        cluster.heal()
        await cluster.wait_converged()


# -- defragmentation, hashes


async def test_writes_continue_during_defragmentation(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3, disk_seconds=0.02) as cluster:
        await fill(cluster)
        leader = await cluster.wait_leader()
        finished = trio.Event()

        async def defragment() -> None:
            assert await leader.client.call(m.DefragmentRequest()) == m.DefragmentResponse()
            finished.set()

        async with trio.open_nursery() as nursery:
            leader.thread_seconds = 1.0
            nursery.start_soon(defragment)
            await cluster.wait_for(leader.parts.engine_lock.locked, "the defragmentation to start")
            await leader.client.put("k", "v")
            assert (await leader.client.get("k")).kvs
            assert not finished.is_set(), "the write must complete while defragmentation is still running"
        assert finished.is_set()
        await cluster.wait_converged()


async def test_the_hash_rpc_returns_the_same_hash_on_all_members(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster:
        await fill(cluster)
        hashes = [(await member.client.call(m.HashRequest())).hash for member in cluster.members]
        assert len(set(hashes)) == 1
        await cluster.client.call(m.LeaseRevokeRequest(ID=9))
        await cluster.wait_converged()
        changed = {(await member.client.call(m.HashRequest())).hash for member in cluster.members}
        assert len(changed) == 1
        assert changed.isdisjoint(hashes)


# -- downgrades


async def test_a_downgrade_is_replicated_and_survives_a_restart(autojump_clock: MockClock) -> None:
    enable, cancel = int(m.DowngradeAction.ENABLE), int(m.DowngradeAction.CANCEL)
    async with MemoryCluster(3) as cluster:
        one, other = await followers_of(cluster)
        assert (await one.client.call(m.DowngradeRequest(action=cancel))).version == "3.7", (
            "a downgrade cancel request must return the cluster version even if no downgrade is in progress"
        )
        assert (await one.client.call(m.DowngradeRequest(action=enable, version="3.6"))).version == "3.7"
        for version, kind in (
            ("3.3", ErrorKind.INVALID_DOWNGRADE_TARGET_VERSION),
            ("3.6", ErrorKind.DOWNGRADE_IN_PROCESS),
        ):
            with pytest.raises(EtcdError, match=kind.message):
                await other.client.call(m.DowngradeRequest(version=version))
        await cluster.wait_converged()
        await other.stop()
        await other.start()
        assert other.parts.machine.downgrade.target == "3.6.0"
        assert (await other.client.call(m.DowngradeRequest(action=cancel))).version == "3.7"
        assert (await one.client.call(m.DowngradeRequest(version="3.6.0"))).version == "3.7"


async def test_hash_kv_covers_the_latest_revision_after_a_compaction_at_zero(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster:
        await cluster.client.call(m.CompactionRequest(revision=0, physical=True))
        revision = (await cluster.client.put("k", "v")).header.revision
        latest, named = [await cluster.client.call(m.HashKVRequest(revision=one)) for one in (0, revision)]
        assert (latest.hash, latest.hash_revision) == (named.hash, revision)
