"""A snapshot is saved over HTTP, restored by the command, and served by a new member."""

import subprocess
from pathlib import Path

import pytest

from tests.harness.servers import lone_member, running, trioetcd_command
from tests.process.client import call, everything, put
from tests.process.snapshots import save

pytestmark = pytest.mark.process


def test_restoring_a_snapshot_keeps_keys_and_leases_and_assigns_a_new_member_id(tmp_path: Path) -> None:
    old = lone_member("trioetcd", tmp_path / "old")
    with running(old):
        for number in range(100):
            put(old, f"k{number % 30}", "v" * 1000)
        call(old, "/v3/lease/grant", {"ID": "77", "TTL": "3600"})
        save(old, tmp_path / "backup")
        put(old, "later", "v")
        revision, keys = everything(old)
        members = call(old, "/v3/cluster/member/list", {})["members"]
    new = lone_member("trioetcd", tmp_path / "new")
    command = [*trioetcd_command()[:-1], "utl", "snapshot", "restore", str(tmp_path / "backup")]
    flags = [f"--name={new.name}", f"--data-dir={new.data_dir}", f"--initial-cluster-token={tmp_path.name}"]
    peer_url = f"--initial-advertise-peer-urls=http://127.0.0.1:{new.peer_port}"
    subprocess.run([*command, *flags, peer_url], check=True, capture_output=True)
    with running(new):
        del keys["later"]
        assert everything(new) == (revision - 1 + 1_000_000_000, keys)
        assert call(new, "/v3/lease/leases", {})["leases"] == [{"ID": "77"}]
        assert put(new, "k", "v") == revision + 1_000_000_000
        [member] = call(new, "/v3/cluster/member/list", {})["members"]
        assert member["ID"] != members[0]["ID"]
