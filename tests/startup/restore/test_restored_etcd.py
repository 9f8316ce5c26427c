"""Data directories that a real etcd 3.4 restored and then ran on. Their databases still list the former members."""

import json
import shutil
import subprocess
from pathlib import Path
from urllib.request import Request, urlopen

import pytest

from tests.harness.installs import etcd_3_4
from tests.harness.servers import Server, cluster_of, lone_member, running
from tests.process.client import call, everything, put
from tests.process.snapshots import save
from tests.process.switching import run, switched

pytestmark = pytest.mark.process


def old_etcd(member: Server) -> Server:
    """The same flags and data directory with etcd 3.4."""
    etcd = switched(member, "etcd")
    etcd.command = [str(etcd_3_4() / "etcd"), *etcd.command[1:], "--logger=zap"]
    return etcd


def identity_flags(member: Server) -> list[str]:
    return [flag for flag in member.command if flag.startswith(("--name=", "--data-dir=", "--initial-"))]


@pytest.fixture(scope="module")
def snapshot(tmp_path_factory: pytest.TempPathFactory) -> Path:
    source = old_etcd(lone_member("trioetcd", tmp_path_factory.mktemp("source")))
    with running(source):
        put(source, "a", "1")
        save(source, source.directory / "snapshot")
    return source.directory / "snapshot"


def restored(snapshot: Path, member: Server) -> Server:
    command = [etcd_3_4() / "etcdctl", "snapshot", "restore", snapshot, *identity_flags(member)]
    subprocess.run(command, check=True, capture_output=True)
    return old_etcd(member)


def members_and_ids(server: Server) -> tuple[object, ...]:
    listed = call(server, "/v3/cluster/member/list", {})
    return listed["header"]["cluster_id"], listed["header"]["member_id"], listed["members"]


def refusal_of(member: Server) -> str:
    assert member.run_until_exit() == 1
    return member.log_path.read_text()


@pytest.mark.parametrize("snapshot_count", [3, 10_000])
def test_a_single_member_is_converted(snapshot: Path, tmp_path: Path, snapshot_count: int) -> None:
    member = lone_member("trioetcd", tmp_path, extra=[f"--snapshot-count={snapshot_count}"])
    with running(etcd := restored(snapshot, member)):
        for number in range(8):
            put(etcd, "b", str(number))
        before = everything(etcd), members_and_ids(etcd)
    with running(member):
        assert (everything(member), members_and_ids(member)) == before
        assert put(member, "c", "1") == 11


def test_a_member_that_was_joined_by_another_is_refused(snapshot: Path, tmp_path: Path) -> None:
    member, joining = lone_member("trioetcd", tmp_path), lone_member("trioetcd", tmp_path / "joining")
    with running(etcd := restored(snapshot, member)):
        call(etcd, "/v3/cluster/member/add", {"peerURLs": [f"http://127.0.0.1:{joining.peer_port}"], "isLearner": True})
    assert "a cluster of 2 members" in refusal_of(member)


def restored_over_old_files(snapshot: Path, member: Server) -> Server:
    """Keep a .snap file of the member's earlier life, as copying the restored files over the old ones does."""
    earlier = old_etcd(member)
    earlier.command.append("--snapshot-count=5")
    with running(earlier):
        for number in range(4):
            put(earlier, "b", str(number))
    former = member.data_dir.rename(member.directory / "former")
    etcd = restored(snapshot, member)
    shutil.copy(max(former.glob("member/snap/*.snap")), member.data_dir / "member/snap")
    return etcd


def test_a_snap_file_from_before_the_restore_does_not_hide_a_peer(snapshot: Path, tmp_path: Path) -> None:
    member, joining = lone_member("trioetcd", tmp_path), lone_member("trioetcd", tmp_path / "joining")
    with running(etcd := restored_over_old_files(snapshot, member)):
        call(etcd, "/v3/cluster/member/add", {"peerURLs": [f"http://127.0.0.1:{joining.peer_port}"], "isLearner": True})
        for number in range(8):
            put(etcd, "b", str(number))
    assert "a cluster of 2 members" in refusal_of(member)


def test_a_snap_file_from_before_the_restore_does_not_hide_v2_keys(snapshot: Path, tmp_path: Path) -> None:
    member = lone_member("trioetcd", tmp_path, extra=["--enable-v2"])
    url = f"{member.client_url}/v2/keys/a"
    etcd = restored_over_old_files(snapshot, member)
    with running(etcd), urlopen(Request(url, b"value=1", method="PUT")) as response:
        written = json.load(response)["node"]
    with running(member), urlopen(url) as response:
        assert json.load(response)["node"] == written


def test_a_restored_cluster_is_refused_and_can_be_imported(
    snapshot: Path, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    members = cluster_of("trioetcd", tmp_path, count=3)
    with running(*(cluster := [restored(snapshot, member) for member in members])):
        for etcd in cluster:
            put(etcd, "b", "1")
        for etcd in cluster:
            everything(etcd)  # it has applied every member's attributes
    assert "a cluster of 3 members" in refusal_of(members[0])
    new = lone_member("trioetcd", tmp_path / "new")
    assert run("utl", "import", members[0].data_dir, members[1].data_dir, *identity_flags(new)).exit_code == 0
    assert "may be missing" not in capfd.readouterr().err
