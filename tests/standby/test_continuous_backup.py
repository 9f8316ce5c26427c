"""Continuous backup of a cluster in memory to real files, restored with the real commands."""

from __future__ import annotations

import shutil
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from random import Random

import pytest
import trio
from click.testing import CliRunner
from trio.testing import MockClock

from tests.standby.rig import Pair, enable_auth, machine_of, random_write, replicated_state, start_from
from trioetcd.api import messages as m
from trioetcd.cli.replication.backup import backup
from trioetcd.client.blocks import background
from trioetcd.standby.archive import Generation, format_time, generation_paths, staging_path
from trioetcd.standby.backup import Backup
from trioetcd.standby.restore import inspect
from trioetcd.storage.engine.memory import MemoryEngine
from trioetcd.storage.etcd_files.source import open_source
from trioetcd.storage.etcd_files.state import engine_pairs
from trioetcd.storage.filesystem import DirectoryInUse
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.slices import run_to_completion


class Archive:
    def __init__(self, pair: Pair) -> None:
        self.pair = pair
        self.path = pair.snapshot.with_name("backup")
        self.first = self.path / "generation-000001"
        self.output = pair.snapshot.with_name("restored.snap")

    @asynccontextmanager
    async def recording(self, **options: float) -> AsyncIterator[None]:
        options = {"snapshot_seconds": 1000, "retention_seconds": 1000, "segment_bytes": 1000} | options
        async with background() as nursery:
            pair = self.pair
            nursery.start_soon(
                Backup(source=pair.source_client, directory=self.path, runtime=pair.runtime, **options).run
            )
            await trio.sleep(0.1)
            yield
            await trio.sleep(0.3)

    async def write(self, count: int) -> None:
        for number in range(count):
            await self.pair.source_client.put("k", str(number))
            await trio.sleep(0.1)

    def verify(self, code: int = 0) -> str:
        result = CliRunner().invoke(backup, ["verify", str(self.path)], catch_exceptions=False)
        assert result.exit_code == code, result.output
        return result.output

    def restore(self, *flags: str, code: int = 0) -> str:
        self.output.unlink(missing_ok=True)
        result = CliRunner().invoke(
            backup, ["restore", str(self.path), str(self.output), *flags], catch_exceptions=False
        )
        assert result.exit_code == code, result.output
        assert list(self.output.parent.glob("restored*")) == ([] if code else [self.output])
        return result.output

    def restored_hash(self, *flags: str) -> int:
        self.restore(*flags)
        engine = MemoryEngine()
        with open_source(self.output) as source:
            engine.write(list(engine_pairs(source.database)))
        return run_to_completion(StateMachine.open(engine=engine).store.compaction_hashes.for_revision(0)).hash


@pytest.fixture
async def archive(pair: Pair) -> Archive:
    return Archive(pair)


async def test_restore_to_just_before_everything_was_deleted(
    autojump_clock: MockClock, archive: Archive, pair: Pair
) -> None:
    client, random = pair.source_client, Random(2)
    async with archive.recording():
        for _ in range(60):
            await random_write(client, random)
        await trio.sleep(7)
        await client.compact(20)
        await enable_auth(client)
        await trio.sleep(2)
        before, state = await client.call(m.HashKVRequest()), replicated_state(machine_of(pair.source))
        moment = format_time(pair.runtime.now_ms())
        deleted = await client.delete("", prefix=True)
        await archive.write(2)
        await client.compact(deleted.header.revision)
        await trio.sleep(2)
    assert archive.restored_hash() == (await client.call(m.HashKVRequest())).hash
    assert archive.restored_hash(f"--time={moment}") == before.hash
    assert archive.restored_hash(f"--revision={deleted.header.revision - 1}") == before.hash
    await start_from(pair.standby, archive.output, lambda _: None)
    assert replicated_state(machine_of(pair.standby)) == state


async def test_every_revision_survives_restarts_and_new_generations(
    autojump_clock: MockClock, archive: Archive, pair: Pair
) -> None:
    for _ in range(2):
        async with archive.recording(snapshot_seconds=0.6):
            await archive.write(4)
        await archive.write(3)  # these arrive as one batch after the restart
    assert len(generation_paths(archive.path)) > 2
    assert "gap" not in archive.verify()
    for revision in range(2, 14):
        expected = await pair.source_client.call(m.HashKVRequest(revision))
        assert archive.restored_hash(f"--revision={revision}") == expected.hash
    for flag in ("--revision=1", "--revision=14", "--time=2001-01-01T00:00:00Z", "--time=2101-01-01T00:00:00Z"):
        assert "does not contain the requested state" in archive.restore(flag, code=1)
    assert "time zone" in archive.restore("--time=2001-01-01T00:00:00", code=1)
    shutil.rmtree(archive.path / "generation-000002")
    assert "generation-000002 is missing" in archive.verify(1)


def flip_a_bit(path: Path) -> None:
    data = bytearray(path.read_bytes())
    data[len(data) // 2] ^= 1
    path.write_bytes(data)


def truncate(path: Path) -> None:
    path.write_bytes(path.read_bytes()[:-1])


@pytest.mark.parametrize("damage", [Path.unlink, flip_a_bit, truncate])
@pytest.mark.parametrize("index", [1, -1])
async def test_a_bad_segment_is_named(
    autojump_clock: MockClock, archive: Archive, index: int, damage: Callable[[Path], None]
) -> None:
    async with archive.recording():
        await archive.write(25)
    segment = sorted(archive.first.glob("*.changes"))[index]
    damage(segment)
    last = inspect(archive.first).last_revision
    assert 2 < last <= (20 if index == 1 else 27)
    for output in (archive.verify(1), archive.restore(code=1), archive.restore(f"--revision={last + 1}", code=1)):
        assert str(segment) in output
        assert f"the last restorable revision before it is {last}" in output
    assert archive.restored_hash(f"--revision={last}") == machine_of(archive.pair.source).store.hash_kv(last).hash


@pytest.mark.parametrize("damage", [Path.unlink, truncate])
@pytest.mark.parametrize("name", ["snapshot.db", "manifest.json"])
async def test_a_bad_generation_is_named_and_not_continued(
    autojump_clock: MockClock, archive: Archive, name: str, damage: Callable[[Path], None]
) -> None:
    async with archive.recording():
        await archive.write(1)
    damage(archive.first / name)
    assert name in archive.verify(1)
    assert name in archive.restore(code=1)
    async with archive.recording():
        await archive.write(1)
    assert "revision 4 from generation-000002" in archive.restore()


@pytest.mark.parametrize("torn_bytes", [5, 30])
async def test_a_torn_record_after_a_crash_is_not_damage(
    autojump_clock: MockClock, archive: Archive, torn_bytes: int
) -> None:
    async with archive.recording(segment_bytes=1 << 20):
        await archive.write(2)
        manifest = (archive.first / "manifest.json").read_bytes()
    (archive.first / "manifest.json").write_bytes(manifest)  # a crash skips the final update
    segment = Generation(archive.first).segment_path(1)
    segment.write_bytes(segment.read_bytes() + segment.read_bytes()[:torn_bytes])
    assert "revisions 2 to 4" in archive.verify()
    async with archive.recording():
        await archive.write(1)
    assert "revisions 2 to 5" in archive.verify()


async def test_retention_keeps_the_whole_period(autojump_clock: MockClock, archive: Archive) -> None:
    async with archive.recording(snapshot_seconds=1, retention_seconds=2.5):
        await archive.write(58)
    assert [path.name[-1] for path in generation_paths(archive.path)] == list("4567")
    assert "generation-000004" in archive.restore(f"--time={format_time(archive.pair.runtime.now_ms() - 2500)}")


async def test_a_restored_source_makes_revisions_ambiguous(
    autojump_clock: MockClock, archive: Archive, pair: Pair
) -> None:
    async with archive.recording():
        await archive.write(2)
    original = machine_of(pair.source).store.hash_kv(3).hash
    await start_from(pair.source, pair.snapshot, lambda _: None)
    async with archive.recording():
        await pair.source_client.put("other", "history")
    assert "gap" in archive.verify()
    assert "choose one with --generation" in archive.restore("--revision=3", code=1)
    assert archive.restored_hash("--revision=3", "--generation=1") == original


async def test_a_directory_has_one_writer(autojump_clock: MockClock, archive: Archive) -> None:
    async with archive.recording():
        with pytest.raises(DirectoryInUse):
            async with archive.recording():
                pass


async def test_writes_during_the_last_snapshot_are_restored(
    autojump_clock: MockClock, archive: Archive, pair: Pair
) -> None:
    """The source is lost before the new generation catches up, so only the previous one has the newest writes."""
    async with archive.recording():
        await archive.write(3)
    staged = staging_path(archive.path)
    staged.mkdir()
    shutil.copy(archive.first / "snapshot.db", staged)
    now_ms = pair.runtime.now_ms()
    Generation.publish(staged, source_id=1, history=1, created_ms=now_ms)
    assert "revision 5 from generation-000001" in archive.restore()
    assert "revision 5 from generation-000001" in archive.restore(f"--time={format_time(now_ms)}")
