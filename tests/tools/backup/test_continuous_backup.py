"""Continuous backup of a cluster in memory to real files, restored with the real commands."""

import shutil
from collections.abc import Callable
from pathlib import Path
from random import Random

import msgspec
import pytest
import trio
from trio.testing import MockClock

from tests.tools.backup.backups import Backups
from tests.tools.standby.rig import Pair, enable_auth, machine_of, random_write, replicated_state, start_from
from trioetcd.api import messages as m
from trioetcd.client import put_op
from trioetcd.storage.disk.filesystem import DirectoryInUse
from trioetcd.storage.mvcc.store import MvccStore
from trioetcd.tools.backup.archive import format_time
from trioetcd.tools.backup.verification import inspect


@pytest.fixture
async def archive(pair: Pair) -> Backups:
    return Backups(pair)


async def test_restore_recovers_the_state_from_just_before_all_keys_were_deleted(
    autojump_clock: MockClock, archive: Backups, pair: Pair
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


async def test_every_revision_is_restorable_across_backup_restarts_and_new_generations(
    autojump_clock: MockClock, archive: Backups, pair: Pair
) -> None:
    for _ in range(2):
        async with archive.recording(snapshot_seconds=0.6):
            await archive.write(4)
        await archive.write(3)  # these arrive as one batch after the restart
    assert len(archive.numbers()) > 2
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
async def test_verify_and_restore_fail_on_a_corrupt_segment_and_report_its_path(
    autojump_clock: MockClock, archive: Backups, index: int, damage: Callable[[Path], None]
) -> None:
    async with archive.recording():
        await archive.write(25)
    segment = sorted(archive.first.glob("*.changes"))[index]
    damage(segment)
    last = inspect(archive.generation(1)).last.revision
    assert 2 < last <= (20 if index == 1 else 27)
    lost = [archive.restore(f"--revision={last + 1}", code=1)] if last < 27 else []
    for output in (archive.verify(1), archive.restore(code=1), *lost):
        assert str(segment) in output
        assert f"the last restorable revision before it is {last}" in output
    assert archive.restored_hash(f"--revision={last}") == machine_of(archive.pair.source).store.hash_kv(last).hash


@pytest.mark.parametrize("damage", [Path.unlink, truncate])
@pytest.mark.parametrize("name", ["snapshot.db", "manifest.json"])
async def test_a_corrupt_generation_is_reported_and_the_backup_starts_a_new_generation(
    autojump_clock: MockClock, archive: Backups, name: str, damage: Callable[[Path], None]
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
async def test_a_torn_record_after_a_crash_is_not_reported_as_corruption(
    autojump_clock: MockClock, archive: Backups, torn_bytes: int
) -> None:
    async with archive.recording(segment_bytes=1 << 20):
        await archive.write(2)
    for pattern in ("*.end-*", "*.has-*"):  # a crash skips these files
        next(archive.first.glob(pattern)).unlink()
    segment = archive.first / "000001.changes"
    segment.write_bytes(segment.read_bytes() + segment.read_bytes()[:torn_bytes])
    assert "revisions 2 to 4" in archive.verify()
    async with archive.recording():
        await archive.write(1)
    assert "revisions 2 to 5" in archive.verify()


async def test_pruning_keeps_the_entire_retention_period_restorable(
    autojump_clock: MockClock, archive: Backups
) -> None:
    async with archive.recording(snapshot_seconds=1, retention_seconds=2.5):
        await archive.write(60)
    assert archive.numbers() == [4, 5, 6, 7]
    assert "generation-000004" in archive.restore(f"--time={format_time(archive.pair.runtime.now_ms() - 2500)}")


async def test_restore_by_revision_requires_the_generation_flag_after_a_source_rollback(
    autojump_clock: MockClock, archive: Backups, pair: Pair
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


async def test_a_backup_directory_allows_only_one_writer(autojump_clock: MockClock, archive: Backups) -> None:
    async with archive.recording():
        with pytest.raises(DirectoryInUse):
            async with archive.recording():
                pass


async def test_restore_uses_the_previous_generation_if_the_newest_has_not_caught_up(
    autojump_clock: MockClock, archive: Backups, pair: Pair
) -> None:
    """The source is lost before the new generation catches up, so only the previous one has the newest writes."""
    async with archive.recording():
        await archive.write(3)
    now_ms, second = pair.runtime.now_ms(), archive.path / "generation-000002"
    second.mkdir()
    shutil.copy(archive.first / "snapshot.db", second)
    manifest = msgspec.structs.replace(archive.generation(1).manifest, created_ms=now_ms)
    (second / "manifest.json").write_bytes(msgspec.json.encode(manifest))
    assert "revision 5 from generation-000001" in archive.restore()
    assert "revision 5 from generation-000001" in archive.restore(f"--time={format_time(now_ms)}")


async def test_verify_fails_if_the_backup_is_older_than_max_age(
    autojump_clock: MockClock, archive: Backups, pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("trioetcd.cli.backup.restoring.real_runtime", lambda: pair.runtime)
    async with archive.recording():
        await trio.sleep(6)  # an idle source is not stale
        archive.verify(0, "--max-age=5s")
        await pair.source.members[0].stop()
        await trio.sleep(31)
        assert "the backup is stale" in archive.verify(1, "--max-age=30s")
        archive.verify(0, "--max-age=1m")
        assert 31 <= archive.status().lag_seconds < 32
        assert "10.0.0.1:2379" in archive.status().problem
    monkeypatch.setattr(
        "trioetcd.cli.backup.restoring.real_runtime", lambda: pair.runtime._replace(wall_seconds=lambda: 0)
    )
    assert "ends in the future" in archive.verify(1, "--max-age=1m")


async def test_verify_compares_the_restored_data_with_the_hash_of_the_source(
    autojump_clock: MockClock, archive: Backups, pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = pair.source_client
    async with archive.recording(hash_seconds=1):
        for start in range(3):
            await client.txn(success=[put_op(f"many/{start}/{number}", "v") for number in range(100)])
        await archive.write(2)
        deleted = (await client.delete("many/", prefix=True)).header.revision
        for compacted in (0, deleted - 1, deleted):
            if compacted:
                await client.compact(compacted)
            await trio.sleep(2)
            assert f"The hash matches the source's at revision {deleted}." in archive.verify(0, "--restore")
    put = MvccStore.put
    monkeypatch.setattr(MvccStore, "put", lambda store, key, value, lease: put(store, key, value + b"!", lease))
    archive.verify()
    assert "does not restore the source's data" in archive.verify(1, "--restore")
