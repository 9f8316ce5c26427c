"""A damaged or unreadable object affects only the restores that need it, and never hides a newer or another source.

Each test tries every fault on every object of a backup with four generations:

    1, 2   the first run, with a scheduled snapshot and an election
    3, 4   the second run, after a compaction or a wipe, with a scheduled snapshot
"""

import re
from collections.abc import Iterator
from contextlib import nullcontext
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from tests.tools.backup.backups import Backups, hash_of
from tests.tools.backup.damage import damage, damaged, every_damage
from tests.tools.backup.mistakes import hidden_identity, replace_source
from tests.tools.standby.rig import Pair, machine_of, start_again, stop_all
from trioetcd.storage.engine.memory import MemoryEngine
from trioetcd.tools.backup.archive import BackupError

CHOOSE = "with --generation"
variants = pytest.mark.parametrize(("has_identity", "is_encrypted"), [(True, True), (False, False)], indirect=True)


@pytest.fixture
def has_identity(request: pytest.FixtureRequest) -> Iterator[bool]:
    with hidden_identity(is_hidden=not request.param):
        yield request.param


@pytest.fixture
def is_encrypted(request: pytest.FixtureRequest, archive: Backups) -> bool:
    if request.param:
        archive.use_encryption()
    return request.param


@pytest.fixture
async def archive(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> Backups:
    """Restores rebuild the database in memory, because these tests run thousands."""
    monkeypatch.setattr("trioetcd.storage.engine.leveldb.LevelEngine.open", lambda *_, **__: MemoryEngine())
    monkeypatch.setattr("trioetcd.cli.backup.restoring.scratch_directory", lambda _: nullcontext(Path()))
    await pair.standby.members[0].stop()
    archive = Backups(pair)
    archive.use_objects(monkeypatch)
    return archive


async def record(archive: Backups, *, is_wiped: bool) -> dict[int, tuple[int, int]]:
    """Return, for each generation, a revision that the next one does not start with, and the source's hash there."""
    pair, points = archive.pair, {}

    async def write(number: int) -> None:
        await pair.source.wait_for(lambda: number in archive.numbers(), "a snapshot", timeout_seconds=30)
        await trio.sleep(0.5)
        revision = (await pair.source_client.put("k", f"{number}")).header.revision
        points[number] = (revision, machine_of(pair.source).store.hash_kv().hash)
        await pair.source_client.put(f"last of {number}", "v")

    await replace_source(pair, None)
    async with archive.recording(snapshot_seconds=8, upload_seconds=4):
        await stop_all(pair.source)
        await start_again(pair.source)
        await write(1)
        await write(2)
    if is_wiped:
        await replace_source(pair, None)
    else:
        await archive.write(2)
        await pair.source_client.compact(machine_of(pair.source).store.revision)
    async with archive.recording(snapshot_seconds=2, upload_seconds=4):
        await write(3)
        await write(4)
    assert archive.numbers() == [1, 2, 3, 4]
    return points


def needed_by(archive: Backups, number: int, revision: int | None = None) -> set[str]:
    """Return the folder, the manifest, the snapshot and the segments up to the one with `revision`."""
    generation = archive.generation(number)
    manifest = generation.manifest
    last = generation.segment_count if revision is None else generation.last_segment_for(revision)
    names = ["manifest.json", manifest.snapshot_name, *map(manifest.segment_name, range(1, last + 1))]
    return {generation.name, *(f"{generation.name}/{name}" for name in names)}


def evidence_of_the_break(archive: Backups) -> set[str]:
    """Without an identity, a restore compares the witness with the revision that generation 2 ends with."""
    earlier, later = archive.generation(2), archive.generation(3)
    segment = earlier.manifest.segment_name(earlier.last_segment_for(earlier.end.revision))
    files = {earlier: ["manifest.json", segment], later: ["manifest.json", later.manifest.witness_name]}
    return {earlier.name, later.name} | {f"{one.name}/{name}" for one, names in files.items() for name in names}


def restores(archive: Backups, expected_hash: int, *flags: str) -> tuple[bool, str]:
    output = archive.restore(*flags, code=None)
    if archive.output.exists():
        assert hash_of(archive.output) == expected_hash, output
    return archive.output.exists(), output


@variants
async def test_damage_affects_only_the_restores_that_need_the_object(
    autojump_clock: MockClock, archive: Backups, pair: Pair, has_identity: bool, is_encrypted: bool
) -> None:
    points = await record(archive, is_wiped=False)
    kinds = {re.sub(r"[\d-]|\.age", "", name.rpartition("/")[2]) for name in archive.store.objects}
    evidence = "history" if has_identity else "witness"
    assert kinds >= {"manifest.json", "snapshot.db", "snapshot.sha", ".changes", ".has", ".end", evidence}
    latest = machine_of(pair.source).store.hash_kv().hash
    needed = {number: needed_by(archive, number, revision) for number, (revision, _) in points.items()}
    needed_by_latest = needed_by(archive, 4)
    may_hide = set() if has_identity else evidence_of_the_break(archive)
    for name, fault in every_damage(archive.store):
        with damaged(archive.store, name, fault):
            is_restored, output = restores(archive, latest)
            assert is_restored == (name not in needed_by_latest | may_hide), (name, fault, output)
            assert is_restored or (name in output and CHOOSE in output), (name, fault, output)
            for number, (revision, expected) in points.items():
                is_restored, output = restores(archive, expected, f"--revision={revision}")
                if not is_restored and name not in needed[number]:
                    # Nothing is known about a folder that cannot be listed, so it could have any revision.
                    assert ("/" not in name, CHOOSE in output) == (True, True), (name, fault, output)
                    is_restored, _ = restores(archive, expected, f"--revision={revision}", f"--generation={number}")
                assert is_restored or (name in needed[number] and name in output), (name, fault, output)


@variants
async def test_damage_never_hides_a_wiped_source(
    autojump_clock: MockClock, archive: Backups, has_identity: bool, is_encrypted: bool
) -> None:
    points = await record(archive, is_wiped=True)
    needed = {number: needed_by(archive, number, points[number][0]) for number in (2, 4)}
    assert points[1][0] == points[3][0]
    for name, fault in [*every_damage(archive.store), ("generation-000003", "missing")]:
        with damaged(archive.store, name, fault):
            for flags in ([], [f"--revision={points[1][0]}"]):
                assert CHOOSE in (output := archive.restore(*flags, code=1)), (name, fault, output)
            number = 2 if name in needed[4] else 4
            revision, expected = points[number]
            assert restores(archive, expected, f"--revision={revision}", f"--generation={number}")[0], (name, fault)


@pytest.mark.parametrize(
    ("has_identity", "is_encrypted", "is_wiped"),
    [(True, False, False), (True, True, True), (False, False, True)],
    indirect=["has_identity", "is_encrypted"],
)
async def test_a_backup_starts_despite_any_damage_and_its_state_is_restorable(
    autojump_clock: MockClock, archive: Backups, pair: Pair, has_identity: bool, is_encrypted: bool, is_wiped: bool
) -> None:
    """If the source is wiped while the backup is stopped, the damage must not hide that either."""
    await record(archive, is_wiped=False)
    if is_wiped:
        await replace_source(pair, None)
        await archive.write(20)
    for name, fault in every_damage(archive.store):
        with damaged(archive.store, name, fault):
            async with archive.recording(upload_seconds=1):
                await pair.source_client.put("k", f"{name} {fault}")
                await trio.sleep(1.2)
                assert archive.status().problem == "", (name, fault)
            expected = machine_of(pair.source).store.hash_kv().hash
            is_restored, output = restores(archive, expected)
            if is_wiped:
                assert not is_restored, (name, fault, output)
            elif has_identity:
                assert is_restored or name == "generation-000004", (name, fault, output)
            if not is_restored:
                assert CHOOSE in output, (name, fault, output)
                assert restores(archive, expected, f"--generation={archive.numbers()[-1]}")[0], (name, fault)


@pytest.mark.parametrize(("has_identity", "is_encrypted"), [(True, False), (False, True)], indirect=True)
async def test_verify_names_each_unreadable_object_and_list_and_log_show_the_rest(
    autojump_clock: MockClock, archive: Backups, has_identity: bool, is_encrypted: bool
) -> None:
    await record(archive, is_wiped=False)
    for name, data in [*archive.store.objects.items()]:
        if data and name.startswith(("generation-000001/history", "generation-000003/")) and "sha256" not in name:
            with damaged(archive.store, name, "forbidden"):
                assert f"{name} cannot be read (403 Forbidden)" in archive.verify(1)
                assert "generation-000004: revisions" in archive.list()
                assert "last of 4" in archive.log(code=None)


async def test_a_damaged_manifest_does_not_let_a_backup_write_plaintext_to_an_encrypted_destination(
    autojump_clock: MockClock, archive: Backups
) -> None:
    archive.use_encryption()
    async with archive.recording():
        await archive.write(1)
    damage(archive.store, "generation-000001/manifest.json", "truncated")
    archive.encrypt = None
    with trio.fail_after(5), pytest.raises(BackupError, match="is encrypted: pass --recipient"):
        await archive.job().run()


async def test_damage_does_not_hide_a_generation_that_outlasted_the_newest(
    autojump_clock: MockClock, archive: Backups
) -> None:
    archive.use_encryption()
    async with archive.recording():
        async with archive.recording():
            await archive.write(1)
        await archive.write(5)
    damage(archive.store, "generation-000001/manifest.json", "forbidden")
    assert CHOOSE in archive.restore(code=1)
    assert "Restored revision 3 " in archive.restore("--generation=2")


@pytest.mark.parametrize("fault", ["missing", "forbidden"])
async def test_retention_deletes_old_generations_despite_a_damaged_one(
    autojump_clock: MockClock, archive: Backups, fault: str
) -> None:
    async with archive.recording(snapshot_seconds=1, upload_seconds=1):
        await archive.write(25)
    damage(archive.store, "generation-000001/manifest.json", fault)
    async with archive.recording(retention_seconds=0.1):
        pass
    assert archive.numbers() == [3]
    for mark in [name for name in archive.store.objects if name.startswith("expiring")]:
        with damaged(archive.store, mark, fault):
            assert archive.restore().startswith("Restored revision 27 ")
