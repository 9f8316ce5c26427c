"""Long leases on real members, and their checkpoints on the way to and from etcd."""

import subprocess
import time
from hashlib import sha256
from pathlib import Path

import pytest

from tests.harness.calls import make_leader, wait_for, wait_leader
from tests.harness.programs import program
from tests.harness.servers import Server, cluster_of, lone_member, running
from tests.process.client import call
from tests.process.snapshots import save
from tests.process.switching import run, switched
from trioetcd.api.proto_codec import encode
from trioetcd.cli.files.stopped import stopped_member
from trioetcd.storage.etcd_files.bolt_writer import BoltWriter
from trioetcd.storage.etcd_files.raft_messages import StoredLease
from trioetcd.storage.etcd_files.source import open_source

pytestmark = pytest.mark.process

TTL = 3600


def remaining(server: Server) -> int:
    return int(call(server, "/v3/lease/timetolive", {"ID": "7"})["TTL"])


def grant_and_wait(server: Server, seconds: int) -> None:
    call(server, "/v3/lease/grant", {"ID": "7", "TTL": TTL})
    wait_for(lambda: remaining(server) < TTL - seconds or None, "the lease to age", seconds_max=120, every=0.2)


def identity_flags(member: Server) -> list[str]:
    return [flag for flag in member.command if flag.startswith(("--name=", "--data-dir=", "--initial-"))]


def restored_etcd(snapshot: Path, directory: Path) -> Server:
    etcd = lone_member("newest-etcd", directory)
    command = [program("etcdutl"), "snapshot", "restore", snapshot, *identity_flags(etcd)]
    subprocess.run(command, check=True, capture_output=True)
    return etcd


def test_a_transfer_and_a_rolling_restart_keep_a_long_lease_running(tmp_path: Path) -> None:
    members = cluster_of("trioetcd", tmp_path, count=3)
    with running(*members):
        started_at = time.monotonic()
        grant_and_wait(leader := wait_leader(members), 9)
        make_leader(next(one for one in members if one is not leader), members)
        for member in members:
            member.stop()
            member.spawn()
            member.wait_ready()
        left = remaining(wait_leader(members))
        # Each of at most four leaders adds an election timeout, and rounds up.
        assert TTL - (time.monotonic() - started_at) - 1 <= left <= TTL - 9 + 4 * 2


def test_etcd_gives_the_full_ttl_to_a_lease_that_had_a_checkpoint(tmp_path: Path) -> None:
    member = lone_member("trioetcd", tmp_path / "source")
    with running(member):
        grant_and_wait(member, 2)
    with stopped_member(member.data_dir).open_newest_state() as machine:
        assert machine.leases.all[7].remaining_ttl_seconds
    with running(member):
        save(member, tmp_path / "saved")
    with running(etcd := restored_etcd(tmp_path / "saved", tmp_path / "etcd")):
        renewed_at = time.monotonic()
        call(etcd, "/v3/lease/keepalive", {"ID": "7"})
        assert remaining(etcd) >= TTL - 1 - (time.monotonic() - renewed_at)


@pytest.mark.parametrize("way", ["import", "in place"])
def test_a_checkpoint_that_etcd_never_cleared_is_dropped(tmp_path: Path, way: str) -> None:
    """etcd writes its first checkpoint after five minutes, so it gets this one from a snapshot."""
    with running(source := lone_member("newest-etcd", tmp_path / "source")):
        save(source, snapshot := tmp_path / "saved")
    with open_source(snapshot) as opened:
        buckets = {name: [*opened.database.items(name)] for name in (b"alarm", b"auth", b"key", b"lease", b"meta")}
    buckets[b"lease"] = [((7).to_bytes(8), encode(StoredLease(7, TTL, 1000)))]
    writer = BoltWriter()
    pages = [*(page for name, pairs in buckets.items() for page in writer.bucket(name, pairs)), writer.finish()]
    data = b"".join((writer.meta_pages(), *pages))
    snapshot.write_bytes(data + sha256(data).digest())
    with running(etcd := restored_etcd(snapshot, tmp_path / "etcd")):
        call(etcd, "/v3/lease/keepalive", {"ID": "7"})
        assert remaining(etcd) <= 1000
    member = switched(etcd, "trioetcd") if way == "in place" else lone_member("trioetcd", tmp_path / "new")
    if way == "import":
        assert run("utl", "import", etcd.data_dir, *identity_flags(member)).exit_code == 0
    with running(member):
        assert remaining(member) > TTL - 600
