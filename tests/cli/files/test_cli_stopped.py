"""Commands that work on a stopped member's files: `check DIRECTORY`, `recover` and `utl wal dump`."""

import os
import subprocess
import sys
from pathlib import Path

import msgpack
import pytest
from click.testing import CliRunner, Result

from trioetcd.api import messages as m
from trioetcd.cli import main
from trioetcd.config.build import member_config
from trioetcd.config.sources import gather
from trioetcd.raft.types import Entry, EntryType, HardState
from trioetcd.storage.disk.filesystem import OsFileSystem
from trioetcd.storage.requests import Proposal, RaftRequest, encode_proposal
from trioetcd.storage.snapshots import SnapshotFiles
from trioetcd.storage.wal import WalSnapshot, WriteAheadLog, read_markers

NAMES = ("m1", "m2", "m3")


def run(*args: object) -> Result:
    return CliRunner().invoke(main, [*map(str, args)])


@pytest.fixture
def members(file: Path, tmp_path: Path) -> list[Path]:
    """Three data directories. The second has one extra, uncommitted WAL entry."""
    cluster = ",".join(f"{name}=http://127.0.0.1:{port}" for port, name in enumerate(NAMES, 1))
    directories = [tmp_path / name for name in NAMES]
    for port, directory in enumerate(directories, 1):
        urls = ("--initial-cluster", cluster, "--initial-advertise-peer-urls", f"http://127.0.0.1:{port}")
        result = run("utl", "snapshot", "restore", file, "--name", directory.name, "--data-dir", directory, *urls)
        assert result.exit_code == 0, result.output
    append(directories[0], 1)
    append(directories[1], 2)
    return directories


def append(directory: Path, count: int, data: bytes | None = None) -> None:
    fs, wal_dir = OsFileSystem(), directory / "member" / "wal"
    newest = SnapshotFiles(fs=fs, directory=directory / "member" / "snap").load_newest(read_markers(fs, wal_dir))
    assert newest is not None
    log, _ = WriteAheadLog.open(
        fs=fs, directory=wal_dir, start=WalSnapshot(newest.index, newest.term, newest.conf_state)
    )
    entries = []
    for number in range(1, count + 1):
        put = Proposal(number, (RaftRequest(m.PutRequest(key=b"later", value=b"%d" % number), "ann"),))
        entries.append(Entry(newest.term, newest.index + number, EntryType.NORMAL, data or encode_proposal(put)))
    log.append(HardState(term=newest.term, commit=newest.index + 1), entries)
    log.sync()
    log.close()


def files_of(directory: Path) -> dict[str, bytes]:
    return {str(path): path.read_bytes() for path in directory.rglob("*") if path.is_file() and path.name != "lock"}


def test_the_check_command_accepts_an_intact_data_dir_without_modifying_it(members: list[Path]) -> None:
    before = files_of(members[1])
    result = run("check", members[1])
    assert result.exit_code == 0
    log, database = result.output.splitlines()
    assert log.startswith("ok      log       member ")
    assert "entries up to 6 of term 1, committed 5" in log
    assert database.startswith("ok      database")
    assert "revision 1000000002, applied up to entry 4" in database
    assert files_of(members[1]) == before


def test_the_check_command_reports_corruption_in_both_the_wal_and_the_database(members: list[Path]) -> None:
    (log,) = (members[0] / "member" / "wal").glob("*.wal")
    data = bytearray(log.read_bytes())
    data[100] ^= 1
    log.write_bytes(data)
    (members[0] / "member" / "db" / "CURRENT").unlink()
    result = run("check", members[0])
    assert result.exit_code == 1
    first, second = result.output.splitlines()
    assert first.startswith(f"DAMAGED log       write-ahead log {log} is damaged at offset")
    assert second.startswith(
        f"DAMAGED database  database {members[0] / 'member' / 'db'} failed: the database is missing"
    )


def test_the_check_command_rejects_a_directory_without_member_data(tmp_path: Path) -> None:
    result = run("check", tmp_path)
    assert result.exit_code == 2
    assert "is not the data directory of a member" in result.output
    assert "nothing: no such directory" in run("check", tmp_path / "nothing").output


def test_recover_warns_of_data_loss_when_only_a_minority_of_voters_survives(members: list[Path]) -> None:
    result = run("recover", members[0])
    assert result.exit_code == 0
    assert "1 of 3 voters survive, which is not a majority" in result.output
    assert "contains all acknowledged writes up to entry 5." in result.output
    assert f"trioetcd serve --data-dir {members[0]} --force-new-cluster" in result.output
    line = result.output.splitlines()[-1].strip().encode()
    assert member_config(gather({"config-file": "m1.yaml"}, {}, read=lambda _: line)).force_new_cluster


@pytest.mark.parametrize("command", [("recover",), ("utl", "wal", "dump")])
def test_an_entry_from_a_newer_version_is_reported_without_a_traceback(
    members: list[Path], command: tuple[str, ...]
) -> None:
    append(members[2], 1, msgpack.packb([1, [[999, "", 0, []]]]))
    result = run(*command, members[2])
    assert result.exit_code == 1
    assert "operation 999 is unknown: a newer version of this program wrote it" in result.output


def test_recover_advises_a_normal_start_when_a_majority_of_voters_survives(members: list[Path]) -> None:
    result = run("recover", members[0], members[2])
    assert "2 of 3 voters survive, a majority. Start them normally: nothing is lost." in result.output


def test_recover_rejects_data_dirs_from_different_clusters(members: list[Path], file: Path, tmp_path: Path) -> None:
    assert run("utl", "snapshot", "restore", file, "--data-dir", tmp_path / "other").exit_code == 0
    result = run("recover", members[0], tmp_path / "other")
    assert result.exit_code == 1
    assert "belong to different clusters" in result.output


def test_wal_dump_prints_the_log_entries(members: list[Path]) -> None:
    lines = run("utl", "wal", "dump", members[1]).output.splitlines()
    assert "snapshot at entry 4, term 1, committed 5" in lines[0]
    assert [line.split("\t")[:2] for line in lines[1:]] == [["5", "1"], ["6", "1"]]
    assert "ann: PutRequest(key=b'later', value=b'2'" in lines[2]
    assert len(run("utl", "wal", "dump", members[1], "--start-index", 6).output.splitlines()) == 2


def test_exporting_a_stopped_member_includes_unapplied_wal_entries(members: list[Path], tmp_path: Path) -> None:
    assert run("utl", "export", members[1], tmp_path / "etcd.snap").exit_code == 0
    result = run("utl", "import", tmp_path / "etcd.snap", "--data-dir", tmp_path / "again")
    assert result.exit_code == 0, result.output
    assert "revision 1000000004, applied" in run("check", tmp_path / "again").output
    assert "already exists" in run("utl", "export", members[1], tmp_path / "etcd.snap").output


def test_wal_dump_prints_no_error_when_stdout_is_a_closed_pipe(members: list[Path]) -> None:
    reader, writer = os.pipe()
    os.close(reader)  # as `| head` does
    command = [sys.executable, "-m", "trioetcd", "utl", "wal", "dump", members[1]]
    done = subprocess.run(command, stdout=writer, stderr=subprocess.PIPE, text=True, check=False)
    os.close(writer)
    assert done.stderr == ""


def test_wal_dump_does_not_take_a_separate_wal_for_a_damaged_one(members: list[Path], tmp_path: Path) -> None:
    (members[0] / "member" / "wal").rename(tmp_path / "wal")
    result = run("utl", "wal", "dump", members[0])
    assert (result.exit_code, "If this member runs with --wal-dir" in result.output) == (1, True)
