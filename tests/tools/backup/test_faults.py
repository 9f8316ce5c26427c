"""A backup never restores the wrong state silently, and survives copies, retention and a full disk."""

import errno
import os
import shutil
import signal
import subprocess
import sys
from io import BufferedIOBase
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from tests.tools.backup.backups import Backups
from tests.tools.standby.rig import Pair, machine_of
from tests.tools.standby.steps import limit_bandwidth
from trioetcd.api import messages as m
from trioetcd.client import put_op
from trioetcd.storage.changes import Changes
from trioetcd.tools.backup import verification
from trioetcd.tools.backup.recording import Recording
from trioetcd.tools.standby.replicator import FellBehind
from trioetcd.tools.standby.source import Source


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


async def test_restore_by_time_is_refused_if_a_backward_clock_jump_makes_the_time_ambiguous(
    autojump_clock: MockClock, archive: Backups
) -> None:
    async with archive.recording():
        await archive.write(3)
        moment = archive.now()
        await archive.write(3)
        archive.clock_error_seconds = -100
        await trio.sleep(101)
    assert "could mean revision 5 or 8: use --revision" in archive.restore(f"--time={moment}", code=1)
    for revision in (5, 8):
        expected = machine_of(archive.pair.source).store.hash_kv(revision).hash
        assert archive.restored_hash(f"--revision={revision}") == expected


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
    after, inspect = archive.path.rename(archive.path.with_name("after")), verification.inspect
    before.rename(archive.path)

    def expire_and_inspect(*arguments: object) -> object:
        if after.exists():
            shutil.rmtree(archive.path)
            after.rename(archive.path)
        return inspect(*arguments)

    monkeypatch.setattr(verification, "inspect", expire_and_inspect)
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


@pytest.mark.parametrize("refused", ["manifest.json", "snapshot.db"])
async def test_a_healthy_recording_continues_if_the_next_generation_cannot_follow_the_source(
    autojump_clock: MockClock, archive: Backups, pair: Pair, monkeypatch: pytest.MonkeyPatch, refused: str
) -> None:
    """The store refuses a file of the next generation, and the source compacts the revisions after its snapshot."""
    store, client = archive.use_objects(monkeypatch), pair.source_client

    def refuse(_: str, name: str) -> None:
        if name == f"generation-000002/{refused}":
            raise OSError(errno.EIO, "SlowDown")

    async def fall_behind(recording: Recording, changes: Changes) -> None:
        if recording.number == 2 and recording.revision > 5:
            raise FellBehind(recording.revision)
        await add(recording, changes)

    add, store.before = Recording._add, refuse
    monkeypatch.setattr(Recording, "_add", fall_behind)
    async with archive.recording(snapshot_seconds=5, upload_seconds=1):
        await trio.sleep(6)
        await archive.write(10)
        await client.compact(12)
        store.before = lambda *_: None
        await archive.write(40)
        assert "compacted past" in archive.status().problem
    async with archive.recording(snapshot_seconds=1000, upload_seconds=1):
        await archive.write(5)
    for revision in (7, 13, 30, 52, 57):
        archive.restore(f"--revision={revision}")
    assert "Restored revision 57 from generation-000001" in archive.restore()
    assert ("gap" in archive.verify(), archive.status().gaps) == (False, 0)
    async with archive.recording(retention_seconds=0.1):
        pass
    assert "Restored revision 57 " in archive.restore()


async def test_a_protected_generation_does_not_stop_the_backup_or_the_deletion_of_others(
    autojump_clock: MockClock, archive: Backups, monkeypatch: pytest.MonkeyPatch
) -> None:
    def protect(method: str, name: str) -> None:
        if method == "delete" and name.startswith("generation-000001/") and "changes" not in name:
            raise PermissionError(errno.EACCES, "AccessDenied", name)

    store = archive.use_objects(monkeypatch)
    store.before = protect
    async with archive.recording(snapshot_seconds=2, retention_seconds=1, upload_seconds=1):
        await archive.write(95)
        assert (archive.numbers(), archive.status().problem) == ([1, 4, 5], "")
        assert "generation-000001: expired" in archive.verify()
        assert "generation-000001: expired" in archive.list()
        store.before = lambda *_: None
        await archive.write(20)
    assert archive.numbers() == [5, 6]
    assert "Restored revision 117 " in archive.restore()


async def test_a_revision_is_restored_from_an_overlapping_generation_if_the_newer_one_is_damaged(
    autojump_clock: MockClock, archive: Backups
) -> None:
    async with archive.recording(snapshot_seconds=1):
        await archive.write(2)
        await trio.sleep(1)
    (archive.path / "generation-000002/snapshot.db").write_bytes(b"damaged")
    assert "Restored revision 4 from generation-000001" in archive.restore("--revision=4")


SIGNALED = """
import os, shutil, sys
import trioetcd.cli.files.etcd_files as files, trioetcd.cli.main as cli

def after_signal(function):
    def call(*arguments, **options):
        os.kill(os.getpid(), {number})
        return function(*arguments, **options)
    return call

shutil.rmtree = after_signal(shutil.rmtree)
if {while_writing}:
    files.write_snapshot = after_signal(files.write_snapshot)
cli.main()
"""


@pytest.mark.process
@pytest.mark.parametrize(
    ("command", "number", "while_writing"),
    [
        ("verify", signal.SIGTERM, True),
        ("verify", signal.SIGINT, False),
        ("restore", signal.SIGTERM, False),
        ("restore", signal.SIGQUIT, True),
    ],
)
async def test_a_signal_leaves_no_decrypted_files_even_if_it_arrives_during_the_cleanup(
    autojump_clock: MockClock, archive: Backups, tmp_path: Path, command: str, number: int, while_writing: bool
) -> None:
    archive.use_encryption()
    async with archive.recording():
        await archive.write(1)
    (scratch := tmp_path / "scratch").mkdir()
    words = [sys.executable, "-c", SIGNALED.format(number=int(number), while_writing=while_writing), "backup", command]
    words += [archive.path, "--restore" if command == "verify" else scratch / "restored.snap", *archive.read_flags]
    done = subprocess.run(  # noqa: ASYNC221 # the virtual clock must not run meanwhile
        words,
        env=os.environ | {"TMPDIR": str(scratch)},
        capture_output=True,
        check=False,
        preexec_fn=lambda: signal.signal(number, signal.SIG_DFL),  # a shell's background job ignores some signals
    )
    assert ([*scratch.iterdir()], done.returncode) == ([], 128 + number), done.stderr


@pytest.mark.parametrize("lost", [["snapshot.db"], ["000001.changes"], ["snapshot.db", "snapshot.sha256"], ["*.json"]])
async def test_a_half_deleted_generation_is_reported_as_expired(
    autojump_clock: MockClock, archive: Backups, lost: list[str]
) -> None:
    async with archive.recording(snapshot_seconds=1, retention_seconds=100):  # which announces the deletion
        await archive.write(3)
        time = archive.now()
        await archive.write(20)
    for pattern in lost:
        (path,) = archive.first.glob(pattern)
        path.unlink()
    assert "generation-000001: expired" in archive.list()
    assert "generation-000001: expired" in archive.verify()
    for flags in (["--revision=3"], [f"--time={time}"], ["--generation=1"]):
        assert "generation-000001 has expired" in archive.restore(*flags, code=1)
    assert "Restored revision 25 " in archive.restore()


async def test_a_generation_with_a_future_date_does_not_stop_retention(
    autojump_clock: MockClock, archive: Backups
) -> None:
    archive.use_encryption()  # so that each start creates a generation
    for archive.clock_error_seconds in (0, 1e8):
        async with archive.recording(retention_seconds=1e9):
            await archive.write(2)
    archive.clock_error_seconds = 0
    async with archive.recording(snapshot_seconds=2, retention_seconds=3):
        await archive.write(25)
        assert archive.numbers()[:3] == [1, 2, 3]
        await archive.write(70)
    assert archive.numbers() == [5, 6, 7]
