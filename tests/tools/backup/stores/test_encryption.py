"""Backups that are encrypted with age."""

import errno
import sys
from io import BytesIO
from pathlib import Path

import pytest
import trio
from click.testing import CliRunner
from trio.testing import MockClock

from tests.harness.object_storage import new_key
from tests.tools.backup.backups import Backups
from tests.tools.standby.rig import Pair, machine_of, start_from
from trioetcd.cli.backup.commands import backup
from trioetcd.tools.backup.archive import BackupError
from trioetcd.tools.backup.stores.directory import Directory
from trioetcd.tools.backup.stores.encryption import decrypt_with, encrypt_to


@pytest.fixture
async def archive(pair: Pair) -> Backups:
    archive = Backups(pair)
    archive.use_encryption()
    return archive


async def test_an_encrypted_backup_is_readable_only_with_the_matching_private_key(
    autojump_clock: MockClock, archive: Backups, pair: Pair
) -> None:
    await pair.source_client.put("in the snapshot", "a secret")
    async with archive.recording(upload_seconds=10):
        await pair.source_client.put("in a segment", "a secret")
    assert [path for path in archive.first.iterdir() if b"a secret" in path.read_bytes()] == []
    assert archive.generation(1).manifest.position.checksum == 0
    assert archive.restored_hash() == machine_of(pair.source).store.hash_kv().hash
    new_key(archive.key)
    for flags in ([], ["--revision=4"], [f"--time={archive.now(-0.2)}"]):
        assert "needs another --identity" in (output := archive.restore(*flags, code=1))
        assert "does not contain" not in output
    assert "needs another --identity" in archive.log(code=1)
    archive.read_flags = []
    for output in (archive.verify(1), archive.restore(code=1), archive.restore("--revision=4", code=1)):
        assert "is encrypted: pass the private key with --identity" in output


async def test_the_age_of_a_backup_can_be_checked_without_the_private_key(
    autojump_clock: MockClock, archive: Backups, pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("trioetcd.cli.backup.restoring.real_runtime", lambda: pair.runtime)
    archive.read_flags = []
    async with archive.recording(upload_seconds=2):
        await trio.sleep(7)
        assert "not decrypted" in archive.verify(0, "--max-age=3s")
        assert "pass the private key" in archive.verify(1, "--max-age=3s", "--restore")
        await pair.source.members[0].stop()
        await trio.sleep(5)
        assert "the backup is stale" in archive.verify(1, "--max-age=3s")
    (archive.first / "000002.changes.age").unlink()
    assert "000002.changes.age is missing" in archive.verify(1, "--max-age=1h")


async def test_the_backup_lags_the_source_by_at_most_about_one_upload_interval(
    autojump_clock: MockClock, archive: Backups
) -> None:
    async with archive.recording(upload_seconds=2):
        for _ in range(6):
            await archive.write(10)
            assert archive.now(-2.3) <= archive.verify().split()[-1]
            assert archive.status().lag_seconds <= 2.3
        assert archive.generation(1).segment_count == 4


@pytest.mark.parametrize("name", ["000001.changes.age", "000002.changes.age", "snapshot.db.age"])
async def test_verify_and_restore_fail_on_a_truncated_file_and_report_its_path(
    autojump_clock: MockClock, archive: Backups, name: str
) -> None:
    async with archive.recording(upload_seconds=10):
        await archive.write(1)
    path = archive.first / name
    path.write_bytes(path.read_bytes()[:-1])
    for output in (archive.verify(1), archive.restore(code=1)):
        assert f"{path} is damaged" in output


async def test_an_encrypted_backup_starts_a_new_generation_on_restart_and_never_writes_plaintext(
    autojump_clock: MockClock, archive: Backups
) -> None:
    for _ in range(2):
        async with archive.recording(upload_seconds=10):
            await archive.write(2)
    assert "revision 6 from generation-000002" in archive.restore()
    assert "revision 3 from generation-000001" in archive.restore("--revision=3")
    archive.encrypt = None
    with pytest.raises(BackupError, match="is encrypted: pass --recipient"):
        await archive.job().run()
    archive.store = Directory(archive.path.with_name("new"))
    async with archive.recording():
        pass
    assert archive.numbers() == [1]


async def test_restore_requires_the_generation_flag_if_the_source_was_rolled_back_between_backup_runs(
    autojump_clock: MockClock, archive: Backups, pair: Pair
) -> None:
    for count in (3, 0):
        await start_from(pair.source, pair.snapshot, lambda _: None)
        await pair.source_client.get("reconnect")
        async with archive.recording(upload_seconds=10):
            await archive.write(count)
    assert "choose one with --generation" in archive.restore(code=1)


async def test_pruning_works_without_the_private_key_and_keeps_the_last_intact_snapshot(
    autojump_clock: MockClock, archive: Backups
) -> None:
    async with archive.recording(upload_seconds=10, snapshot_seconds=1):
        await trio.sleep(2)
    (archive.path / "generation-000003/snapshot.db.age").write_bytes(b"damaged")
    async with archive.recording(upload_seconds=10, retention_seconds=0.1):
        pass
    assert archive.numbers() == [2, 3, 4]


@pytest.mark.parametrize("mark", ["", "\ufeff"], ids=["no BOM", "BOM"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])
@pytest.mark.parametrize("newline", ["\r\n", "\r"], ids=["CRLF", "CR"])
def test_a_key_file_is_accepted_as_editors_and_shells_save_it(
    tmp_path: Path, mark: str, encoding: str, newline: str
) -> None:
    path, encrypted, decrypted = tmp_path / "key", BytesIO(), BytesIO()
    encrypt_to([new_key(tmp_path / "other"), new_key(path)])(BytesIO(b"data"), encrypted)
    path.write_text(mark + path.read_text(), encoding=encoding, newline=newline)
    decrypt_with([path])(BytesIO(encrypted.getvalue()), decrypted)
    assert decrypted.getvalue() == b"data"


@pytest.mark.parametrize("size_bytes", [10, 1 << 20])
def test_encryption_and_decryption_report_a_full_disk_as_no_space_left(tmp_path: Path, size_bytes: int) -> None:
    class Full(BytesIO):
        def write(self, _: object) -> int:
            raise OSError(errno.ENOSPC, "No space left on device")

    encrypt, encrypted = encrypt_to([new_key(tmp_path / "key")]), BytesIO()
    encrypt(BytesIO(bytes(size_bytes)), encrypted)
    for convert in (encrypt, decrypt_with([tmp_path / "key"])):
        with pytest.raises(OSError, match="No space left"):
            convert(BytesIO(encrypted.getvalue()), Full())


def test_invalid_encryption_keys_and_urls_are_rejected_without_printing_the_private_key(tmp_path: Path) -> None:
    public, private = new_key(tmp_path / "key"), (tmp_path / "key").read_text().split()[-1]
    (tmp_path / "public").write_text(public)
    (tmp_path / "empty").touch()
    for arguments, message in (
        (["run", str(tmp_path), f"--recipient={private}"], "expected an age public key"),
        (["verify", str(tmp_path), f"--identity={tmp_path / 'public'}"], "must contain age private keys"),
        (["verify", str(tmp_path), f"--identity={tmp_path / 'empty'}"], "must contain age private keys"),
        (["verify", str(tmp_path), f"--identity={private}"], "takes a file"),
        (["verify", "gs://bucket"], "the only supported URLs are s3://"),
        (["verify", "s3:/bucket"], "the only supported URLs are s3://"),
        (["verify", "s3://"], "the only supported URLs are s3://"),
    ):
        result = CliRunner().invoke(backup, arguments, catch_exceptions=False)
        assert (result.exit_code != 0, message in result.output, private in result.output) == (True, True, False)


def test_the_cli_suggests_installing_the_backup_extra_if_pyrage_is_missing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "pyrage", None)
    monkeypatch.delitem(sys.modules, "trioetcd.tools.backup.stores.encryption")
    result = CliRunner().invoke(backup, ["verify", str(tmp_path), "--identity=key"], catch_exceptions=False)
    assert "needs pyrage, from trioetcd[backup]" in result.output
