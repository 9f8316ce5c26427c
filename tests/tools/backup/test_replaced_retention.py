"""Retention keeps the last generation from before the source was replaced."""

import errno
import json
import re

import pytest
import trio

from tests.tools.backup.backups import Backups
from tests.tools.backup.mistakes import hidden_identity, replace_source
from trioetcd.log import null_logger
from trioetcd.tools.backup.recording import Schedule
from trioetcd.tools.backup.retention import Now, delete_expired

SCHEDULE = {"snapshot_seconds": 1, "retention_seconds": 1.8}


@pytest.fixture
async def archive(pair, monkeypatch):
    archive = Backups(pair)
    archive.use_objects(monkeypatch)
    return archive


def folders(archive):
    return [int(name[-6:]) for name in archive.store.list() if name.startswith("generation-")]


async def record(archive, *, writes):
    """Record for longer than the retention period, and return the last generation."""
    async with archive.recording(**SCHEDULE):
        await archive.write(writes)
        await trio.sleep(4.2 - writes / 10)
    return folders(archive)[-1]


@pytest.mark.parametrize(("is_encrypted", "has_identity"), [(False, True), (True, True), (False, False)])
async def test_the_generation_before_a_wipe_is_kept_and_does_not_affect_other_restores(
    autojump_clock, archive, pair, is_encrypted, has_identity
):
    if is_encrypted:
        archive.use_encryption()
    with hidden_identity(is_hidden=not has_identity):
        last = await record(archive, writes=5)
        before = archive.restored_hash()
        await replace_source(pair, None)
        await record(archive, writes=3)
        await record(archive, writes=0)
    assert folders(archive)[0] == last < folders(archive)[1] - 1
    assert len(folders(archive)) <= 5
    assert archive.restore().startswith("Restored revision 4 ")
    assert archive.restore("--revision=4").startswith("Restored revision 4 ")
    assert f"generation-{last:06}: revisions" in archive.verify(0, "--restore")
    assert json.loads(archive.list("-w", "json").splitlines()[0])["status"] == "kept"
    for output in (archive.list(), archive.restore("--revision=7", code=1)):
        (advice,) = re.findall(r"--generation \d+", output)
        assert archive.restored_hash(*advice.split()) == before


async def test_only_the_generation_before_the_latest_replacement_is_kept(autojump_clock, archive, pair):
    for writes in (5, 3):
        last = await record(archive, writes=writes)
        await replace_source(pair, None)
    await record(archive, writes=1)
    assert folders(archive)[0] == last
    assert [name for name in archive.store.list() if name.startswith("kept")] == [f"kept-{last:06}"]
    assert archive.restore(f"--generation={last}").startswith("Restored revision 4 ")


async def test_an_earlier_generation_is_kept_if_the_last_one_is_damaged(autojump_clock, archive, pair):
    last = await record(archive, writes=5)
    archive.store.objects[f"generation-{last:06}/snapshot.db"] = b"damaged"
    await replace_source(pair, None)
    await record(archive, writes=1)
    assert folders(archive)[0] == last - 1


async def replace_source_and_damage_the_evidence(archive, pair):
    last = folders(archive)[-1]
    await replace_source(pair, None)
    async with archive.recording(**SCHEDULE):
        await trio.sleep(1.2)
        archive.store.objects[f"generation-{last + 1:06}/manifest.json"] = b"damaged"
        await trio.sleep(4)


async def test_a_generation_is_kept_if_damage_hides_the_replacement(autojump_clock, archive, pair):
    last = await record(archive, writes=5)
    before = archive.restored_hash()
    await replace_source_and_damage_the_evidence(archive, pair)
    assert folders(archive)[0] == last
    assert archive.restored_hash(f"--generation={last}") == before
    archive.verify(0, "--restore")


async def test_damage_does_not_displace_the_kept_generation(autojump_clock, archive, pair):
    last = await record(archive, writes=5)
    await replace_source(pair, None)
    await record(archive, writes=1)
    await replace_source_and_damage_the_evidence(archive, pair)
    assert folders(archive)[0] == last


async def test_the_kept_generation_needs_its_key_until_its_folder_is_deleted(autojump_clock, archive, pair):
    archive.use_encryption()
    last = await record(archive, writes=5)
    await replace_source(pair, None)
    old = archive.key.rename(archive.key.with_name("old"))
    archive.use_encryption()
    await record(archive, writes=1)
    assert "needs another --identity" in archive.verify(1)
    archive.verify(0, f"--identity={old}")
    archive.store.delete_folder(f"generation-{last:06}")
    archive.verify(0)


async def test_a_lost_file_of_the_kept_generation_is_reported_until_its_folder_is_deleted(
    autojump_clock, archive, pair
):
    last = await record(archive, writes=5)
    await replace_source(pair, None)
    await record(archive, writes=1)
    archive.store.delete(f"generation-{last:06}/snapshot.db")
    assert "snapshot.db is missing" in archive.verify(1)
    archive.store.delete_folder(f"generation-{last:06}")
    archive.verify(0, "--restore")
    assert "--generation" not in archive.list()


async def test_a_restart_keeps_nothing(autojump_clock, archive):
    archive.use_encryption()
    last = await record(archive, writes=5)
    await record(archive, writes=1)
    assert folders(archive)[0] > last


async def test_a_copy_that_deletes_nothing_still_shows_the_generations_before_the_kept_one(
    autojump_clock, archive, pair
):
    async with archive.recording(snapshot_seconds=1):
        await archive.write(15)
    copy, before = dict(archive.store.objects), archive.restored_hash("--revision=2")
    await replace_source(pair, None)
    await record(archive, writes=0)
    assert 1 not in folders(archive)
    archive.store.objects.update(copy)
    for output in (archive.list(), archive.restore("--revision=2", code=1)):
        assert "--generation 1\n" in output
    assert archive.restored_hash("--generation=1", "--revision=2") == before
    assert "generation-000001: revisions" in archive.verify(0)
    archive.store.delete("generation-000001/snapshot.db")  # as after an interrupted deletion
    assert "generation-000001: expired" in archive.verify(0)


async def record_a_replacement(archive, pair):
    """Record several generations of each source, and expire nothing. Return the first source's last one."""
    async with archive.recording(snapshot_seconds=1):
        await archive.write(15)
    last, before = folders(archive)[-1], archive.restored_hash()
    await replace_source(pair, None)
    async with archive.recording(snapshot_seconds=1):
        await archive.write(3)
        await trio.sleep(4)
    return last, before


def expire(archive):
    """Run retention once, when all generations are older than its period."""
    now, schedule = Now(archive.pair.runtime.now_ms() + 60_000, 60_000), Schedule(**SCHEDULE)
    delete_expired(archive.store, schedule=schedule, now=now, running=None, log=null_logger())


def limit_files(archive, count):
    def refuse(method, _name):
        if method in ("create", "put") and len(archive.store.objects) >= count:
            raise OSError(errno.ENOSPC, "No space left on device")

    archive.store.before = refuse


def check_kept(archive, number, restored_hash):
    assert [name for name in archive.store.list() if name.startswith("kept")] == [f"kept-{number:06}"]
    assert (folders(archive)[0], len(folders(archive))) == (number, 2)
    assert archive.restored_hash(f"--generation={number}") == restored_hash
    archive.verify(0, "--restore")


@pytest.mark.parametrize("name", ["/snapshot.db", "/manifest.json", ""])
async def test_a_refused_read_postpones_the_choice_of_the_kept_generation(autojump_clock, archive, pair, name):
    last, before = await record_a_replacement(archive, pair)
    newest = folders(archive)[-1]
    archive.store.forbidden.add(f"generation-{last:06}{name}")
    for _ in range(2):
        with pytest.raises(OSError, match="403 Forbidden"):
            expire(archive)
        assert folders(archive) == [*range(1, last + 2), newest]
    archive.store.forbidden.clear()
    expire(archive)
    check_kept(archive, last, before)


async def test_a_refused_read_of_a_damaged_generation_does_not_cost_the_intact_one(autojump_clock, archive, pair):
    last, _ = await record_a_replacement(archive, pair)
    before, name = archive.restored_hash(f"--generation={last - 1}"), f"generation-{last:06}/snapshot.db"
    archive.store.objects[name] = b"damaged"
    archive.store.forbidden.add(name)
    with pytest.raises(OSError, match="403 Forbidden"):
        expire(archive)
    archive.store.forbidden.clear()
    expire(archive)
    check_kept(archive, last - 1, before)


async def test_a_destination_that_accepts_no_new_file_expires_generations(autojump_clock, archive):
    async with archive.recording(snapshot_seconds=1):
        await archive.write(25)
    newest = folders(archive)[-1]
    limit_files(archive, 0)
    expire(archive)
    assert folders(archive) == [newest] != [1]
    archive.verify(0, "--restore")


async def test_a_full_destination_makes_room_for_the_mark_of_the_kept_generation(autojump_clock, archive, pair):
    last, before = await record_a_replacement(archive, pair)
    limit_files(archive, len(archive.store.objects))
    expire(archive)
    check_kept(archive, last, before)


@pytest.mark.parametrize("has_identity", [True, False])
async def test_a_replacement_stays_evident_until_its_mark_is_accepted(autojump_clock, archive, pair, has_identity):
    with hidden_identity(is_hidden=not has_identity):
        last, before = await record_a_replacement(archive, pair)
    newest = folders(archive)[-1]
    limit_files(archive, 0)
    for _ in range(2):
        with pytest.raises(OSError, match="No space left"):
            expire(archive)
        assert folders(archive) == [last, last + 1, newest]
    limit_files(archive, 1000)
    expire(archive)
    check_kept(archive, last, before)
