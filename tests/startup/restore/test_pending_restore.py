"""`trioetcd restore` leaves a snapshot that a real member restores at its next start."""

import os
import re
import shutil
import subprocess
from contextlib import ExitStack, closing
from dataclasses import replace
from itertools import groupby
from pathlib import Path

import pytest

from tests.harness.calls import wait_for
from tests.harness.releases import PREVIOUS, earlier_command, extract_earlier_version
from tests.harness.servers import Server, cluster_of, lone_member, running, trioetcd_command
from tests.harness.tiers import require_root
from tests.process.client import call, everything, put
from tests.process.restore_steps import before_each_step, contents, outcome_of, restore
from tests.process.snapshots import save
from tests.process.switching import run, switched
from trioetcd.cli.files.stopped import stopped_member
from trioetcd.config import MemberConfig
from trioetcd.embed import embed
from trioetcd.log import null_logger
from trioetcd.startup.exchanging import complete_restore
from trioetcd.storage.disk.filesystem import OsFileSystem
from trioetcd.storage.engine.leveldb import LevelEngine
from trioetcd.storage.large_deletions import Mark
from trioetcd.storage.schema import POSITION

pytestmark = pytest.mark.process

GAP = 1_000_000_000


def save_and_write(server: Server, snapshot: Path) -> None:
    put(server, "a", "saved")
    save(server, snapshot)
    put(server, "a", "later")


def leave(snapshot: Path, *servers: Server, extra: tuple[str, ...] = ()) -> str:
    for server in servers:
        done = run("restore", snapshot, "--data-dir", server.data_dir, *extra)
        assert done.exit_code == 0, done.output
    return done.stdout


def state(server: Server) -> tuple[int, str]:
    call(server, "/v3/kv/range", {"key": "AA=="})
    revision, keys = everything(server)
    return revision, keys["a"][0]


def members(server: Server) -> list[tuple[str, bool]]:
    listed = call(server, "/v3/cluster/member/list", {})["members"]
    return sorted((one["name"], one.get("isLearner", False)) for one in listed)


def directory_flags(server: Server) -> list[str]:
    flags = (word for word in server.command if word.startswith(("--name=", "--data-dir=", "--initial-advertise")))
    return [*{flag.partition("=")[0]: flag for flag in flags}.values()]  # `serve` takes the last of each


def refusal(server: Server) -> str:
    assert server.run_until_exit() == 1
    return server.exit_message()


def copy(source: Path, target: Path) -> None:
    """Unlike `shutil`, cp does not write the preallocated part of a WAL."""
    subprocess.run(["cp", "-a", source, target], check=True)


@pytest.fixture(scope="module")
def used(tmp_path_factory: pytest.TempPathFactory) -> Server:
    member = lone_member("trioetcd", tmp_path_factory.mktemp("used"))
    with running(member):
        save_and_write(member, member.directory / "backup.snap")
    return member


@pytest.fixture
def member(used: Server, tmp_path: Path) -> Server:
    """A stopped member that has `a=later`. Its `snapshot` has `a=saved`."""
    copy(used.data_dir, tmp_path / used.name)
    command = [*used.command, f"--data-dir={tmp_path / used.name}"]
    return replace(used, command=command, directory=tmp_path, log_path=tmp_path / "log", process=None)


@pytest.fixture
def snapshot(used: Server) -> Path:
    return used.directory / "backup.snap"


def test_the_next_start_restores_once_and_keeps_the_former_data(member: Server, snapshot: Path) -> None:
    said = leave(snapshot, member)
    assert "will go back to revision 2" in said
    assert f"keep its present data in {member.data_dir / 'before-restore'}." in said
    with running(member):
        assert state(member) == (2 + GAP, "saved")
        put(member, "a", "new")
    with running(member):
        assert state(member) == (3 + GAP, "new")
    assert contents(member.data_dir / "before-restore", None) == (3, b"later")
    assert not [*member.data_dir.rglob("snapshot")]


def test_the_printed_command_cancels_the_restore(member: Server, snapshot: Path) -> None:
    subprocess.run(leave(snapshot, member).split("`")[1], shell=True, check=True)
    with running(member):
        assert state(member) == (3, "later")


def test_a_running_member_and_a_bad_file_are_refused_without_a_trace(member: Server, snapshot: Path) -> None:
    with running(member):
        assert "stop that process first" in run("restore", snapshot, "--data-dir", member.data_dir).stderr
    before = sorted(member.data_dir.iterdir())
    (bad := member.directory / "bad.snap").write_bytes(snapshot.read_bytes()[:-1] + b"?")
    (empty := member.directory / "empty.snap").touch()
    for arguments, message in (
        ([bad], "its SHA-256 is"),
        ([empty], "empty.snap"),
        ([member.directory], "is a directory"),
        ([snapshot, "--initial-cluster", "m1"], "expected NAME=http://HOST:PORT"),
    ):
        done = run("restore", *arguments, "--data-dir", member.data_dir)
        assert done.exit_code
        assert message in done.stderr
    assert sorted(member.data_dir.iterdir()) == before
    leave(bad, member, extra=("--skip-hash-check",))
    with running(member):
        assert state(member) == (2 + GAP, "saved")


def test_a_doubtful_directory_is_refused_or_named(snapshot: Path, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    assert "pass the member's --data-dir" in run("restore", snapshot).stderr
    (tmp_path / "PG_VERSION").touch()
    assert "data directory of PostgreSQL" in run("restore", snapshot, "--data-dir", tmp_path).stderr
    assert [*tmp_path.iterdir()] == [tmp_path / "PG_VERSION"]
    monkeypatch.setenv("ETCD_DATA_DIR", "mistyped")
    assert "has no data yet" in run("restore", snapshot).stdout


def test_a_linked_wal_needs_the_flag_or_the_restore_would_move_it(member: Server, snapshot: Path) -> None:
    wal = member.data_dir / "member/wal"
    wal.symlink_to(wal.rename(member.directory / "fast"))
    leave(snapshot, member)
    assert "is a symlink or mount point" in refusal(member)
    member.command = [*member.command, f"--wal-dir={member.directory / 'fast'}"]
    with running(member):
        assert state(member) == (2 + GAP, "saved")


def test_a_start_that_cannot_restore_keeps_the_data_and_says_how_to_cancel(member: Server, snapshot: Path) -> None:
    leave(snapshot, member, extra=("--initial-cluster", "other=http://127.0.0.1:1"))
    message = refusal(member)
    assert "lacks this member, m1=" in message
    assert f"rm -r {member.data_dir / 'restore-in-progress'}" in message
    (member.data_dir / "restore-in-progress/snapshot").unlink()
    assert "has no snapshot" in refusal(member)
    leave(snapshot, member, extra=("--initial-cluster", f"m1=http://127.0.0.1:{member.peer_port}"))
    with running(member):
        assert state(member) == (2 + GAP, "saved")


async def test_an_embedded_member_completes_it(member: Server, snapshot: Path) -> None:
    leave(snapshot, member)
    async with embed(member.data_dir, name="m1") as client:
        assert await client.get_value("a") == b"saved"


def test_an_offline_command_does_not_ignore_it(member: Server, snapshot: Path) -> None:
    leave(snapshot, member)
    refused = run("utl", "defrag", "--data-dir", member.data_dir)
    assert re.search(r"a snapshot is waiting to be restored .* `trioetcd serve", refused.output)
    member.command = [one for one in member.command if not one.startswith(("--name", "--initial-"))]
    with running(member):
        assert state(member) == (2 + GAP, "saved")
    assert run("utl", "defrag", "--data-dir", member.data_dir).exit_code == 0


def test_the_previous_release_completes_it_and_serves_the_result(member: Server, snapshot: Path) -> None:
    earlier = replace(member)
    earlier.use_program(earlier_command(extract_earlier_version(member.directory, PREVIOUS)))
    for revision, first in ((2 + GAP, member), (2 + 2 * GAP, earlier)):
        leave(snapshot, member)
        with running(first):
            pass
        with running(earlier):
            assert state(earlier) == (revision, "saved")


def test_after_sudo_the_members_user_owns_the_files(snapshot: Path, tmp_path: Path) -> None:
    require_root()  # to give files away
    os.chown(tmp_path, 12345, 23456)
    assert run("restore", snapshot, "--data-dir", tmp_path).exit_code == 0
    assert {(one.stat().st_uid, one.stat().st_gid) for one in tmp_path.rglob("*")} == {(12345, 23456)}


@pytest.mark.parametrize("lost", ["nothing", "wal", "db"])
def test_a_restore_continues_above_a_force_that_only_a_part_of_the_directory_shows(
    member: Server, snapshot: Path, lost: str
) -> None:
    member.command = [*member.command, "--force-new-cluster"]  # which stays in the flags
    with running(member):
        assert put(member, "a", "forced") == 4 + GAP
        if lost == "nothing":
            member.kill()
    if lost != "nothing":
        shutil.rmtree(member.data_dir / "member" / lost)
    leave(snapshot, member)
    with running(member):
        assert state(member) == (2 + 2 * GAP, "saved")


@pytest.mark.parametrize("is_readable", [True, False], ids=["killed during a large deletion", "garbled"])
def test_the_former_position_does_not_block_a_restore(member: Server, snapshot: Path, is_readable: bool) -> None:
    with closing(LevelEngine.open(member.data_dir / "member/db", create=False)) as engine:
        engine.write([(POSITION, Mark(4, engine.get(POSITION)).encode() if is_readable else b"\xc1")], sync=True)
    leave(snapshot, member)
    complete_restore(MemberConfig(name="m1", data_dir=member.data_dir), OsFileSystem(), null_logger())
    assert contents(member.data_dir, None) == (2 + GAP, b"saved")
    with stopped_member(member.data_dir).open_state() as machine:
        assert (machine.lineage.record.floor == 3 + GAP // 2) == is_readable


def test_a_store_that_was_bumped_very_far_is_refused_with_the_bump_to_use(member: Server, snapshot: Path) -> None:
    shutil.rmtree(member.data_dir)
    bump = [f"--bump-revision={1000 * GAP}", "--mark-compacted"]
    assert run("utl", "snapshot", "restore", snapshot, "--data-dir", member.data_dir, *bump).exit_code == 0
    leave(snapshot, member)
    (bump,) = re.findall(r"--bump-revision \d+ --mark-compacted", refusal(member))
    shutil.rmtree(member.data_dir)
    assert run("utl", "snapshot", "restore", snapshot, *directory_flags(member), *bump.split()).exit_code == 0
    with running(member):
        assert state(member)[0] > 2 + 1000 * GAP


def test_etcds_directory_is_replaced_once_etcd_has_stopped(tmp_path: Path) -> None:
    etcd = lone_member("etcd", tmp_path)
    with running(etcd):
        put(etcd, "a", "saved")
        assert run("snapshot", "save", tmp_path / "etcd.snap", "--endpoints", etcd.client_url).exit_code == 0
        put(etcd, "a", "later")
        assert "stop etcd first" in run("restore", tmp_path / "etcd.snap", "--data-dir", etcd.data_dir).stderr
    leave(tmp_path / "etcd.snap", etcd)
    with running(member := switched(etcd, "trioetcd")):
        assert state(member) == (2 + GAP, "saved")
    assert (etcd.data_dir / "before-restore/member/snap/db").exists()


def test_of_members_that_were_restored_alone_one_serves_and_the_remedy_unites_them(
    snapshot: Path, tmp_path: Path
) -> None:
    def survivor() -> list[Server] | None:
        alive = [one for one in servers if one.exit_code() is None]
        return alive if len(alive) <= 1 else None

    servers = cluster_of("trioetcd", tmp_path, count=3)
    with ExitStack() as stack:
        for server in servers:
            assert run("utl", "snapshot", "restore", snapshot, "--data-dir", server.data_dir).exit_code == 0
        for server in servers:
            server.spawn()
            stack.callback(server.stop)
        (serving,) = wait_for(survivor, "two members to exit", seconds_max=120)
        serving.wait_ready()
        put(serving, "a", "alone")
    for server in servers:
        assert server is serving or "trioetcd restore FILE --data-dir DATA-DIR" in server.exit_message()
    leave(snapshot, *servers)
    with running(*servers):
        assert [len(members(one)) for one in servers] == [3, 3, 3]
        assert {state(one)[1] for one in servers} == {"saved"}


def test_a_cluster_that_grew_by_join_is_restored_twice_with_one_command(tmp_path: Path) -> None:
    """No member's flags list another, only the founder has the token, and two disks are lost."""
    first, *others = servers = cluster_of("trioetcd", tmp_path, count=3)
    for server in servers:
        flags = [one for one in server.command if one.startswith("--") and not one.startswith("--initial-cluster")]
        start = ["serve", "--initial-cluster-token=own"] if server is first else ["join", first.client_url]
        server.command = [*trioetcd_command()[:-1], *start, *flags, f"--wal-dir={server.data_dir}-wal"]
    voters = [(name, False) for name in ("m1", "m2", "m3")]
    with running(first), running(others[0]):
        wait_for(lambda: members(first) == voters[:2] or None, "m2's promotion", seconds_max=120)
        with running(others[1]):
            wait_for(lambda: members(first) == voters or None, "m3's promotion", seconds_max=120)
            save_and_write(first, tmp_path / "backup.snap")
    for gaps, wiped in ((1, others[0]), (2, first)):
        shutil.rmtree(wiped.data_dir)
        shutil.rmtree(f"{wiped.data_dir}-wal")
        leave(tmp_path / "backup.snap", *servers)
        with running(*servers):
            assert [members(one) for one in servers] == [voters] * 3
            ((revision, value),) = {state(one) for one in servers}
            assert revision >= 2 + gaps * GAP
            assert value == "saved"


@pytest.mark.parametrize("has_wal_dir", [False, True])
def test_a_kill_at_any_step_leaves_the_former_or_the_restored_data(
    member: Server, snapshot: Path, tmp_path: Path, has_wal_dir: bool
) -> None:
    """A copy of the files before a step is what a kill would leave."""

    def config_in(folder: Path) -> MemberConfig:
        return MemberConfig(name="m1", data_dir=folder / "data", wal_dir=folder / "wal" if has_wal_dir else None)

    def save_state() -> None:
        """Steps that leave the same names and sizes need only one check."""
        if (found := {one: one.is_file() and one.stat().st_size for one in live.rglob("*")}) not in seen:
            seen.append(found)
            copy(live, tmp_path / f"killed-{len(seen)}")

    (live := tmp_path / "live").mkdir()
    config, seen, pending_at = config_in(live), [], []
    (member.data_dir.rename(config.data_dir) / "member/wal").rename(config.wal_directory)
    with before_each_step(save_state):
        restore(snapshot, config, lambda: pending_at.append(len(seen)))
    outcomes = []
    for number in range(1, len(seen) + 1):
        copy(killed := tmp_path / f"killed-{number}", cancelled := tmp_path / "cancelled")
        outcomes.append((outcome_of(config_in(cancelled), cancels=True), outcome_of(config_in(killed), cancels=False)))
        shutil.rmtree(killed)
        shutil.rmtree(cancelled)
    phases = [("former", "former"), ("former", "restored"), ("restored", "restored")]
    assert [phase for phase, _ in groupby(outcomes)] == phases
    assert outcomes.index(phases[1]) < pending_at[0]
    assert len(outcomes) > 25
