"""A snapshot that is compressed, or inside an archive, is read after the command that its error suggests."""

import gzip
import re
import shlex
import subprocess
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from tests.harness.tiers import require
from trioetcd.cli import main

PACKERS = {
    "gz": "gzip -c backup > {}",
    "xz": "xz -c backup > {}",
    "zst": "zstd -c backup > {}",
    "bz2": "bzip2 -c backup > {}",
    "zip": "zip {} backup",
    "tar": "tar -cf {} backup",
    "tar.gz": "tar -czf {} backup",
}
READERS = (
    *("snapshot status {}", "snapshot restore {}", "utl snapshot status {}", "utl snapshot restore {}"),
    *("utl hashkv {}", "utl import {}", "utl export {} exported", "standby init {}"),
)


@pytest.fixture(autouse=True)
def _in_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def run(line: str) -> Result:
    return CliRunner().invoke(main, shlex.split(line), catch_exceptions=False)


def shell(line: str) -> None:
    subprocess.run(["/bin/sh", "-c", line], check=True, capture_output=True)


def follow(refused: Result) -> Path:
    """Run the suggested command, and return the snapshot that it has written."""
    assert refused.exit_code == 1
    (command,) = re.findall("run `(.*)`", refused.stderr)
    require(command.split(" && ")[-1].split()[0])
    shell(command)
    if named := re.search(r"and pass (\S+) instead", refused.stderr):
        return Path(named[1])
    return Path(command.split()[-1], "backup")


@pytest.mark.slow(quick_cases=2)
@pytest.mark.parametrize("suffix", PACKERS)
def test_each_format_is_unpacked_without_overwriting_a_file(file: Path, suffix: str) -> None:
    require(PACKERS[suffix].split()[0])
    shell(PACKERS[suffix].format(packed := shlex.quote(f"./-it's $(saved).{suffix}")))
    Path(link := f"latest.{suffix}").symlink_to(shlex.split(packed)[0])
    Path("unpacked").write_text("kept")
    for argument in (packed, link):
        unpacked = follow(run(f"snapshot status {argument}"))
        assert unpacked.read_bytes() == file.read_bytes()
        assert unpacked.parent.name, "it needs a private folder, because it contains every key"
        assert unpacked.parent.stat().st_mode & 0o077 == 0
    assert Path("unpacked").read_text() == "kept"


@pytest.mark.slow(quick_cases=2)
@pytest.mark.parametrize("file", ["etcd"], indirect=True)
@pytest.mark.parametrize("line", READERS)
def test_each_command_reads_the_unpacked_snapshot(file: Path, line: str) -> None:
    Path("saved").write_bytes(gzip.compress(file.read_bytes()))
    refused = run(line.format("saved"))
    assert "saved is compressed with gzip" in refused.stderr
    assert sorted(path.name for path in Path().iterdir()) == ["backup", "saved"]
    assert run(line.format(follow(refused))).exit_code == 0


def test_a_pipe_is_read_with_the_suggested_filter(file: Path) -> None:
    def status(writer: str) -> Result:
        with subprocess.Popen(["/bin/sh", "-c", writer], stdout=subprocess.PIPE) as process:
            return run(f"snapshot status /dev/fd/{process.stdout.fileno()}")

    writer = f"{require('gzip')} -c {file.name}"
    (added,) = re.findall("add `(.*)` to the command", status(writer).stderr)
    assert status(f"{writer} {added}").stdout == run(f"snapshot status {file.name}").stdout != ""
