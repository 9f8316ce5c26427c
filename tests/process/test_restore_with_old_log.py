"""A member refuses a WAL from before its restore, and accepts the directories that earlier releases created."""

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.compatibility.frozen.archive import HOLDERS, thaw
from tests.compatibility.frozen.members import portable
from tests.harness.releases import releases_since
from tests.harness.servers import Server, lone_member, running, trioetcd_command
from tests.process.stored_data import save_and_delete
from trioetcd.client import blocking

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]

KINDS = ("restored", "restored_over_old_log", "forced", "converted", "resynced")


def run(program: list[str], *words: object, code: int = 0) -> str:
    done = subprocess.run([*program[:-1], *map(str, words)], capture_output=True, text=True, check=False)
    assert done.returncode == code, done.stderr
    return done.stdout + done.stderr


def member_in(folder: Path) -> Server:
    return lone_member("trioetcd", folder, extra=[f"--wal-dir={folder / 'wal'}"])


def flags_of(member: Server) -> list[str]:
    """The last one is --wal-dir."""
    url = f"http://127.0.0.1:{member.peer_port}"
    cluster = ["--name=m1", f"--initial-advertise-peer-urls={url}", f"--initial-cluster=m1={url}"]
    return [*cluster, f"--data-dir={member.data_dir}", f"--wal-dir={member.directory / 'wal'}"]


def assert_serves(member: Server) -> int:
    """Return the member's revision."""
    with running(member), blocking.connect([member.client_url]) as client:
        found = client.get("k", serializable=True)
    assert [pair.value for pair in found.kvs] == [b"v"]
    return found.header.revision


@pytest.mark.parametrize("was_restored_before", [False, True])
def test_a_forgotten_wal_directory_is_refused_until_the_restore_is_repeated(
    tmp_path: Path, was_restored_before: bool
) -> None:
    member, program = member_in(tmp_path), trioetcd_command()
    *flags, wal_flag = flags_of(member)
    restore = ["utl", "snapshot", "restore", save_and_delete(member), *flags]
    if was_restored_before:  # the old log then starts at the same entry as the new one would
        shutil.rmtree(tmp_path / "wal")
        run(program, *restore, wal_flag)
        with running(member), blocking.connect([member.client_url]) as client:
            client.delete("k")
        shutil.rmtree(member.data_dir)
    run(program, *restore)
    problem = "is from before the restore, and would undo it"
    assert problem in run(program, "utl", "export", member.data_dir, tmp_path / "export.snap", wal_flag, code=1)
    assert member.run_until_exit() == 1
    assert problem in member.exit_message()
    for directory in (member.data_dir, tmp_path / "wal"):
        directory.rename(directory.with_suffix(".old"))
    run(program, *restore, wal_flag)
    assert_serves(member)


@pytest.mark.parametrize(("kind", "release"), [(kind, release) for kind in KINDS for release in HOLDERS[kind]])
def test_a_directory_of_an_earlier_release_starts(tmp_path: Path, kind: str, release: str) -> None:
    thaw(release, kind, tmp_path)
    revision = assert_serves(*portable(tmp_path, extra=[f"--wal-dir={tmp_path / 'wal'}"]))
    if kind == "restored":
        assert revision == (1_000_000_002 if release in releases_since("2.0.0") else 2)  # the gap
