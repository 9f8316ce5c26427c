"""A backup notices a replaced source, and never mistakes its own restart for one."""

import re
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from io import BufferedIOBase
from random import Random

import pytest
import trio
from trio.testing import MockClock

from tests.tools.backup.backups import Backups
from tests.tools.backup.mistakes import hidden_identity, replace_source, run_seed, without_takeover
from tests.tools.standby.rig import Pair, machine_of, save_snapshot, start_again, stop_all
from trioetcd.client import connect
from trioetcd.client.blocks import background
from trioetcd.testing.member import _dial
from trioetcd.tools.backup.recording import Schedule
from trioetcd.tools.backup.retention import Now, delete_expired
from trioetcd.tools.standby.source import Source

REPLACED = "wiped, restored or replaced"


@pytest.fixture(params=["trioetcd", "etcd"])
def has_identity(request: pytest.FixtureRequest) -> object:
    with hidden_identity(is_hidden=request.param == "etcd"):
        yield request.param == "trioetcd"


@pytest.fixture(params=["encrypted", "plain"])
async def archive(pair: Pair, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Backups:
    archive = Backups(pair)
    archive.use_objects(monkeypatch)
    if request.param == "encrypted":
        archive.use_encryption()
    return archive


@pytest.fixture
def earlier_writers() -> object:
    """Two backups of an earlier release keep running, and what they have written must stay readable."""
    with without_takeover():
        yield


async def overtake(pair: Pair, revision: int) -> None:
    while (await pair.source_client.put("other", "history")).header.revision < revision:
        pass


@pytest.mark.parametrize("compacted", [0, 5, 9])
async def test_a_source_that_was_wiped_and_overtook_the_backup_is_not_restored_by_default(
    autojump_clock: MockClock, archive: Backups, pair: Pair, has_identity: bool, compacted: int
) -> None:
    async with archive.recording():
        await archive.write(3)
    await replace_source(pair, None)
    await overtake(pair, 9)
    if compacted:
        await pair.source_client.compact(compacted, physical=True)
    async with archive.recording():
        await trio.sleep(2)
    if has_identity or compacted == 9:
        assert archive.status().gaps == 1
    for output in (archive.restore(code=1), archive.verify(1, "--restore")):
        assert (REPLACED if has_identity or compacted < 9 else "cannot tell") in output
        assert "choose one with --generation" in output
    for number, last in re.findall(r"generation-0*(\d+): revisions \d+ to (\d+)", archive.restore(code=1)):
        assert f"Restored revision {last} " in archive.restore(f"--generation={number}")
        assert "The hash matches" in archive.verify(0, "--restore", f"--generation={number}")
    assert "Restored revision 5 " in archive.restore("--generation=1")


async def test_a_source_that_was_restored_from_an_older_snapshot_is_not_restored_silently(
    autojump_clock: MockClock, archive: Backups, pair: Pair, has_identity: bool
) -> None:
    async with archive.recording():
        older = await save_snapshot(pair.source_client, pair.snapshot.with_name("older"))
        await archive.write(3)
    await replace_source(pair, older)
    await overtake(pair, 9)
    await pair.source_client.compact(9, physical=True)
    async with archive.recording():
        await trio.sleep(2)
    if has_identity:
        assert REPLACED in archive.restore(code=1)
    else:
        assert "Warning: the backup cannot confirm" in archive.restore()


@pytest.mark.parametrize(("writes", "compacts"), [(0, False), (0, True), (3, False), (3, True)])
async def test_an_ordinary_restart_is_not_a_replacement(
    autojump_clock: MockClock, archive: Backups, pair: Pair, has_identity: bool, writes: int, compacts: bool
) -> None:
    (member,) = pair.source.members
    for _ in range(2):
        async with archive.recording():
            await archive.write(1)
            await trio.sleep(1)
            await member.stop()
            await member.start()
            await trio.sleep(5)
            await archive.write(1)
        await archive.write(writes)
        if compacts:
            await pair.source_client.compact((await pair.source_client.get("k")).header.revision, physical=True)
    output = archive.restore()
    assert f"Restored revision {6 + writes} " in output
    assert ("cannot confirm" in output) == (bool(writes) and compacts and not has_identity)
    assert archive.status().gaps == (bool(writes) and compacts and archive.encrypt is None)
    assert REPLACED not in archive.verify(0, "--restore")
    assert "Restored revision 4 " in archive.restore("--revision=4")


@pytest.mark.parametrize("survivor", ["old", "new"])
@pytest.mark.parametrize("archive", ["encrypted"], indirect=True)
async def test_a_redeployment_during_which_two_backups_run_is_not_a_replacement(
    autojump_clock: MockClock, archive: Backups, has_identity: bool, survivor: str
) -> None:
    scopes = {"old": trio.CancelScope(), "new": trio.CancelScope()}

    async def run(name: str) -> None:
        with scopes[name]:
            await archive.job(upload_seconds=1).run()

    async with background() as nursery:
        for name in scopes:
            nursery.start_soon(run, name)
            await archive.write(20)
        scopes["new" if survivor == "old" else "old"].cancel()
        await archive.write(20)
    assert archive.restore().startswith("Restored revision 62 ")
    assert "Restored revision 30 " in archive.restore("--revision=30")


@pytest.fixture
def racing_starts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each backup looks for a previous generation before any is complete."""
    monkeypatch.setattr("trioetcd.tools.backup.job.Backup._read_previous", lambda _: None)


@pytest.mark.usefixtures("racing_starts")
@pytest.mark.parametrize("survivor", [0, 1])
@pytest.mark.parametrize("has_election", [False, True])
@pytest.mark.parametrize("archive", ["encrypted"], indirect=True)
async def test_two_backups_that_start_together_on_an_empty_destination_have_one_history(
    autojump_clock: MockClock, archive: Backups, pair: Pair, survivor: int, has_election: bool
) -> None:
    scopes = [trio.CancelScope(), trio.CancelScope()]

    async def run(scope: trio.CancelScope) -> None:
        with scope:
            await archive.job(upload_seconds=1).run()

    async with background() as nursery:
        for scope in scopes:
            nursery.start_soon(run, scope)
            await trio.sleep(2)
        scopes[1 - survivor].cancel()
        if has_election:
            await stop_all(pair.source)
            await start_again(pair.source)
        await archive.write(5)
        await trio.sleep(5)
    assert [archive.generation(number).manifest.previous for number in archive.numbers()] == [0, 0]
    assert archive.restore().startswith("Restored revision 7 ")


@pytest.mark.usefixtures("racing_starts")
@pytest.mark.parametrize("is_wiped", [False, True], ids=["restored", "wiped"])
@pytest.mark.parametrize("archive", ["encrypted"], indirect=True)
async def test_a_backup_that_missed_the_previous_generation_does_not_hide_a_replacement(
    autojump_clock: MockClock, archive: Backups, pair: Pair, is_wiped: bool
) -> None:
    async with archive.recording(upload_seconds=1):
        await archive.write(3)
    await replace_source(pair, None if is_wiped else pair.snapshot)
    await archive.write(10)
    async with archive.recording(upload_seconds=1):
        pass
    assert archive.restore().startswith("Warning: the backup cannot confirm")


@pytest.mark.parametrize("is_restored", [False, True])
@pytest.mark.parametrize(("before", "after"), [(0, 1), (1, 9), (9, 1)])
@pytest.mark.parametrize("archive", ["encrypted"], indirect=True)
async def test_a_backup_that_resumes_is_compared_with_what_a_second_one_recorded_meanwhile(
    autojump_clock, archive, pair, monkeypatch, has_identity, is_restored, before, after
):
    """The first backup compares the source only with its own last generation. The source's writes continue that."""
    async with archive.recording():
        await archive.write(3)
    remembered = archive.job()._read_previous()
    older = await save_snapshot(pair.source_client, pair.snapshot.with_name("older"))
    async with archive.recording():
        for _ in range(5):
            await pair.source_client.put("second", "backup")
    if is_restored:
        await replace_source(pair, older)
    await archive.write(before)
    monkeypatch.setattr("trioetcd.tools.backup.job.Backup._read_previous", lambda _: remembered)
    async with archive.recording():
        await archive.write(after)
    output = archive.restore(code=None)
    if is_restored:
        assert (REPLACED if before < 5 else "cannot confirm") in output
        assert "generation-000002" in output
    else:
        assert f"Restored revision {10 + before + after} " in output
        assert output.startswith("Restored") == has_identity


@asynccontextmanager
async def cut_off_backup(archive, pair, *, snapshot_seconds):
    """Run a backup that loses the source at revision 5. Yield a snapshot of that state, and a way to reconnect."""
    network, (member,) = pair.source.network, pair.source.members
    dial = partial(_dial, network.host("first"))
    options = {"open_stream": dial, "random": Random(0), "retry_seconds": 5, "transport": "grpc"}
    async with connect([member.client_url], **options) as client, background() as nursery:
        first = Backups(pair._replace(source_client=client))
        first.store, first.encrypt = archive.store, archive.encrypt
        nursery.start_soon(first.job(upload_seconds=1, snapshot_seconds=snapshot_seconds).run)
        await trio.sleep(1)
        await archive.write(3)
        await trio.sleep(3)
        older = await save_snapshot(pair.source_client, pair.snapshot.with_name("older"))
        network.block_dials("first", member.name)
        await member.stop()
        await member.start()
        await pair.source_client.get("reconnect")
        yield older, partial(network.block_dials, "first", member.name, is_blocked=False)


async def record_meanwhile(archive, pair, *, unseen):
    """Let a second backup start after `unseen` writes, and record up to revision 15."""
    for _ in range(unseen):
        await pair.source_client.put("second", "backup")
    async with archive.recording(upload_seconds=1):
        for _ in range(10 - unseen):
            await pair.source_client.put("second", "backup")
        await trio.sleep(2)


@pytest.mark.usefixtures("earlier_writers")
@pytest.mark.parametrize("is_restored", [False, True])
@pytest.mark.parametrize("rotates", [False, True])
@pytest.mark.parametrize(("unseen", "writes"), [(0, 0), (0, 2), (0, 20), (5, 2)])
@pytest.mark.parametrize("archive", ["encrypted"], indirect=True)
async def test_a_backup_that_reconnects_is_compared_with_what_a_second_one_recorded_meanwhile(
    autojump_clock, archive, pair, is_restored, rotates, unseen, writes
):
    """The source is restored to the first backup's last revision, so that one sees no gap."""
    async with cut_off_backup(archive, pair, snapshot_seconds=60 if rotates else 10_000) as (older, reconnect):
        await record_meanwhile(archive, pair, unseen=unseen)
        if is_restored:
            await replace_source(pair, older)
        reconnect()
        await trio.sleep(70)
        await archive.write(writes)
        await trio.sleep(3)
    assert len(archive.numbers()) == 2 + rotates
    if not is_restored:
        assert archive.restore().startswith(f"Restored revision {15 + writes} ")
        return
    for output in (archive.restore(code=1), archive.verify(1, "--restore")):
        assert "two backups recorded different data" in output
    offered = re.findall(r"generation-0*(\d+): revisions \d+ to (\d+)", archive.restore(code=1))
    assert {int(last) for _, last in offered} == {15, 5 + writes}
    for number, last in offered:
        assert f"Restored revision {last} " in archive.restore(f"--generation={number}")


@pytest.mark.usefixtures("earlier_writers")
@pytest.mark.parametrize("is_restored", [False, True])
@pytest.mark.parametrize("archive", ["encrypted"], indirect=True)
async def test_a_second_backup_is_still_compared_after_the_first_ones_generation_has_expired(
    autojump_clock, archive, pair, is_restored
):
    async with cut_off_backup(archive, pair, snapshot_seconds=10_000) as (older, reconnect):
        await record_meanwhile(archive, pair, unseen=0)
        if is_restored:
            await replace_source(pair, older)
        await trio.sleep(100)
        await archive.write(3)
        await pair.source_client.compact(8, physical=True)
        reconnect()
        await trio.sleep(15)
        await archive.write(2)
        await trio.sleep(3)
    schedule, now = Schedule(snapshot_seconds=1000, retention_seconds=100), Now(pair.runtime.now_ms(), 0)
    delete_expired(archive.store, schedule=schedule, now=now, running=3, log=pair.runtime.log)
    assert archive.numbers() == [2, 3]
    if is_restored:
        assert REPLACED in archive.restore(code=1)
    else:
        assert archive.restore().startswith("Restored revision 20 ")


@pytest.mark.parametrize("archive", ["encrypted"], indirect=True)
async def test_a_damaged_identity_does_not_make_two_overlapping_backups_contradict_each_other(
    autojump_clock, archive, pair
):
    """The first backup follows a restore that loses nothing, and only its damaged identity has that marker."""
    async with archive.recording(upload_seconds=1):
        await archive.write(3)
        await trio.sleep(3)
        await replace_source(pair, await save_snapshot(pair.source_client, pair.snapshot.with_name("current")))
        await trio.sleep(5)
        await archive.write(3)
        await trio.sleep(3)
        async with archive.recording(upload_seconds=1):
            await archive.write(3)
            await trio.sleep(3)
    assert archive.numbers() == [1, 2]
    newest = max(name for name in archive.generation(1).names if name.startswith("history-"))
    archive.store.delete(f"generation-000001/{newest}")
    archive.store.create(f"generation-000001/{newest}", b"damaged")
    assert archive.restore().startswith("Restored revision 11 ")


@pytest.mark.parametrize("recovery", ["force", "restore"])
@pytest.mark.parametrize("is_running", [False, True], ids=["restarted backup", "running backup"])
async def test_a_recovery_that_loses_nothing_is_not_a_replacement(
    autojump_clock: MockClock, archive: Backups, pair: Pair, recovery: str, is_running: bool
) -> None:
    """The first revisions that the backup receives afterward belong to a branch that it has not stored yet."""

    async def recover_and_write() -> None:
        (member,) = pair.source.members
        if recovery == "restore":
            await replace_source(pair, await save_snapshot(pair.source_client, pair.snapshot))
        else:
            await member.stop()
            member.config = replace(member.config, force_new_cluster=True)
            await member.start()
        for _ in range(3):
            await member.client.put("later", "value")

    async with archive.recording(upload_seconds=1):
        await archive.write(3)
        await trio.sleep(2)
        if is_running:
            await recover_and_write()
            await trio.sleep(70)  # longer than the pause between unplanned snapshots
    if not is_running:
        await recover_and_write()
        async with archive.recording(upload_seconds=1):
            await trio.sleep(5)
    assert archive.restore().startswith(f"Restored revision {machine_of(pair.source).store.revision} ")


@pytest.mark.parametrize("seed", range(4))
def test_operator_mistakes_are_detected_and_restarts_are_not_mistaken_for_them(seed: int) -> None:
    assert run_seed(seed)["restores"]


@pytest.mark.parametrize("archive", ["encrypted"], indirect=True)
async def test_an_upgrade_is_not_a_gap_although_the_earlier_release_did_not_publish_its_last_revision(
    autojump_clock: MockClock, archive: Backups, pair: Pair
) -> None:
    await replace_source(pair, None)
    with hidden_identity(is_hidden=True):
        async with archive.recording():
            await archive.write(3)
    objects, manifest = archive.store.objects, "generation-000001/manifest.json"
    for name in [name for name in objects if ".has-" in name]:
        del objects[name]
    objects[manifest] = objects[manifest].replace(b',"has_summaries":true', b"")
    async with archive.recording():
        await archive.write(1)
    assert ("Restored revision 5 " in archive.restore(), archive.status().gaps) == (True, 0)


@pytest.mark.parametrize("archive", ["encrypted"], indirect=True)
async def test_retention_keeps_a_generation_that_outlasted_the_next_one(
    autojump_clock: MockClock, archive: Backups, pair: Pair
) -> None:
    async with archive.recording():
        async with archive.recording():
            await archive.write(1)
        await archive.write(5)
    await pair.source.members[0].stop()
    async with archive.recording(retention_seconds=0.1):
        pass
    assert "Restored revision 8 from generation-000001" in archive.restore()


@pytest.mark.parametrize("archive", ["encrypted"], indirect=True)
async def test_a_snapshot_from_a_lagging_member_is_not_a_replacement(
    autojump_clock: MockClock, archive: Backups, pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Members serve snapshots without a leader, so a failover just before the download can reach a stale one."""

    async def download_stale(_: Source, file: BufferedIOBase) -> None:
        patch.undo()
        file.write(stale)
        file.flush()
        await trio.lowlevel.checkpoint()

    stale = (await save_snapshot(pair.source_client, pair.snapshot.with_name("stale"))).read_bytes()
    async with archive.recording():
        await archive.write(3)
    with monkeypatch.context() as patch:
        patch.setattr(Source, "download", download_stale)
        async with archive.recording():
            await archive.write(20)
    assert archive.restore().startswith("Restored revision 25 ")
