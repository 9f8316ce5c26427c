"""Backups that the real earlier releases wrote still list, verify, restore and continue."""

import os
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.compatibility.frozen.archive import HOLDERS, thaw
from tests.compatibility.frozen.members import portable
from tests.harness.object_storage import BUCKET, client_environment, explicit_client, s3_server
from tests.harness.releases import SUPPORTED, earlier_command, extract_earlier_version
from tests.harness.servers import running
from tests.tools.backup.backups import hash_of
from tests.tools.backup.upgrading import Backup

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def s3_port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    with s3_server(tmp_path_factory.mktemp("s3")) as port:
        yield port


def upload(folder: Path, prefix: str, port: int, monkeypatch: pytest.MonkeyPatch) -> str:
    """Put frozen objects back into a bucket, point the environment at it, and return their location."""
    environment, bucket = client_environment(f"http://127.0.0.1:{port}"), explicit_client(port, seconds_max=60)
    for name in os.environ.keys() - environment.keys():
        monkeypatch.delenv(name)
    for name, value in environment.items():
        monkeypatch.setenv(name, value)
    for path in (one for one in folder.rglob("*") if one.is_file()):
        bucket.put(f"{prefix}/{path.relative_to(folder)}", path.read_bytes())
    return f"s3://{BUCKET}/{prefix}"


@pytest.mark.parametrize(
    ("version", "kind"),
    [(version, kind) for kind in ("directory", "s3", "encrypted_s3") for version in HOLDERS[f"backup_{kind}"]],
)
def test_a_backup_of_an_earlier_release_lists_verifies_restores_and_continues(
    tmp_path: Path, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch, version: str, kind: str
) -> None:
    expected, offset = thaw(version, f"backup_{kind}", tmp_path)
    monkeypatch.setattr("trioetcd.cli.replication.runtime.time", SimpleNamespace(time=lambda: time.time() + offset))
    location = str(tmp_path / "backups")
    if kind != "directory":
        location = upload(Path(location), f"{version}-{kind}", request.getfixturevalue("s3_port"), monkeypatch)
    backup = Backup(location, tmp_path, expected["recipient"], dict(expected["hashes"]))

    backup.check()
    if version == "0.3.0":
        assert '"format":1' in Path(location, "generation-000001/manifest.json").read_text()
        assert "`backup run` records one when it starts" in backup.run("verify", "--restore", code=1)
    if backup.recipient and version == "0.4.0":
        assert "its end cannot be read without its private key" in backup.run("list", has_key=False)
        assert "checking its age needs --identity" in backup.run("verify", "--max-age=1h", code=1, has_key=False)
        backup.run("verify", "--max-age=1h")
    (source,) = portable(tmp_path / "source", kind=expected["source"], clock_offset_seconds=offset)
    with running(source):
        backup.record([sys.executable, "-m", "trioetcd"], source)
        backup.check()
    assert "The hash matches" in (report := backup.run("verify", "--restore"))
    assert source.kind == "etcd" or "cannot confirm" not in report  # etcd's history has no identity
    assert backup.run("list").count(": revisions ") == (3 if backup.recipient else 1)
    backup.run("verify", "--max-age=1h", has_key=False)
    if version in SUPPORTED:  # rolling back
        *old, _ = earlier_command(extract_earlier_version(tmp_path / "old", version))
        restored = tmp_path / "restored.snap"
        subprocess.run([*old, "backup", "restore", location, restored, *backup.read_flags], cwd=tmp_path, check=True)
        assert hash_of(restored) == backup.hashes[max(backup.hashes)]
