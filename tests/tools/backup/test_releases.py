"""Backups that the real earlier releases wrote still list, verify, restore and continue."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from itertools import product
from pathlib import Path

import pytest
from click.testing import CliRunner

from tests.harness.calls import wait_for
from tests.harness.object_storage import BUCKET, client_environment, new_key, s3_server
from tests.harness.releases import PREVIOUS, SUPPORTED, earlier_command, extract_earlier_version, releases_since
from tests.harness.servers import cluster_of, running
from tests.tools.backup.backups import hash_of
from trioetcd.api import messages as m
from trioetcd.cli.backup.commands import backup
from trioetcd.client import blocking

pytestmark = [pytest.mark.process, pytest.mark.timeout(600), pytest.mark.slow]


@pytest.fixture(scope="module")
def s3_port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    with s3_server(tmp_path_factory.mktemp("s3")) as port:
        yield port


@pytest.mark.long(when=lambda version, kind: version not in {"0.3.0", PREVIOUS} or kind != "directory")
@pytest.mark.parametrize(
    ("version", "kind"),
    [
        ("0.3.0", "directory"),
        ("0.4.0", "directory"),
        ("0.4.0", "s3"),
        ("0.4.0", "encrypted-s3"),
        *product(releases_since("0.5.0"), ["directory", "encrypted-s3"]),
    ],
)
def test_a_backup_of_an_earlier_release_lists_verifies_restores_and_continues(
    tmp_path: Path, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch, version: str, kind: str
) -> None:
    *old, _ = earlier_command(extract_earlier_version(tmp_path / "old", version))
    location, restored, hashes = str(tmp_path / "backups"), tmp_path / "restored.snap", {}
    write_flags, read_flags = [], []
    if kind != "directory":
        environment = client_environment(f"http://127.0.0.1:{request.getfixturevalue('s3_port')}")
        for name in os.environ.keys() - environment.keys():
            monkeypatch.delenv(name)
        for name, value in environment.items():
            monkeypatch.setenv(name, value)
        location, write_flags = f"s3://{BUCKET}/{version}-{kind}", ["--upload-interval=300ms"]
    if kind == "encrypted-s3":
        write_flags.append(f"--recipient={new_key(tmp_path / 'key')}")
        read_flags.append(f"--identity={tmp_path / 'key'}")

    def run(command: str, *arguments: str, code: int | None = 0, flags: list[str] = read_flags) -> str:
        result = CliRunner().invoke(backup, [command, location, *arguments, *flags], catch_exceptions=False)
        assert code in (None, result.exit_code), result.output
        return result.output

    def check(last: int) -> None:
        assert f" to {last}, " in run("list").splitlines()[-1]
        assert "or replaced" not in run("verify", "--max-age=1h")
        rows = [json.loads(line) for line in run("log", "-w=json").splitlines() if line.startswith("{")]
        assert {row["revision"] for row in rows} >= {last - 1, last}
        for flags, revision in (([], last), ([f"--revision={last - 1}"], last - 1), (["--revision=3"], 3)):
            run("restore", str(restored), *flags)
            assert hash_of(restored) == hashes[revision]
            restored.unlink()

    (member,) = cluster_of("etcd", tmp_path / "source", count=1)
    if has_identity := version >= "0.5.0":  # its backups store the identity of its history
        member.use_program([*old, "serve"])
    with running(member), blocking.connect([member.client_url]) as client:

        def write() -> None:
            revision = client.put("k", str(len(hashes))).header.revision
            hashes[revision] = client.call(m.HashKVRequest()).hash
            wait_for(
                lambda: f" to {revision}, " in run("list", code=None) or None, "the backup", seconds_max=100, every=0.3
            )

        def record(program: list[str]) -> int:
            command = [*program, "backup", "run", location, f"--endpoints={member.client_url}", *write_flags]
            with subprocess.Popen(command, cwd=tmp_path) as job:
                try:
                    for _ in range(3):  # the first may be in a snapshot
                        write()
                    wait_for(
                        lambda: "Error" not in run("verify", "--max-age=1h", code=None) or None,
                        "a heartbeat",
                        seconds_max=100,
                        every=0.3,
                    )
                finally:
                    job.kill()
            return max(hashes)

        record(old)
        check(record(old))
        if version == "0.3.0":
            assert '"format":1' in Path(location, "generation-000001/manifest.json").read_text()
            assert "`backup run` records one when it starts" in run("verify", "--restore", code=1)
        if read_flags and version == "0.4.0":
            assert "its end cannot be read without its private key" in run("list", flags=[])
            assert "checking its age needs --identity" in run("verify", "--max-age=1h", code=1, flags=[])
            run("verify", "--max-age=1h")
        check(last := record([sys.executable, "-m", "trioetcd"]))
    assert "The hash matches" in (report := run("verify", "--restore"))
    assert not has_identity or "cannot confirm" not in report
    assert run("list").count(": revisions ") == (3 if read_flags else 1)
    run("verify", "--max-age=1h", flags=[])
    if version in SUPPORTED:  # rolling back
        subprocess.run([*old, "backup", "restore", location, restored, *read_flags], cwd=tmp_path, check=True)
        assert hash_of(restored) == hashes[last]
