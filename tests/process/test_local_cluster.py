"""`trioetcd cluster` runs real members in a directory, and stops them when it exits."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest
from click.testing import CliRunner

from tests.harness.servers import REPOSITORY
from trioetcd.cli import main
from trioetcd.cli.member.local_cluster import configure

pytestmark = pytest.mark.process


@pytest.mark.parametrize("stop", [signal.SIGINT, signal.SIGHUP])
def test_the_cluster_command_serves_requests_and_stops_its_members_on_sigint_or_sighup(
    tmp_path: Path, stop: signal.Signals
) -> None:
    folder = tmp_path / "a cluster"
    command = [
        "env",
        "--default-signal=HUP",
        sys.executable,
        "-m",
        "trioetcd",
        "cluster",
        "2",
        "--folder",
        str(folder),
        "--max-txn-ops=7",
    ]
    environment = {**os.environ, "PYTHONUNBUFFERED": "1"}
    process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True, cwd=REPOSITORY, env=environment)
    assert process.stdout is not None
    try:
        said = ""
        while "Ctrl+C" not in said:
            line = process.stdout.readline()
            assert line, said
            said += line
        pids = [int(pid) for pid in re.findall(r"^m\d +(\d+) ", said, re.MULTILINE)]
        assert len(pids) == 2
        (endpoints,) = re.findall(r"^export ETCDCTL_ENDPOINTS=(.*)", said, re.MULTILINE)
        for words in (["put", "a", "b"], ["get", "a", "--print-value-only"]):
            result = CliRunner().invoke(main, [*words, "--endpoints", endpoints])
            assert result.exit_code == 0, result.output
        assert result.output == "b\n"
    finally:
        process.send_signal(stop)
        rest = process.communicate(timeout=60)[0]
    assert (process.returncode, rest) == (0, "\nstopping\n")
    for pid in pids:
        with pytest.raises(ProcessLookupError):
            os.kill(pid, 0)
    assert 'max-txn-ops: "7"' in (folder / "m2.yaml").read_text()


def test_clusters_that_start_concurrently_choose_different_ports(tmp_path: Path) -> None:
    with ExitStack() as reserved, ExitStack() as reserved_by_other:
        members = configure(2, tmp_path / "one", {}, reserved) + configure(2, tmp_path / "other", {}, reserved_by_other)
    listed = [line for one in members for line in one.file.read_text().splitlines() if line.startswith("listen-")]
    assert len({line.rpartition(":")[2] for line in listed}) == 8


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        (["3"], "has a 1-member cluster: run `trioetcd cluster 1`, or use another --folder"),
        (["1", "--max-wals=3"], "was not created with --max-wals=3"),
        (["1", "--name=a"], "--name differs between members"),
    ],
)
def test_arguments_that_conflict_with_the_existing_cluster_config_are_rejected(
    tmp_path: Path, arguments: list[str], reason: str
) -> None:
    (tmp_path / "m1.yaml").write_text("name: m1")
    result = CliRunner().invoke(main, ["cluster", "--folder", str(tmp_path), *arguments])
    assert (result.exit_code, reason in result.output) == (1, True), result.output


def test_an_invalid_flag_leaves_no_files_behind(tmp_path: Path) -> None:
    result = CliRunner().invoke(main, ["cluster", "--folder", str(tmp_path / "new"), "--max-wals=x"])
    assert (result.exit_code, "'x' is not a 64-bit integer" in result.output) == (1, True)
    assert not (tmp_path / "new").exists()


def test_configuring_a_cluster_again_with_the_same_flags_is_idempotent(tmp_path: Path) -> None:
    flags = {"enable-ui": "true", "snapshot-catchup-entries": "7", "feature-gates": "LeaseCheckpoint=true"}
    with ExitStack() as reserved:
        assert configure(3, tmp_path, flags, reserved) == configure(3, tmp_path, flags, reserved)


def test_contradictory_flags_leave_no_files_behind(tmp_path: Path) -> None:
    assert CliRunner().invoke(main, ["cluster", "--folder", str(tmp_path / "new"), "--election-timeout=1"]).exit_code
    assert not (tmp_path / "new").exists()
