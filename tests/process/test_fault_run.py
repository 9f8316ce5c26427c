"""A short run of `fault_run`, and a check that its Porcupine model rejects wrong histories."""

import json
import subprocess

import pytest

from tests.harness.calls import status, wait_for, wait_leader
from tests.harness.programs import program
from tests.harness.relays import Relays
from tests.harness.servers import cluster_of, running
from tests.process import fault_run
from tests.process.small_disk import filled, small_disk

pytestmark = pytest.mark.process


def test_the_client_history_is_linearizable_across_a_simulated_power_loss(tmp_path, capfd, monkeypatch):
    monkeypatch.setattr(fault_run, "KINDS", ("lose_page_cache",))
    fault_run.run(tmp_path, seconds=1, seed=1)
    output = capfd.readouterr().out
    assert "are linearizable" in output
    assert " 0 keys" not in output
    assert "detected a changed value" in output


def test_the_client_history_is_linearizable_while_members_change_their_release(tmp_path, capfd, monkeypatch):
    monkeypatch.setattr(fault_run, "KINDS", ("kill",))
    fault_run.run(tmp_path, seconds=1, seed=1, upgrade_from=fault_run.MIXED_RELEASE)
    output = capfd.readouterr().out
    assert "'roll_back': 1" in output
    assert "are linearizable" in output


def test_a_leader_with_only_outbound_traffic_blocked_learns_of_the_new_leader(tmp_path):
    servers = cluster_of("trioetcd", tmp_path, count=3)
    relays = Relays(servers)
    with relays.running(), running(*servers):
        muted = wait_leader(servers)
        muted_id = status(muted)["header"]["member_id"]
        relays.cuts = {(muted.name, other.name) for other in servers}
        wait_for(
            lambda: status(muted).get("leader") not in (None, muted_id) or None,
            "the old leader to hear from its successor",
            seconds_max=30,
            every=0.1,
        )


def test_writes_fail_only_while_the_disk_full_fault_is_injected(tmp_path):
    with small_disk(tmp_path / "disk") as disk:
        with filled(disk), pytest.raises(OSError, match="No space left"):
            (disk / "file").write_bytes(b"data")
        (disk / "file").write_bytes(b"data")


@pytest.mark.parametrize(
    ("has_failed", "found", "is_legal"),
    [(False, "new", True), (False, "", False), (True, "", True), (True, "new", True), (True, "other", False)],
)
def test_the_linearizability_checker_rejects_lost_and_phantom_writes(has_failed, found, is_legal):
    put = {"Kind": "put", "Value": "new", "Call": 1, "Return": 2, "Failed": has_failed}
    get = {"Kind": "get", "Found": found, "Call": 3, "Return": 4}
    history = json.dumps(put) + json.dumps(get)
    done = subprocess.run([program("porcupine")], input=history, capture_output=True, text=True, check=False)
    assert (done.returncode, "Illegal" in done.stderr) == (0 if is_legal else 1, not is_legal)
