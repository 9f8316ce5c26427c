"""Disk space is reclaimed from a real LevelDB, on request and automatically, with writes in between."""

import errno
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path
from random import Random

import pytest
import trio
from trio.testing import MockClock

from tests.storage.applying import do
from tests.storage.damage import member_on
from trioetcd.api import messages as m
from trioetcd.log import null_logger
from trioetcd.metrics import Durations
from trioetcd.node.compaction.compactor import Compactor
from trioetcd.node.consensus.write_behind import WriteBehind
from trioetcd.node.space import defragment
from trioetcd.storage.engine import LevelEngine, MemoryEngine, leveldb
from trioetcd.storage.machine import StateMachine


@asynccontextmanager
async def running_defragmenter(machine: StateMachine, durations: list[float]) -> AsyncIterator[defragment.Defragmenter]:
    clock, in_thread = trio.current_time, trio.to_thread.run_sync
    write_behind = WriteBehind(machine=machine, run_blocking=in_thread, clock=clock, observe=lambda _: None)
    compactor = Compactor(
        machine=machine, durations=Durations(), wall_seconds=clock, log=null_logger(), is_urgent=lambda: False
    )
    async with trio.open_nursery() as nursery:
        await nursery.start(write_behind.run)
        await nursery.start(compactor.run)
        yield defragment.Defragmenter(
            machine=machine,
            write_behind=write_behind,
            wait_compacted=compactor.wait_compacted,
            engine_lock=trio.Lock(),
            run_blocking=in_thread,
            clock=clock,
            observe=durations.append,
            log=null_logger(),
        )
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("slice_bytes", [500_000, defragment.SLICE_BYTES])
async def test_defragmentation_frees_compacted_history(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, slice_bytes: int
) -> None:
    monkeypatch.setattr(defragment, "SLICE_BYTES", slice_bytes)
    machine = StateMachine.open(engine=LevelEngine.open(tmp_path / "db", create=True, write_buffer_bytes=200_000))
    random = Random(1)
    for _ in range(3000):
        do(machine, m.PutRequest(key=b"k", value=random.randbytes(1000)))
    do(machine, m.CompactionRequest(revision=machine.store.revision))
    machine.engine.settle()
    before, hashed = machine.size_bytes(), machine.store.hash_kv()
    assert before > 3_000_000
    durations: list[float] = []
    written = 0
    async with running_defragmenter(machine, durations) as defragmenter, trio.open_nursery() as nursery:
        nursery.start_soon(defragmenter.defragment)
        while not durations and written < 500:
            do(machine, m.PutRequest(key=b"other", value=b"v"))
            written += 1
            assert defragmenter.running <= 1
            await trio.sleep(0.001)
    assert written > 1
    assert defragmenter.running == 0
    assert len(durations) == 1
    assert machine.size_bytes() < before // 10
    assert machine.store.hash_kv(3001) == hashed
    machine.close()
    with closing(StateMachine.open(engine=LevelEngine.open(tmp_path / "db", create=False))) as again:
        assert again.store.hash_kv(3001) == hashed


async def test_defragmentation_does_not_wait_for_a_compaction_that_starts_later(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Frequent compactions of a large store would starve the pass, and the disk would fill up."""
    monkeypatch.setattr(defragment, "SLICE_BYTES", 500_000)
    machine = StateMachine.open(engine=LevelEngine.open(tmp_path / "db", create=True, write_buffer_bytes=200_000))
    for number in range(3000):
        do(machine, m.PutRequest(key=b"%d" % (number % 1500), value=bytes(1000)))
    machine.engine.settle()
    was_compacting = []

    def rewrite_piece(*_) -> None:
        was_compacting.append(machine.store.compaction.is_pending)
        if len(was_compacting) == 1:
            machine.store.compaction.is_paused = True
            trio.from_thread.run_sync(do, machine, m.CompactionRequest(revision=machine.store.revision))

    monkeypatch.setattr(machine.engine, "compact", rewrite_piece)
    with closing(machine), trio.fail_after(20):
        async with running_defragmenter(machine, []) as defragmenter:
            await defragmenter.defragment()
    assert len(was_compacting) > 3
    assert all(was_compacting[1:])


async def test_space_is_reclaimed_automatically_once_half_of_the_database_is_unused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock
) -> None:
    monkeypatch.setattr(defragment, "OBSOLETE_BYTES_MIN", 1)
    sizes = []
    async with member_on(tmp_path / "data", segment_bytes=4 << 20) as member:
        await member.start()
        for count in (10, 4, 4, 4, 4):
            for number in range(count):
                await member.client.put(f"key{number}", bytes(100_000))
            await member.client.compact(member.parts.machine.store.revision)
            await trio.sleep(2 * defragment.CHECK_SECONDS)
            status = await member.client.status()
            assert status.dbSizeInUse // 1000 == 1000
            sizes.append(status.dbSize // 100_000)
        await member.stop()
    assert sizes == [10, 14, 18, 10, 14]


async def test_space_pinned_by_a_leveldb_snapshot_is_freed_after_the_snapshot_is_released(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    async with member_on(tmp_path / "data", segment_bytes=4 << 20) as member:
        await member.start()
        machine = member.parts.machine
        for _ in range(10):
            await member.client.put("key", bytes(100_000))
        await member.client.call(m.DefragmentRequest())
        with machine.engine.view():
            await member.client.compact(machine.store.revision)
            await member.client.call(m.DefragmentRequest())
            await trio.sleep(2 * defragment.CHECK_SECONDS)
            assert machine.size_bytes() > 1_000_000
        await trio.sleep(2 * defragment.CHECK_SECONDS)
        assert machine.size_bytes() < 200_000
        await member.stop()


async def test_space_left_by_an_interrupted_defragmentation_is_reclaimed_later(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock
) -> None:
    monkeypatch.setattr(defragment, "DISK_SLACK_BYTES", 100_000)
    monkeypatch.setattr(defragment, "DISK_CHECK_SECONDS", 5)
    async with member_on(tmp_path / "data", segment_bytes=4 << 20) as member:
        await member.start()
        machine = member.parts.machine
        for _ in range(10):
            await member.client.put("key", bytes(100_000))
        await member.client.call(m.DefragmentRequest())
        await member.client.compact(machine.store.revision, physical=True)
        machine.store.compaction.finish()
        await trio.sleep(3)
        assert machine.size_bytes() > 1_000_000
        await trio.sleep(4)
        assert machine.size_bytes() < 200_000
        await member.stop()


async def test_repeated_defragmentation_does_not_grow_leveldbs_metadata_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock
) -> None:
    monkeypatch.setattr(leveldb, "BOOKKEEPING_BYTES", 16_000)
    sizes = set()
    async with member_on(tmp_path / "data") as member:
        await member.start()
        for number in range(40):
            await member.client.put("key", b"%d" % number)
            await member.client.compact(member.parts.machine.store.revision)
            await member.client.call(m.DefragmentRequest())
            await trio.sleep(defragment.CHECK_SECONDS)
            sizes.add((await member.client.status()).dbSize)
            assert await member.client.get_value("key") == b"%d" % number
        await member.stop()
    assert max(sizes) <= 24 << 10
    assert sum(file.stat().st_size for file in (tmp_path / "data/member").glob("db*/*")) < 40_000


async def test_running_out_of_file_descriptors_during_a_disk_usage_check_does_not_stop_the_member(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock
) -> None:
    def fail(_: Path) -> None:
        raise OSError(errno.EMFILE, "Too many open files")

    async with member_on(tmp_path / "data") as member:
        await member.start()
        with monkeypatch.context() as patch:
            patch.setattr("os.scandir", fail)
            await trio.sleep(2 * defragment.CHECK_SECONDS)
        await member.client.put("key", "value")
        await member.stop()


def test_each_defragmentation_step_covers_a_nonempty_range_of_limited_size() -> None:
    machine = StateMachine.open(engine=MemoryEngine())
    do(machine, *[m.PutRequest(key=b"k", value=bytes(size)) for size in (1000, 1000, 1000, 9000, 1, 1)])
    assert [defragment.slice_end(machine.engine, start, 7, 3000) for start in (0, 5, 6, 7)] == [5, 6, 8, 8]
