"""A snapshot that is compressed, or inside an archive, is refused with the advice to unpack it."""

import gzip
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


def assert_advises_unpacking(refused: Result) -> None:
    assert refused.exit_code == 1
    assert "if it is compressed or an archive, unpack it first" in refused.stderr


@pytest.mark.usefixtures("file")
@pytest.mark.parametrize("suffix", PACKERS)
def test_each_format_gets_the_same_advice(suffix: str) -> None:
    require(PACKERS[suffix].split()[0])
    shell(PACKERS[suffix].format(f"saved.{suffix}"))
    assert_advises_unpacking(run(f"snapshot status saved.{suffix}"))


@pytest.mark.parametrize("file", ["etcd"], indirect=True)
@pytest.mark.parametrize("line", READERS)
def test_each_command_reads_the_unpacked_snapshot(file: Path, line: str) -> None:
    Path("saved").write_bytes(gzip.compress(file.read_bytes()))
    assert_advises_unpacking(run(line.format("saved")))
    assert sorted(path.name for path in Path().iterdir()) == ["backup", "saved"]
    Path("unpacked").write_bytes(gzip.decompress(Path("saved").read_bytes()))
    assert run(line.format("unpacked")).exit_code == 0


def test_a_pipe_is_read_once_it_is_unpacked(file: Path) -> None:
    def status(writer: str) -> Result:
        with subprocess.Popen(["/bin/sh", "-c", writer], stdout=subprocess.PIPE) as process:
            return run(f"snapshot status /dev/fd/{process.stdout.fileno()}")

    writer = f"{require('gzip')} -c {file.name}"
    assert_advises_unpacking(status(writer))
    assert status(f"{writer} | gzip -dc").stdout == run(f"snapshot status {file.name}").stdout != ""
