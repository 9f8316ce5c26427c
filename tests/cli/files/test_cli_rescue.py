"""Offline commands on a bad day: a damaged WAL or database, and a read-only or full disk."""

import errno
import os
import shlex
import shutil
import signal
import subprocess
import sys
from functools import partial
from pathlib import Path
from random import Random

import pytest
from click.testing import CliRunner

from tests.cli.files.damaged_data import KEYS, data, flip, lagging, segments, write_member, written
from tests.harness.tiers import Unavailable, require
from trioetcd.cli import main
from trioetcd.log import null_logger
from trioetcd.raft.types import ConfState, Entry, EntryType, HardState
from trioetcd.startup.files.inspection import StoppedMember
from trioetcd.storage.disk.filesystem import DirectoryInUse, OsFileSystem, ReadOnlyFileSystem, UnsyncedFileSystem
from trioetcd.storage.wal import WalSnapshot, WriteAheadLog
from trioetcd.storage.wal.salvage import SalvagedLog
from trioetcd.testing.simulation import simulate

__all__ = ["data", "lagging", "written"]  # fixtures


def run(*args):
    return CliRunner().invoke(main, [*map(str, args)])


def restored_keys(snapshot):
    directory = snapshot.with_name("restored")
    result = run("utl", "snapshot", "restore", snapshot, "--data-dir", directory, "--bump-revision=0")
    assert result.exit_code == 0, result.output
    member = StoppedMember(data_dir=directory, wal_dir=None, filesystem=ReadOnlyFileSystem(), log=null_logger())
    with member.open_state() as machine:
        return machine.store.revision - 1  # one put per key


DAMAGE = {
    "flipped byte": lambda data: flip(segments(data)[0], 600),
    "lost newest segment": lambda data: segments(data)[-1].unlink(),
    "lost directory": lambda data: shutil.rmtree(data / "member/wal"),
}


@pytest.mark.parametrize("damage", DAMAGE)
@pytest.mark.parametrize("command", ["check", "recover", "export"])
def test_the_remedy_for_a_damaged_wal_rescues_an_intact_database(data, damage, command, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    DAMAGE[damage](data)
    refused = run("utl", "export", data, "refused.snap") if command == "export" else run(command, data)
    assert refused.exit_code == 1
    program, *remedy = shlex.split(refused.output.split("`")[-2])
    assert program == "trioetcd"
    result = run(*remedy)
    assert result.exit_code == 0, result.output
    assert f"revision {KEYS + 1}" in result.output
    assert ("may be missing" in result.output) == (damage != "flipped byte")
    assert restored_keys(tmp_path / remedy[-1]) == KEYS


def test_check_reports_a_damaged_segment_that_recovery_does_not_need_without_advising_a_salvage(tmp_path):
    data = tmp_path / "data"
    simulate(partial(write_member, snapshot_count=50), data, tmp_path / "half")
    flip(segments(data)[0], 600)
    checked = run("check", data)
    assert checked.exit_code == 1
    assert f"{segments(data)[0]} is damaged" in checked.output
    assert "the member can start" in checked.output
    assert "salvage" not in checked.output
    assert run("utl", "export", data, tmp_path / "exported.snap").exit_code == 0
    assert restored_keys(tmp_path / "exported.snap") == KEYS


def test_salvage_replays_the_wal_up_to_the_damage_and_reports_the_loss(lagging, tmp_path):
    flip(segments(lagging)[-2], 600)
    result = run("utl", "export", "--salvage", lagging, tmp_path / "rescued.snap")
    assert result.exit_code == 0, result.output
    keys = restored_keys(tmp_path / "rescued.snap")
    assert KEYS // 2 < keys < KEYS
    assert f"revision {keys + 1}. Later writes may be missing" in result.output


@pytest.mark.parametrize(
    "line", ["check {data} --wal-dir {wal}", "check --wal-dir {wal} {data}", "utl export --wal-dir {wal} {data} x"]
)
def test_the_remedy_names_a_wal_directory_inside_the_data_directory(lagging, line, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    flip(segments(lagging)[-2], 600)
    wal = (lagging / "member/wal").rename(lagging / "wal")
    _, *remedy = shlex.split(run(*line.format(data=lagging, wal=wal).split()).output.split("`")[-2])
    assert run(*remedy).exit_code == 0
    assert restored_keys(tmp_path / remedy[-1]) > KEYS // 2


def test_salvage_points_out_a_missing_wal_dir_flag(lagging, tmp_path):
    (lagging / "member/wal").rename(tmp_path / "wal")
    assert "--wal-dir" in run("utl", "export", "--salvage", lagging, tmp_path / "rescued.snap").stderr


def test_salvage_does_not_take_an_unreadable_wal_for_a_missing_one(lagging, tmp_path):
    for segment in segments(lagging):
        flip(segment, 10)
    warnings = run("utl", "export", "--salvage", lagging, tmp_path / "rescued.snap").stderr
    assert "is damaged" in warnings
    assert "--wal-dir" not in warnings


def test_salvage_rebuilds_a_lost_database_from_a_complete_wal(data, tmp_path):
    (data / "member/db/CURRENT").unlink()
    result = run("utl", "export", "--salvage", data, tmp_path / "rescued.snap")
    assert result.exit_code == 0, result.output
    assert restored_keys(tmp_path / "rescued.snap") == KEYS


def test_salvage_writes_no_file_if_nothing_is_consistent(data, tmp_path):
    (data / "member/db/CURRENT").unlink()
    segments(data)[0].unlink()
    result = run("utl", "export", "--salvage", data, tmp_path / "rescued.snap")
    assert result.exit_code == 1
    assert "nothing can be salvaged" in result.output
    assert not (tmp_path / "rescued.snap").exists()


@pytest.mark.parametrize("seed", range(60))
def test_salvage_never_returns_an_entry_that_was_replaced(seed, tmp_path):
    """Leaders overwrite uncommitted entries and send snapshots, and damage hides any of that."""
    random, fs, directory = Random(seed), UnsyncedFileSystem(), tmp_path / "wal"
    wal = WriteAheadLog.create(fs=fs, directory=directory, metadata=b"m", segment_bytes=4096)
    terms, term, commit = {}, 1, 0
    for _ in range(80):
        first = len(terms) + 1
        if random.random() < 0.3:
            term, first = term + 1, random.randint(commit + 1, first)
        terms = {index: terms[index] for index in range(1, first)}
        added = range(first, first + random.randint(1, 4))
        terms |= dict.fromkeys(added, term)
        if random.random() < 0.02:
            commit = len(terms)
            wal.save_snapshot(WalSnapshot(commit, term, ConfState((1,))), hard_state=HardState(term, 0, commit))
        else:
            commit = random.randint(commit, len(terms)) if random.random() < 0.5 else commit
            wal.append(HardState(term, 0, commit), [Entry(term, i, EntryType.NORMAL, bytes(100)) for i in added])
        wal.sync()
    wal.close()
    victim = random.choice(sorted(directory.glob("*.wal"))[:-1])
    victim.unlink() if seed % 3 == 0 else flip(victim, random.randrange(3000))
    after = random.choice((0, random.randint(0, commit)))
    log = SalvagedLog(fs, directory, after=after)
    found = [(entry.index, entry.term) for entry in log]
    assert found == [(index, terms[index]) for index in range(after + 1, after + 1 + len(found))]
    assert log.is_complete == (after + len(found) == len(terms))


def test_export_refuses_a_database_that_is_ahead_of_its_wal(data, tmp_path):
    segments(data)[-1].unlink()
    segments(data)[-1].unlink()
    (data / "member/wal/newest").unlink()  # as in a directory that 0.1.0 wrote
    result = run("utl", "export", data, tmp_path / "refused.snap")
    assert result.exit_code == 1
    assert "--salvage" in result.output


def state_of(directory):
    paths = [directory, *directory.rglob("*")]
    return {path: ((found := path.stat()).st_mtime_ns, found.st_ctime_ns, found.st_mode) for path in paths}


def offline_commands(data, output):
    return [
        ["check", data],
        ["recover", data],
        ["utl", "wal", "dump", data],
        ["utl", "hashkv", data],
        ["utl", "migrate", "--data-dir", data, "--target-version", "3.7"],
        ["utl", "export", data, output / "exported.snap"],
        ["utl", "export", "--salvage", data, output / "salvaged.snap"],
    ]


def test_offline_commands_change_nothing_in_the_directory_and_leave_no_files(lagging, tmp_path, monkeypatch):
    (tmp_path / "scratch").mkdir()
    monkeypatch.setenv("TMPDIR", str(tmp_path / "scratch"))
    (lagging / "lock").unlink()
    for number in range(900, 910):  # tables that a crash left unfinished, whose numbers LevelDB may use again
        (lagging / f"member/db/{number - 895:06}.sst").write_bytes(b"unfinished")
    before = state_of(lagging)
    for command in offline_commands(lagging, tmp_path):
        result = run(*command)
        assert result.exit_code == 0, result.output
    assert state_of(lagging) == before
    assert not list((tmp_path / "scratch").iterdir())


@pytest.mark.process
def test_offline_commands_work_on_a_read_only_mount(lagging, tmp_path):
    unshare = [require("unshare"), "--map-root-user", "--mount", "sh", "-ec"]
    mount = f"mount --bind {lagging} {lagging}; mount -o remount,bind,ro {lagging}"
    if subprocess.run([*unshare, mount], capture_output=True, check=False).returncode:
        raise Unavailable("this machine does not allow bind mounts in a user namespace")
    commands = [[sys.executable, "-m", "trioetcd", *map(str, one)] for one in offline_commands(lagging, tmp_path)]
    done = subprocess.run([*unshare, "\n".join([mount, *map(shlex.join, commands)])], capture_output=True, check=False)
    assert done.returncode == 0, done.stderr
    assert restored_keys(tmp_path / "exported.snap") == KEYS


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EMFILE, errno.EACCES, errno.ENOMEM])
@pytest.mark.parametrize(
    "place",
    ["shutil.copyfile", "trioetcd.storage.engine.leveldb.prepare_open", "trioetcd.storage.disk.filesystem.OsFile.size"],
)
def test_check_does_not_report_its_own_failure_as_damage(data, monkeypatch, place, number):
    def fail(*_):
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(place, fail)
    result = run("check", data)
    assert result.exit_code == 2
    assert "DAMAGED" not in result.output
    assert os.strerror(number) in result.output


def test_an_unusable_temporary_directory_is_reported_with_a_remedy(data, tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path / "missing"))
    result = run("check", data)
    assert (result.exit_code, "DAMAGED" in result.output, "TMPDIR" in result.output) == (2, False, True)
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    assert run("check", data).exit_code == 0


def test_a_member_cannot_start_during_an_inspection_and_blames_no_stale_process(data: Path):
    with ReadOnlyFileSystem().lock(data), pytest.raises(DirectoryInUse, match="by process unknown"):
        OsFileSystem().lock(data).__enter__()
    with OsFileSystem().lock(data):
        assert f"in use by process {os.getpid()}" in run("check", data).output


def test_offline_defragmentation_refuses_to_fill_the_disk(data, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(OsFileSystem, "free_bytes", lambda *_: 1000)
        result = run("utl", "defrag", "--data-dir", data)
    assert (result.exit_code, "of free disk space" in result.output) == (1, True)
    assert run("utl", "defrag", "--data-dir", data).exit_code == 0


def test_sigterm_leaves_no_copy_of_the_database(data, tmp_path, monkeypatch):
    (tmp_path / "scratch").mkdir()
    monkeypatch.setenv("TMPDIR", str(tmp_path / "scratch"))
    monkeypatch.setattr("trioetcd.storage.machine.StateMachine.open", lambda **_: signal.raise_signal(signal.SIGTERM))
    assert run("check", data).exit_code == 128 + signal.SIGTERM
    assert not list((tmp_path / "scratch").iterdir())
