"""The advice in the errors of the `backup` commands works in the state that printed it."""

import re
import sys
import tomllib

import pytest
import trio
from trio.testing import MockClock

from tests.harness.object_storage import new_key
from tests.harness.servers import REPOSITORY
from tests.tools.backup.backups import Backups
from tests.tools.standby.rig import Pair, machine_of
from trioetcd.cli.stores import open_store
from trioetcd.storage.disk.filesystem import DirectoryInUse
from trioetcd.tools.backup.archive import BackupError
from trioetcd.tools.backup.stores.encryption import encrypt_to


@pytest.fixture
async def archive(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> Backups:
    for module in ("restoring", "browsing"):
        monkeypatch.setattr(f"trioetcd.cli.backup.{module}.real_runtime", lambda: pair.runtime)
    return Backups(pair)


async def record(archive: Backups) -> None:
    async with archive.recording(upload_seconds=1):
        await archive.write(2)
        await trio.sleep(1.5)


def is_current(archive: Backups) -> bool:
    return archive.restored_hash() == machine_of(archive.pair.source).store.hash_kv().hash


@pytest.mark.parametrize(
    ("identity", "advice"),
    [
        ("none", "pass the private key with --identity"),
        ("another key", "needs another --identity"),
        ("the key itself", "takes a file, not the key itself"),
        ("the public key", "must contain age private keys"),
    ],
)
async def test_an_encrypted_backup_is_restored_with_the_file_of_its_private_key(
    autojump_clock: MockClock, archive: Backups, identity: str, advice: str
) -> None:
    archive.use_encryption()
    await record(archive)
    right, other = archive.read_flags, archive.key.with_name("other")
    public = new_key(other)
    if identity == "the public key":
        other.write_text(public)
    value = archive.key.read_text().split()[-1] if identity == "the key itself" else other
    archive.read_flags = [] if identity == "none" else [f"--identity={value}"]
    assert advice in archive.restore(code=1)
    archive.read_flags = right
    assert is_current(archive)


async def test_the_content_of_a_key_file_is_not_printed_if_it_is_passed_as_its_name(
    autojump_clock: MockClock, archive: Backups
) -> None:
    """As in `--identity "$(cat backup.key)"`. `age-keygen` writes comments before the key."""
    archive.use_encryption()
    key = archive.key.read_text().split()[-1]
    archive.read_flags = [f"--identity=# created: 2027-01-31T23:59:00Z\n{key}"]
    output = archive.restore(code=1)
    assert key not in output
    assert "takes a file, not the key itself" in output


async def test_a_backup_whose_key_was_rotated_is_verified_with_both_keys(
    autojump_clock: MockClock, archive: Backups
) -> None:
    archive.use_encryption()
    await record(archive)
    old = archive.key.rename(archive.key.with_name("old"))
    archive.use_encryption()
    await record(archive)
    assert "needs another --identity" in archive.verify(1)
    assert "The hash matches" in archive.verify(0, f"--identity={old}", "--restore")


async def test_a_backup_continues_in_an_encrypted_destination_once_it_has_a_recipient(
    autojump_clock: MockClock, archive: Backups
) -> None:
    public = new_key(archive.key)
    archive.encrypt, archive.read_flags = encrypt_to([public]), [f"--identity={archive.key}"]
    await record(archive)
    archive.encrypt = None
    with pytest.raises(BackupError, match="is encrypted: pass --recipient"):
        await archive.job().run()
    archive.encrypt = encrypt_to([public])
    await record(archive)
    assert is_current(archive)
    assert "Restored revision 3 " in archive.restore("--revision=3")


@pytest.mark.parametrize("remedy", ["stop that process", "its own directory"])
async def test_a_second_backup_runs_after_the_first_or_in_another_directory(
    autojump_clock: MockClock, archive: Backups, pair: Pair, remedy: str
) -> None:
    second = Backups(pair)
    async with archive.recording():
        with pytest.raises(DirectoryInUse, match=remedy):
            await second.job().run()
        if remedy == "its own directory":
            second.path = archive.path.with_name("second")
            second.store = open_store(str(second.path))
            await record(second)
    if remedy == "stop that process":
        await record(second)
    assert is_current(archive)
    assert is_current(second)


async def test_the_examples_in_the_errors_about_times_are_accepted(autojump_clock: MockClock, archive: Backups) -> None:
    async with archive.recording():
        await archive.write(1)
        local = archive.now().removesuffix("Z")
        await archive.write(9)
    for zone in re.findall(r"add the time zone, such as (\S+) or (\S+)", archive.restore(f"--time={local}", code=1))[0]:
        assert archive.log(f"--since={local}{zone}").count(" put ") >= 9
    assert "Restored revision 3 " in archive.restore(f"--time={local}Z")
    for output in (archive.restore("--time=yesterday", code=1), archive.log("--since=yesterday", code=1)):
        examples = re.findall(r"such as ([\w:-]+)", output)
        assert examples
        for example in examples:
            archive.log(f"--since={example}")


@pytest.mark.parametrize("is_encrypted", [False, True])
@pytest.mark.parametrize("wrong_host", ["backup", "monitor"])
async def test_verify_passes_once_the_wrong_clock_is_corrected(
    autojump_clock: MockClock, archive: Backups, monkeypatch: pytest.MonkeyPatch, wrong_host: str, is_encrypted: bool
) -> None:
    """An encrypted backup starts a new generation when it restarts, and the previous one keeps its times."""
    runtime = archive.pair.runtime
    if is_encrypted:
        archive.use_encryption()
    with monkeypatch.context() as patch:
        if wrong_host == "backup":
            patch.setattr(archive, "clock_error_seconds", 86400)
        else:
            slow = runtime._replace(wall_seconds=lambda: runtime.wall_seconds() - 86400)
            patch.setattr("trioetcd.cli.backup.restoring.real_runtime", lambda: slow)
        await record(archive)
        assert "check both hosts' clocks" in archive.verify(1, "--max-age=5s")
    await record(archive)
    archive.verify(0, "--max-age=5s")
    assert is_current(archive)
    await trio.sleep(6)
    assert "the backup is stale" in archive.verify(1, "--max-age=5s")


@pytest.mark.parametrize("is_encrypted", [False, True])
@pytest.mark.parametrize("writes", [0, 2])
async def test_verify_passes_once_the_clock_of_a_running_backup_is_corrected(
    autojump_clock: MockClock, archive: Backups, writes: int, is_encrypted: bool
) -> None:
    if is_encrypted:
        archive.use_encryption()
    archive.clock_error_seconds = 86400
    async with archive.recording(upload_seconds=1):
        await trio.sleep(3)
        assert "check both hosts' clocks" in archive.verify(1, "--max-age=5s")
        archive.clock_error_seconds = 0
        await archive.write(writes)
        await trio.sleep(65)
        archive.verify(0, "--max-age=5s")
    assert is_current(archive)


@pytest.mark.parametrize(("package", "importer"), [("pyrage", "encryption"), ("obstore", "bucket")])
async def test_the_extra_that_the_error_names_has_the_missing_package(
    autojump_clock: MockClock, archive: Backups, monkeypatch: pytest.MonkeyPatch, package: str, importer: str
) -> None:
    archive.use_encryption()
    await record(archive)
    with monkeypatch.context() as patch:
        for name in [name for name in sys.modules if name.partition(".")[0] == package]:
            patch.delitem(sys.modules, name)
        patch.setitem(sys.modules, package, None)
        patch.delitem(sys.modules, f"trioetcd.tools.backup.stores.{importer}", raising=False)
        patch.setattr(archive, "path", "s3://bucket" if importer == "bucket" else archive.path)
        (extra,) = re.findall(rf"needs {package}, from trioetcd\[(\w+)\]", archive.verify(1))
    extras = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    assert any(requirement.startswith(package) for requirement in extras[extra])
    assert is_current(archive)
