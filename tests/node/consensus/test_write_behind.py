"""The event loop never writes to the engine or syncs, and a stalled engine only applies backpressure."""

from collections.abc import Callable
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from tests.node.lagging import one_far_behind, put_many
from tests.storage.applying import do
from trioetcd.api import messages as m
from trioetcd.node.background import purge
from trioetcd.node.consensus import write_behind
from trioetcd.scheduling.slicing import SliceSize
from trioetcd.storage.engine.memory import MemoryEngine
from trioetcd.storage.machine import StateMachine
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.engines import MemoryEngineFolder, StoredEngine, StoreReceiver
from trioetcd.testing.member import MemoryMember
from trioetcd.util.buffer_memory import BufferMemory

BLOCKING = {
    StoredEngine: ("write", "compact", "settle"),
    StoreReceiver: ("feed", "finish"),
    MemoryEngineFolder: ("open", "receive", "open_received", "swap_in", "discard_passed", "discard_copy"),
}


async def test_all_blocking_storage_calls_run_in_threads(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls: set[tuple[str, bool]] = set()
    threads: list[object] = []
    original = MemoryMember._run_blocking

    async def run_blocking(member: MemoryMember, work: Callable[[], None]) -> None:
        def run() -> None:
            threads.append(work)
            work()
            threads.pop()

        await original(member, run)

    def recorded(method: Callable[..., Any]) -> Callable[..., Any]:
        def call(*args: Any, **kwargs: Any) -> Any:
            calls.add((method.__name__, bool(threads)))
            return method(*args, **kwargs)

        return call

    def note_file_operation(operation: str) -> None:
        if operation.startswith("unlink") and operation.endswith(".snap"):
            calls.add(("purge", bool(threads)))

    monkeypatch.setattr(MemoryMember, "_run_blocking", run_blocking)
    monkeypatch.setattr(purge, "INTERVAL_SECONDS", 1.0)
    async with one_far_behind(slice_size=SliceSize(deletions=2)) as (cluster, behind):
        for owner, names in BLOCKING.items():
            for name in names:
                monkeypatch.setattr(owner, name, recorded(getattr(owner, name)))
        behind.before_operation = note_file_operation
        cluster.heal()
        await cluster.wait_converged()
        await put_many(cluster, 60)
        await behind.client.delete("", prefix=True)
        await behind.client.compact(behind.parts.machine.store.revision, physical=True)
        await behind.client.call(m.DefragmentRequest())
        await trio.sleep(2)
        assert calls == {(name, True) for names in (*BLOCKING.values(), ["purge"]) for name in names}


@pytest.mark.parametrize("during_large_deletion", [False, True])
async def test_a_full_write_buffer_pauses_the_applier_while_serializable_reads_continue(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch, during_large_deletion: bool
) -> None:
    monkeypatch.setattr(write_behind, "HELD_BYTES_MAX" if during_large_deletion else "BUFFER_BYTES_MAX", 95_000)
    async with MemoryCluster(3, slice_size=SliceSize(deletions=2)) as cluster:
        leader = await cluster.wait_leader()
        slow = cluster.others(leader)[0]
        await put_many(cluster, 7, prefix="old")
        await trio.sleep(1)
        slow.thread_seconds = 3
        if during_large_deletion:
            await leader.client.delete("old", prefix=True)
        for number in range(20):
            await leader.client.put(f"key{number}", bytes(10_000))
            await trio.sleep(0.05)
        with trio.fail_after(0.1):
            found = await slow.client.get("key", prefix=True, serializable=True)
            await slow.client.status()
        assert 9 <= len(found.kvs) <= 10
        slow.thread_seconds = 0
        await cluster.wait_converged()


async def test_small_deletions_behind_a_large_one_pause_the_applier_too(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A tombstone has a copy of its key, so they could otherwise double the memory of a full member."""
    monkeypatch.setattr(BufferMemory, "limit", lambda _, bytes_max, divisor: min(bytes_max, 38_000 // divisor))
    async with MemoryCluster(3, slice_size=SliceSize(deletions=2)) as cluster:
        leader = await cluster.wait_leader()
        slow = cluster.others(leader)[0]
        keys = [f"key{number}".ljust(1000) for number in range(20)]
        await put_many(cluster, 7, prefix="old")
        for key in keys:
            await leader.client.put(key, "")
        await trio.sleep(1)
        slow.thread_seconds = 3
        await leader.client.delete("old", prefix=True)
        for key in keys:
            await leader.client.delete(key)
            await trio.sleep(0.05)
        assert len((await slow.client.get("key", prefix=True, serializable=True)).kvs) == 10
        slow.thread_seconds = 0
        await cluster.wait_converged()


@pytest.mark.parametrize("waits_for", ["one part", "the whole deletion"])
async def test_a_pause_behind_a_large_deletion_costs_no_leader_and_no_lease(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch, waits_for: str
) -> None:
    """Every member pauses, so a successor could neither apply nor renew."""
    if waits_for == "one part":
        monkeypatch.setattr(BufferMemory, "limit", lambda _, bytes_max, divisor: min(bytes_max, 38_000 // divisor))
    else:
        monkeypatch.setattr(write_behind, "HELD_BYTES_MAX", 9_500)
    async with MemoryCluster(3, slice_size=SliceSize(deletions=2, tombstones=1, size_bytes=1)) as cluster:
        leader = await cluster.wait_leader()
        for number in range(60):
            await leader.client.put(f"old{number}")
        await trio.sleep(1)
        for member in cluster.members:
            member.thread_seconds = 0.1
        async with leader.client.lease(3):
            term = (await leader.client.delete("old", prefix=True)).header.raft_term
            started = trio.current_time()
            await leader.client.put("large", bytes(10_000))
            await leader.client.put("next")
            assert (trio.current_time() - started < 1) == (waits_for == "one part")
            await trio.sleep(8)
        assert (await leader.client.put("last")).header.raft_term == term


async def test_reads_are_served_at_every_step_of_installing_a_snapshot(autojump_clock: MockClock) -> None:
    async with one_far_behind() as (cluster, behind):
        last = (await cluster.wait_leader()).parts.applier.applied_index
        behind.thread_seconds = 0.3
        cluster.heal()
        counts = []
        while behind.parts.applier.applied_index < last:
            with trio.fail_after(0.05):
                counts.append(len((await behind.client.get("", prefix=True, serializable=True)).kvs))
            await trio.sleep(0.1)
        assert counts == sorted(counts)
        assert set(counts) == {3, 10}


async def test_applied_entries_are_flushed_to_the_storage_engine_periodically_and_at_shutdown(
    autojump_clock: MockClock,
) -> None:
    async with MemoryCluster(1) as cluster:
        [member] = cluster.members
        await trio.sleep(1)
        await put_many(cluster, 10)
        assert not list(member.parts.machine.engine.base.range(b"r", b"s"))
        await trio.sleep(2 * write_behind.FLUSH_SECONDS)
        assert len(list(member.parts.machine.engine.base.range(b"r", b"s"))) == 10
        await put_many(cluster, 5)
        await member.stop()
        assert len(list(member.engines.open(create=False).range(b"r", b"s"))) == 15


async def test_the_duration_of_each_storage_engine_write_is_recorded(
    autojump_clock: MockClock, nursery: trio.Nursery
) -> None:
    observed: list[float] = []
    delays = iter((0.5, 2.0))

    async def run_blocking(work: Callable[[], None]) -> None:
        await trio.sleep(next(delays))
        work()

    machine = StateMachine.open(engine=MemoryEngine())
    writer = write_behind.WriteBehind(
        machine=machine, run_blocking=run_blocking, clock=trio.current_time, observe=observed.append
    )
    await nursery.start(writer.run)
    for _ in range(2):
        do(machine, m.PutRequest(b"a"), m.PutRequest(b"b"))
        await writer.flush()
    assert observed == [0.5, 2.0]
