"""A backup never restores the wrong state silently, and survives copies, retention and a full disk."""

from __future__ import annotations

import errno
import shutil
from io import BufferedIOBase
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from tests.backup.backups import Backups
from tests.standby.rig import Pair, machine_of
from tests.standby.test_replication import limit_bandwidth
from trioetcd.api import messages as m
from trioetcd.backup import restore
from trioetcd.client import put_op
from trioetcd.standby.source import Source


@pytest.fixture
async def archive(pair: Pair) -> Backups:
    return Backups(pair)


@pytest.mark.parametrize("error_seconds", [3600, -3600])
async def test_restore_by_time_picks_the_right_revision_despite_a_brief_clock_jump(
    autojump_clock: MockClock, archive: Backups, error_seconds: int
) -> None:
    async with archive.recording():
        await archive.write(3)
        early = archive.now()
        await trio.sleep(0.5)
        archive.clock_error_seconds = error_seconds
        await archive.write(20)
        archive.clock_error_seconds = 0
        await archive.write(3)
        late = archive.now()
        await archive.write(3)
    assert "Restored revision 5 " in archive.restore(f"--time={early}")
    assert "Restored revision 28 " in archive.restore(f"--time={late}")
    assert "does not contain" in archive.restore(f"--time={archive.now(60)}", code=1)


@pytest.mark.slow
async def test_restore_by_time_is_refused_if_a_backward_clock_jump_makes_the_time_ambiguous(
    autojump_clock: MockClock, archive: Backups
) -> None:
    async with archive.recording():
        await archive.write(3)
        moment = archive.now()
        await archive.write(3)
        archive.clock_error_seconds = -100
        await trio.sleep(101)
    assert "could mean revision 5 or 8" in archive.restore(f"--time={moment}", code=1)


@pytest.mark.parametrize("writes", [0, 9])
async def test_restore_requires_the_generation_flag_after_the_source_cluster_was_wiped(
    autojump_clock: MockClock, archive: Backups, pair: Pair, writes: int
) -> None:
    async with archive.recording():
        await archive.write(3)
    (member,) = pair.source.members
    await member.stop()
    member.wipe()
    await pair.source.start_all()
    await pair.source.wait_leader()
    await pair.source_client.get("reconnect")
    await archive.write(writes)
    async with archive.recording():
        await trio.sleep(3)
    assert "choose one with --generation" in archive.restore(code=1)
    assert "Restored revision 5 " in archive.restore("--generation=1")
    assert f"Restored revision {1 + writes} " in archive.restore("--generation=2")


async def test_the_backup_is_not_reported_as_current_while_the_source_is_fenced(
    autojump_clock: MockClock, archive: Backups, pair: Pair
) -> None:
    async with archive.recording(snapshot_seconds=10):
        await archive.write(3)
        await pair.promote()
        promoted = archive.now()
        await pair.standby_client.put("only", "in the promoted cluster")
        await trio.sleep(30)
        assert archive.complete_until() <= promoted
        assert "fenced" in archive.status().problem
    async with archive.recording(snapshot_seconds=10):
        await trio.sleep(5)
    assert archive.complete_until() <= promoted
    assert "does not contain" in archive.restore(f"--time={archive.now(-10)}", code=1)


async def test_the_backup_resumes_when_the_source_cluster_is_unfenced(
    autojump_clock: MockClock, archive: Backups, pair: Pair
) -> None:
    await pair.source_client.call(m.AlarmRequest(m.AlarmAction.ACTIVATE, 7, m.AlarmType.CORRUPT))
    async with archive.recording():
        await trio.sleep(5)
        assert "contains no backup" in archive.restore(code=1)
        await pair.source_client.call(m.AlarmRequest(m.AlarmAction.DEACTIVATE, 7, m.AlarmType.CORRUPT))
        await archive.write(20)
        assert archive.status().problem == ""
    assert "Restored revision 22 " in archive.restore()


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize("seconds", [1000, 3])
async def test_a_slow_copy_of_a_backup_directory_is_restorable_despite_concurrent_backup_writes(
    autojump_clock: MockClock, archive: Backups, pair: Pair, tmp_path: Path, reverse: bool, seconds: int
) -> None:
    """Like rsync, list the files first, and skip those that have vanished by the time they are copied."""
    copy = tmp_path / "copy"
    async with archive.recording(snapshot_seconds=seconds, retention_seconds=seconds, segment_bytes=1 << 20):
        await archive.write(3)
        await trio.sleep(7)
        files = sorted((path for path in archive.path.rglob("*") if path.is_file()), reverse=reverse)
        for path in sorted(files, key=lambda path: path.parent != archive.path):
            target = copy / path.relative_to(archive.path)
            target.parent.mkdir(parents=True, exist_ok=True)
            if path.exists():
                shutil.copy(path, target)
            await trio.sleep(min(11, 0.6 * seconds) if path.suffix == ".changes" else 0)
    archive.path = copy
    archive.verify()
    assert archive.restored_hash() == machine_of(pair.source).store.hash_kv().hash


async def test_verify_ignores_a_generation_that_retention_deletes_during_verification(
    autojump_clock: MockClock, archive: Backups, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with archive.recording(snapshot_seconds=1):
        await archive.write(25)
    before = shutil.copytree(archive.path, archive.path.with_name("before"))
    async with archive.recording(retention_seconds=0.1):
        pass
    assert not archive.first.exists()
    after, inspect = archive.path.rename(archive.path.with_name("after")), restore.inspect
    before.rename(archive.path)

    def expire_and_inspect(*arguments: object) -> object:
        if after.exists():
            shutil.rmtree(archive.path)
            after.rename(archive.path)
        return inspect(*arguments)

    monkeypatch.setattr(restore, "inspect", expire_and_inspect)
    assert "generation-000003: revisions" in archive.verify()
    assert not after.exists()


async def test_incremental_backup_continues_when_there_is_no_disk_space_for_a_snapshot(
    autojump_clock: MockClock, archive: Backups, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fill_the_disk(_: Source, file: BufferedIOBase) -> None:
        file.write(bytes(1 << 20))
        raise OSError(errno.ENOSPC, "No space left on device")

    async with archive.recording():
        await archive.write(1)
    async with archive.recording(snapshot_seconds=0.1):
        monkeypatch.setattr(Source, "download", fill_the_disk)
        await archive.write(20)
        assert sum(path.stat().st_size for path in archive.path.rglob("*")) < 1 << 20
        assert "No space left on device" in archive.status().problem
        assert "Restored revision 23 " in archive.restore()
        monkeypatch.undo()
        await trio.sleep(10)
        assert archive.status().problem == ""


async def test_the_backup_catches_up_on_a_large_revision_over_a_slow_link(
    autojump_clock: MockClock, archive: Backups, pair: Pair
) -> None:
    """The backlog is one revision, which takes more than a minute to arrive."""
    async with archive.recording():
        pass
    await pair.source_client.txn(success=[put_op(f"k{number}", bytes(100_000)) for number in range(12)])
    limit_bandwidth(pair.source, 20_000)
    async with archive.recording():
        await pair.source.wait_for(
            lambda: archive.status().revision == 3, "the backlog to be backed up", timeout_seconds=200
        )
