"""A backup is healthy only while its destination can restore a recent state."""

import errno
import os
import shutil
from collections import Counter
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from tests.tools.backup.backups import Backups
from tests.tools.backup.damage import damage, damaged
from tests.tools.backup.mistakes import hidden_identity
from tests.tools.standby.rig import Pair, machine_of
from trioetcd.storage.disk.filesystem import DirectoryInUse

FIRST = "generation-000001"


@pytest.fixture
async def archive(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> Backups:
    """Minutes pass in these tests, so the source is polled less often."""
    monkeypatch.setattr("trioetcd.tools.standby.replicator.HEARTBEAT_SECONDS", 2)
    monkeypatch.setattr("trioetcd.tools.standby.replicator._POLL_SECONDS", 10)
    await pair.standby.members[0].stop()
    return Backups(pair)


async def wait_problem(archive: Backups, text: str) -> None:
    await archive.pair.source.wait_for(lambda: text in archive.status().problem, text, timeout_seconds=121)


async def assert_repaired(archive: Backups, seconds_max: float = 120) -> None:
    """Write until the backup is healthy in a new generation. It must then restore without any flag or warning."""
    with trio.fail_after(seconds_max):
        while not archive.status().gaps or archive.status().problem:
            await archive.write(1)
            await trio.sleep(1)
    assert archive.restore().startswith("Restored revision ")
    await trio.sleep(11)
    assert archive.restored_hash() == machine_of(archive.pair.source).store.hash_kv().hash
    assert (archive.status().gaps, archive.status().problem) == (1, "")


@pytest.mark.parametrize(
    ("name", "fault"),
    [
        ("", "missing"),
        (FIRST, "forbidden"),
        *(
            (f"{FIRST}/{name}", fault)
            for name in ("manifest.json", "snapshot.db.age", "000002.changes.age")
            for fault in ("missing", "truncated", "forbidden")
        ),
    ],
)
async def test_a_backup_that_loses_an_object_takes_a_new_snapshot_within_two_minutes(
    autojump_clock: MockClock, archive: Backups, monkeypatch: pytest.MonkeyPatch, name: str, fault: str
) -> None:
    store = archive.use_objects(monkeypatch)
    archive.use_encryption()
    async with archive.recording(upload_seconds=10):
        await trio.sleep(25)
        damage(store, name, fault)
        await assert_repaired(archive)


@pytest.mark.parametrize(
    ("name", "fault"),
    [("", "deleted"), (FIRST, "deleted"), (f"{FIRST}/000001.changes", "deleted"), (f"{FIRST}/000001.changes", "cut")],
)
async def test_a_backup_of_etcd_recovers_when_it_loses_the_file_that_it_appends_to(
    autojump_clock: MockClock, archive: Backups, name: str, fault: str
) -> None:
    path = Path(archive.path, name)
    with hidden_identity(is_hidden=True):
        async with archive.recording(segment_bytes=1 << 20):
            await archive.write(3)
            if fault == "cut":
                os.truncate(path, 20)
            else:
                (shutil.rmtree if path.is_dir() else os.unlink)(path)  # noqa: ASYNC240 # no time may pass
            await assert_repaired(archive)
            with trio.fail_after(1), pytest.raises(DirectoryInUse):
                await archive.job().run()


async def test_a_backup_is_unhealthy_until_the_new_snapshot_is_saved(
    autojump_clock: MockClock, archive: Backups, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = archive.use_objects(monkeypatch)
    async with archive.recording(upload_seconds=10):
        await trio.sleep(1)
        damage(store, f"{FIRST}/snapshot.db", "missing")
        await archive.pair.source.members[0].stop()
        await wait_problem(archive, f"{FIRST}/snapshot.db is missing")
        assert (archive.status().revision, archive.status().lag_seconds) == (0, float("inf"))
        await archive.pair.source.members[0].start()
        await assert_repaired(archive, 30)


async def test_a_generation_that_dropped_changes_stays_damaged_when_its_files_return(
    autojump_clock: MockClock, archive: Backups, monkeypatch: pytest.MonkeyPatch
) -> None:
    refused = ("generation-",)

    def refuse(method: str, name: str) -> None:
        if method not in ("list", "read") and name.startswith(refused):
            raise OSError(errno.EIO, "InternalError", name)

    store = archive.use_objects(monkeypatch)
    async with archive.recording(upload_seconds=10):
        await trio.sleep(1)
        with damaged(store, f"{FIRST}/snapshot.db", "missing"):
            store.before = refuse
            await wait_problem(archive, f"{FIRST}/snapshot.db is missing")
            await archive.write(3)
            await trio.sleep(20)
        refused = ("generation-000002",)
        await trio.sleep(61)
        assert (archive.status().revision, archive.status().lag_seconds) == (0, float("inf"))
        refused = ()
        await assert_repaired(archive)


async def test_a_destination_that_cannot_be_checked_is_unhealthy_but_costs_no_snapshot(
    autojump_clock: MockClock, archive: Backups, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(method: str, name: str) -> None:
        if method == "list":
            raise PermissionError(errno.EACCES, "AccessDenied", name)

    store = archive.use_objects(monkeypatch)
    async with archive.recording(upload_seconds=10):
        await trio.sleep(1)
        store.before = refuse
        await wait_problem(archive, "AccessDenied")
        assert archive.status().lag_seconds >= 120
        store.before = lambda *_: None
        await trio.sleep(21)
        assert (archive.status().problem, archive.numbers()) == ("", [1])


async def test_a_destination_that_never_lets_a_snapshot_be_read_gets_fewer_and_fewer(
    autojump_clock: MockClock, archive: Backups, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = archive.use_objects(monkeypatch)
    store.forbidden = {f"generation-{number:06}/snapshot.db" for number in range(20)}
    async with archive.recording(upload_seconds=10):
        for _ in range(400):
            await trio.sleep(1)
            assert archive.status().problem
        assert archive.numbers() == [1, 2, 3]
        store.forbidden = set()
        await archive.write(1)
        await trio.sleep(61)
        assert archive.status().problem == ""
    assert archive.restored_hash() == machine_of(archive.pair.source).store.hash_kv().hash


async def test_the_requests_of_the_checks_do_not_grow_with_the_backup(
    autojump_clock: MockClock, archive: Backups, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A listing has a page for each 1,000 files, so the size of a generation is limited too."""
    monkeypatch.setattr("trioetcd.tools.backup.recording.SEGMENTS_MAX", 70)
    store, requests = archive.use_objects(monkeypatch), Counter[str]()
    async with archive.recording(upload_seconds=1):
        await trio.sleep(5)
        store.before = lambda method, _: requests.update([method])
        await trio.sleep(120)
        assert (requests["list"], requests["read"]) == (2 * 2, 2 * 12)  # one listing looks for a newer backup
        await trio.sleep(30)
        assert (archive.numbers(), archive.status().gaps) == ([1, 2], 0)
