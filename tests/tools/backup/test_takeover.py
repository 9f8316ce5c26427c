"""Of two encrypted backups on one bucket, the newer continues."""

import errno
from contextlib import asynccontextmanager

import pytest
import trio

from tests.tools.backup.backups import Backups
from tests.tools.backup.mistakes import without_takeover
from trioetcd.client.blocks import background
from trioetcd.tools.backup.archive import BackupError
from trioetcd.tools.backup.recording import CHECK_SECONDS


@pytest.fixture
async def archive(pair, monkeypatch):
    monkeypatch.setattr("trioetcd.tools.standby.replicator.HEARTBEAT_SECONDS", 2)
    monkeypatch.setattr("trioetcd.tools.standby.replicator._POLL_SECONDS", 10)
    archive = Backups(pair)
    archive.use_objects(monkeypatch)
    archive.use_encryption()
    return archive


@asynccontextmanager
async def running(archive, exits, name, **options):
    async def run():
        try:
            await archive.job(upload_seconds=10, **options).run()
        except BackupError as error:
            exits[name] = str(error)

    async with background() as nursery:
        nursery.start_soon(run)
        await trio.sleep(2)
        yield


@pytest.mark.parametrize("snapshot_seconds", [1000, 20], ids=["idle", "due for a snapshot"])
async def test_the_older_backup_exits_and_no_object_is_overwritten(autojump_clock, archive, snapshot_seconds):
    exits = {}
    async with running(archive, exits, "older", snapshot_seconds=snapshot_seconds):
        await archive.write(3)
        async with running(archive, exits, "newer"):
            objects = archive.store.objects.copy()
            await trio.sleep(CHECK_SECONDS + 5)
            await archive.write(3)
    assert [*exits] == ["older"]
    assert "generation-000002: run only one backup per destination" in exits["older"]
    assert archive.numbers() == [1, 2]
    assert objects.items() <= archive.store.objects.items()
    assert archive.restore().startswith("Restored revision 8 ")
    assert archive.restore("--revision=3").startswith("Restored revision 3 ")


@pytest.mark.parametrize("is_finished", [False, True])
async def test_the_older_backup_continues_until_the_newer_has_saved_its_snapshot(autojump_clock, archive, is_finished):
    """The older one starts a later generation meanwhile, which does not make it the newer backup."""

    def fail_upload(method, name):
        if method == "put" and name.startswith("generation-000002"):
            raise OSError(errno.EIO, "timed out", name)

    exits, archive.store.before = {}, fail_upload
    async with running(archive, exits, "older", snapshot_seconds=50), running(archive, exits, "newer"):
        await trio.sleep(CHECK_SECONDS + 5)
        assert (exits, archive.numbers()) == ({}, [1, 2, 3])
        if is_finished:
            archive.store.before = lambda *_: None
        await trio.sleep(CHECK_SECONDS + 5)
    assert [*exits] == ["older"] * is_finished


@pytest.mark.parametrize("is_encrypted", [False, True])
async def test_a_backup_continues_where_two_have_written(autojump_clock, archive, is_encrypted):
    """The last generation belongs to the older of the two, so an unencrypted backup resumes that one."""
    exits, encrypt, archive.encrypt = {}, archive.encrypt, None
    with without_takeover():
        async with running(archive, exits, "older", snapshot_seconds=15):
            archive.encrypt = encrypt
            async with running(archive, exits, "newer"):
                await archive.write(3)
            await trio.sleep(22)
    assert [archive.generation(number).manifest.history for number in archive.numbers()] == [1, 2, 1]
    archive.encrypt = encrypt if is_encrypted else None
    async with running(archive, exits, "next"):
        await trio.sleep(CHECK_SECONDS + 5)
        await archive.write(1)
    assert not exits
    assert archive.restore().startswith("Restored revision 6 ")
