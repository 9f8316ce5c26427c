"""A lagging member receives a snapshot, and no crash during the transfer leaves it with a partial state."""

from collections.abc import Callable
from dataclasses import replace
from functools import partialmethod
from random import Random

import pytest
import trio
from trio.testing import MockClock

from tests.harness.watch_recorder import WatchRecorder, what_was_told_wrong
from tests.node.faults import Faults
from tests.node.lagging import SETTINGS, always_send_snapshots, fall_behind, follower_of, one_far_behind, put_many
from trioetcd.api import messages as m
from trioetcd.node.consensus.snapshotting import IncomingSnapshot
from trioetcd.raft.types import Message, MessageType, Snapshot, SnapshotMetadata
from trioetcd.scheduling.slicing.runner import run_slices
from trioetcd.storage.engine.memory import MemoryEngine
from trioetcd.storage.engine.transfer import write_engine
from trioetcd.storage.machine import StateMachine
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.disk import CrashMode
from trioetcd.testing.member import MemoryMember


def installs(member: MemoryMember, seen: list[str]) -> None:
    """Record the disk operations that store and install a received snapshot."""
    member.before_operation = lambda what: seen.append(what) if "db" in what else None


async def test_a_member_that_lags_too_far_catches_up_from_a_snapshot(autojump_clock: MockClock) -> None:
    async with one_far_behind() as (cluster, behind):
        seen: list[str] = []
        installs(behind, seen)
        cluster.heal()
        await cluster.wait_converged()
        assert any("db.snap" in what for what in seen)
        await put_many(cluster, 30)
        await cluster.wait_converged()
        await behind.stop()
        await behind.start()
        await cluster.wait_converged()


async def test_an_install_does_not_wait_behind_large_reads(autojump_clock: MockClock, monkeypatch) -> None:
    scan, turns = StateMachine.scan, []

    def large_read():
        while "done" not in turns:
            turns.append("read")
            yield

    def scan_among_readers(machine, engine):
        for _ in range(60):
            readers.start_soon(run_slices, large_read())
        for _ in range(20):
            turns.append("install")
            yield
        turns.append("done")
        return (yield from scan(machine, engine))

    async with one_far_behind() as (cluster, _), trio.open_nursery() as readers:
        monkeypatch.setattr(StateMachine, "scan", scan_among_readers)
        cluster.heal()
        await cluster.wait_converged()
    assert turns.count("install") == 20
    assert 10 <= turns.count("read") <= 30


async def test_overwritten_log_entries_do_not_reappear_after_a_snapshot_and_a_restart(
    autojump_clock: MockClock,
) -> None:
    async with MemoryCluster(3) as cluster:
        leader = await cluster.wait_leader()
        await Faults(cluster, Random(0)).end_behind_snapshot(leader)
        await cluster.wait_converged()


async def test_a_member_past_its_snapshot_count_takes_a_snapshot_at_startup_even_without_a_quorum(
    autojump_clock: MockClock,
) -> None:
    async with MemoryCluster(3) as cluster:
        await put_many(cluster, 20)
        await cluster.wait_converged()
        await trio.sleep(5)
        for member in cluster.members:
            await member.stop()
        member.config = replace(member.config, **SETTINGS)
        await member.start()
        await cluster.wait_for(lambda: member.parts.driver.status().snapshot_index, "the member to take a snapshot")


async def test_fsync_never_runs_on_the_event_loop_even_with_a_fast_disk(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    in_thread: list[bool] = []
    in_loop: list[str] = []

    async def run_blocking(member: MemoryMember, wait_for_disk, work: Callable[[], None]) -> None:
        def run() -> None:
            in_thread.append(True)
            try:
                work()
            finally:
                in_thread.clear()

        await wait_for_disk(member, run)

    def note(operation: str) -> None:
        if "sync" in operation and not in_thread:
            in_loop.append(operation)

    for name in ("_run_blocking", "_run_in_wal_thread"):
        monkeypatch.setattr(MemoryMember, name, partialmethod(run_blocking, getattr(MemoryMember, name)))
    async with MemoryCluster(3, wal_segment_bytes=4096, **SETTINGS) as cluster:
        before = [member.parts.wal_writer._wal.status().segments for member in cluster.members]
        for member in cluster.members:
            member.before_operation = note
        await put_many(cluster, 40)
        after = [member.parts.wal_writer._wal.status().segments for member in cluster.members]
        assert all(one[-1] < other[-1] for one, other in zip(before, after, strict=True))
        assert all(member.parts.wal_writer._wal.marker.index > 30 for member in cluster.members)
        assert in_loop == []


async def test_a_member_acknowledges_entries_while_a_received_snapshot_awaits_installation(
    autojump_clock: MockClock, nursery: trio.Nursery
) -> None:
    async with one_far_behind() as (cluster, behind):
        leader = await cluster.wait_leader()
        behind.thread_seconds = 4.0
        nursery.start_soon(behind.client.call, m.DefragmentRequest())  # nothing is installed while that runs
        applied, last = behind.parts.applier.applied_index, leader.parts.applier.applied_index
        cluster.heal()
        await cluster.wait_for(
            lambda: behind.parts.driver.status().commit >= last, "the lagging member to receive the snapshot"
        )
        (other,) = set(cluster.others(leader)) - {behind}
        cluster.isolate(other)
        with trio.fail_after(1):
            await leader.client.put("acknowledged", "by the one behind")
        assert behind.parts.applier.applied_index == applied
        cluster.heal()
        await cluster.wait_converged()
        assert leader.is_leader


async def test_the_log_in_memory_stays_within_the_memory_budget(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3, memory_budget_bytes=1_200_000) as cluster:
        leader = await cluster.wait_leader()
        behind = await follower_of(cluster)
        for number in range(150):
            if number == 10:
                cluster.isolate(behind)
            await leader.client.put(f"{number}", "x" * 30_000)
            for member in cluster.members:
                assert member.parts.driver.status().log_bytes < 900_000 + 5 * 30_000
        cluster.heal()
        await cluster.wait_converged()
        assert behind.parts.machine.store.index.live_count == 150


async def test_a_member_without_a_quorum_takes_a_snapshot_when_uncommitted_entries_fill_the_log(
    autojump_clock: MockClock,
) -> None:
    async with MemoryCluster(3, memory_budget_bytes=1_200_000) as cluster, trio.open_nursery() as nursery:
        leader = await cluster.wait_leader()
        await leader.client.put("applied", bytes(500_000))
        await cluster.wait_converged()
        assert leader.parts.driver.status().snapshot_index == 0
        cluster.isolate(leader)
        nursery.start_soon(leader.client.put, "uncommitted", bytes(200_000))
        await trio.sleep(0.5)
        nursery.cancel_scope.cancel()
        status = leader.parts.driver.status()
        assert status.snapshot_index == leader.parts.applier.applied_index
        assert status.log_bytes < 300_000


async def test_watchers_survive_a_snapshot_installation(autojump_clock: MockClock) -> None:
    async with one_far_behind() as (cluster, behind), trio.open_nursery() as nursery:
        revision = behind.parts.machine.store.revision
        everything = m.WatchCreateRequest(key=b"\0", range_end=b"\0", start_revision=1, prev_kv=True)
        from_now = m.WatchCreateRequest(key=b"\0", range_end=b"\0")
        future = m.WatchCreateRequest(key=b"3", start_revision=revision + 20)
        watchers = [WatchRecorder(behind, request) for request in (everything, from_now, future)]
        for watcher in watchers:
            await nursery.start(watcher.run)
        cluster.heal()
        await put_many(cluster, 8)
        await cluster.wait_converged()
        revision = behind.parts.machine.store.revision
        leader = await cluster.wait_leader()
        await leader.client.put("3", "last")
        await cluster.wait_for(lambda: all(one.has_reached(revision + 1) for one in watchers), "the last event")
        for watcher in watchers:
            assert await what_was_told_wrong(watcher, leader) == []
        nursery.cancel_scope.cancel()


class CrashInInstallation:
    """Cuts a member's power before the nth operation after the received snapshot starts to be renamed."""

    def __init__(self, member: MemoryMember, mode: CrashMode) -> None:
        self.interrupted: list[str] = []
        self._member = member
        self._mode = mode
        self._left: int | None = None
        self._begun = False

    def arm(self, distance: int) -> None:
        self._left = distance
        self._begun = False
        self._member.before_operation = self._operation

    def _operation(self, what: str) -> None:
        self._begun = self._begun or "db.snap" in what
        if not self._begun or self._left is None:
            return
        self._left -= 1
        if self._left == 0:
            self.interrupted.append(what)
            self._member.power_off(self._mode)


@pytest.mark.parametrize("mode", [CrashMode.DROP, CrashMode.SUBSET])
async def test_a_member_recovers_from_a_crash_at_any_step_of_a_snapshot_installation(
    autojump_clock: MockClock, mode: CrashMode
) -> None:
    async with one_far_behind() as (cluster, behind):
        crash = CrashInInstallation(behind, mode)
        for distance in range(1, 40):
            crash.arm(distance)
            cluster.heal()
            with trio.move_on_after(20) as waited:
                await behind.wait_ended()
            if waited.cancelled_caught:
                break
            await behind.start()
            await fall_behind(cluster, behind)
        assert "unlink /data/member/db.old" in crash.interrupted
        behind.before_operation = None
        await cluster.wait_converged()


@pytest.mark.parametrize("mode", CrashMode)
async def test_a_member_recovers_from_a_crash_after_a_snapshot_installation(
    autojump_clock: MockClock, mode: CrashMode
) -> None:
    async with one_far_behind() as (cluster, behind):
        seen: list[str] = []
        installs(behind, seen)
        cluster.heal()
        await cluster.wait_converged()
        assert any("db.snap" in what for what in seen)
        await behind.kill(mode)
        await behind.start()
        await cluster.wait_converged()


async def test_a_member_installs_snapshots_in_quick_succession(autojump_clock: MockClock) -> None:
    async with one_far_behind() as (cluster, behind):
        for _ in range(3):
            seen: list[str] = []
            installs(behind, seen)
            before = behind.parts.machine.store.revision
            cluster.heal()
            await cluster.wait_for(
                lambda before=before: behind.parts.machine.store.revision > before,
                "the lagging member to install a snapshot",
                timeout_seconds=10,
            )
            assert any("db.snap" in what for what in seen)
            await fall_behind(cluster, behind)
        cluster.heal()
        await cluster.wait_converged()


async def test_a_stalled_snapshot_is_resent_when_the_network_recovers(autojump_clock: MockClock, monkeypatch) -> None:
    always_send_snapshots(monkeypatch)
    async with MemoryCluster(3, **SETTINGS) as cluster:
        behind = await follower_of(cluster)
        cluster.isolate(behind)
        leader = await cluster.wait_leader()
        for number in range(20):
            await leader.client.put(f"{number}", "v" * 100_000)
        cluster.network.drop_connections(leader.name, behind.name)
        cluster.heal()
        received = behind.parts.snapshotter.open_incoming

        def cut_now(message: Message) -> IncomingSnapshot:
            cluster.isolate(behind)
            return received(message)

        behind.parts.snapshotter.open_incoming = cut_now  # type: ignore[method-assign] # the moment to cut
        await trio.sleep(20)
        assert cluster.network.is_cut(leader.name, behind.name)
        behind.parts.snapshotter.open_incoming = received  # type: ignore[method-assign] # as it was
        cluster.heal()
        await cluster.wait_converged(timeout_seconds=5)


async def test_a_killed_member_with_an_outdated_log_catches_up_from_a_snapshot(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3, **SETTINGS) as cluster:
        behind = await follower_of(cluster)
        await behind.kill(CrashMode.TORN)
        await put_many(cluster, 40)
        seen: list[str] = []
        installs(behind, seen)
        await behind.start()
        await cluster.wait_converged()
        assert any("db.snap" in what for what in seen)
        await behind.kill(CrashMode.DROP)
        await behind.start()
        await cluster.wait_converged()


async def test_received_snapshots_that_were_never_installed_are_removed_at_startup(autojump_clock: MockClock) -> None:
    async with one_far_behind() as (cluster, behind):
        for _ in range(3):
            cluster.heal()
            await cluster.wait_converged()
            await fall_behind(cluster, behind)
        cluster.heal()
        await cluster.wait_converged()
        await behind.stop()
        stray = behind.engines.receive(10**6)
        for piece in write_engine(MemoryEngine()):
            stray.feed(piece)
        stray.finish()
        await behind.start()
        names = behind.filesystem.list_directory(behind.config.data_dir / "member")
        assert [name for name in names if name.startswith("db")] == ["db"]


async def test_an_obsolete_received_snapshot_is_removed_when_the_next_arrives(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3, **SETTINGS) as cluster:
        await put_many(cluster, 3)
        member = await follower_of(cluster)
        await cluster.wait_converged()
        overtaken = SnapshotMetadata(index=member.parts.applier.applied_index)
        for _ in range(2):
            receiver = member.parts.snapshotter.open_incoming(
                Message(MessageType.SNAP, to=member.id, snapshot=Snapshot(overtaken))
            )
            for piece in write_engine(MemoryEngine()):
                await receiver.feed(piece)
            await receiver.finish()
        assert member.engines.has_received(overtaken.index)
        await put_many(cluster, 10)
        await cluster.wait_converged()
        names = member.filesystem.list_directory(member.config.data_dir / "member")
        assert [name for name in names if name.startswith("db")] == ["db"]


async def test_a_snapshot_reaches_a_member_whose_disk_pauses_for_longer_than_the_network_timeout(
    autojump_clock: MockClock, monkeypatch
) -> None:
    always_send_snapshots(monkeypatch)
    async with one_far_behind(wal_segment_bytes=4 << 20) as (cluster, behind):
        leader = await cluster.wait_leader()
        for number in range(6):
            await leader.client.put(f"large{number}", bytes(500_000))
        behind.thread_seconds = 7
        cluster.heal()
        await trio.sleep(30)
        assert behind.parts.driver.status().commit >= leader.parts.applier.applied_index
        behind.thread_seconds = 0
        await cluster.wait_converged()
