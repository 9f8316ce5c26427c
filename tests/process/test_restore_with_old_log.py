"""A member refuses a WAL from before its restore, and accepts the directories that earlier releases created."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.harness.calls import wait_for
from tests.harness.releases import PREVIOUS, earlier_command, extract_earlier_version, releases_since
from tests.harness.servers import Server, lone_member, running, trioetcd_command
from trioetcd.client import blocking

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.timeout(300)]

FIRST_RELEASES = {"restored": "0.1.0", "forced": "0.2.0", "converted": "0.3.0", "resynced": "0.4.0"}


def run(program: list[str], *words: object, code: int = 0) -> str:
    done = subprocess.run([*program[:-1], *map(str, words)], capture_output=True, text=True, check=False)
    assert done.returncode == code, done.stderr
    return done.stdout + done.stderr


def member_in(folder: Path, kind: str = "trioetcd") -> Server:
    return lone_member(kind, folder, extra=[f"--wal-dir={folder / 'wal'}"])


def flags_of(member: Server) -> list[str]:
    """The last one is --wal-dir."""
    url = f"http://127.0.0.1:{member.peer_port}"
    cluster = ["--name=m1", f"--initial-advertise-peer-urls={url}", f"--initial-cluster=m1={url}"]
    return [*cluster, f"--data-dir={member.data_dir}", f"--wal-dir={member.directory / 'wal'}"]


def save_and_delete(program: list[str], member: Server) -> Path:
    snapshot = member.directory / "backup.snap"
    member.use_program(program)
    with running(member), blocking.connect([member.client_url]) as client:
        client.put("k", "v")
        run(trioetcd_command(), "snapshot", "save", snapshot, f"--endpoints={member.client_url}")
        client.delete("k")
    shutil.rmtree(member.data_dir)
    return snapshot


def write(member: Server) -> None:
    with running(member), blocking.connect([member.client_url]) as client:
        client.put("k", "v")


def assert_serves(member: Server) -> None:
    member.use_program(trioetcd_command())
    with running(member), blocking.connect([member.client_url]) as client:
        assert [pair.value for pair in client.get("k", serializable=True).kvs] == [b"v"]


@pytest.mark.parametrize("was_restored_before", [False, True])
def test_a_forgotten_wal_directory_is_refused_until_the_restore_is_repeated(
    tmp_path: Path, was_restored_before: bool
) -> None:
    member, program = member_in(tmp_path), trioetcd_command()
    *flags, wal_flag = flags_of(member)
    restore = ["utl", "snapshot", "restore", save_and_delete(program, member), *flags]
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


@pytest.mark.long
def test_an_earlier_release_that_has_served_with_the_old_log_can_be_upgraded(tmp_path: Path) -> None:
    member, earlier = member_in(tmp_path), earlier_command(extract_earlier_version(tmp_path / "earlier", "1.2.0"))
    run(earlier, "utl", "snapshot", "restore", save_and_delete(earlier, member), *flags_of(member)[:-1])
    write(member)
    assert_serves(member)


def resync(program: list[str], member: Server) -> None:
    source, snapshot = lone_member("trioetcd", member.directory / "source"), member.directory / "source.snap"
    for one in (source, member):
        one.use_program(program)
    with running(source), blocking.connect([source.client_url]) as client:
        client.put("common", "v")
        run(program, "snapshot", "save", snapshot, f"--endpoints={source.client_url}")
        run(program, "standby", "init", snapshot, *flags_of(member))
        client.put("k", "missed")
        client.put("k", "v")
        client.compact(client.put("last", "v").header.revision, physical=True)
        follow = ["standby", "follow", f"--endpoints={member.client_url}", f"--source-endpoints={source.client_url}"]
        with (
            running(member),
            blocking.connect([member.client_url]) as copy,
            subprocess.Popen([*program[:-1], *follow]) as replicator,
        ):
            try:
                wait_for(lambda: copy.get("last", serializable=True).count or None, "the resync", seconds_max=90)
            finally:
                replicator.kill()


@pytest.mark.long(when=lambda kind, release: (kind, release) != ("restored", PREVIOUS))
@pytest.mark.parametrize(
    ("kind", "release"), [(kind, one) for kind, first in FIRST_RELEASES.items() for one in releases_since(first)]
)
def test_a_directory_of_an_earlier_release_starts(tmp_path: Path, kind: str, release: str) -> None:
    earlier = earlier_command(extract_earlier_version(tmp_path / "earlier", release))
    member = member_in(tmp_path, "etcd" if kind == "converted" else "trioetcd")
    if kind == "resynced":
        resync(earlier, member)
    elif kind == "converted":
        write(member)
        member.use_program(earlier)
        write(member)
    else:
        snapshot = save_and_delete(earlier, member)
        shutil.rmtree(tmp_path / "wal")
        run(earlier, "utl", "snapshot", "restore", snapshot, *flags_of(member))
    if kind == "forced":
        member.command = [*member.command, "--force-new-cluster"]
        write(member)
        member.command = member.command[:-1]
    assert_serves(member)
