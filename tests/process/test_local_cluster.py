"""`trioetcd cluster` runs real members in a directory, and stops them when it exits."""

import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import takewhile
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from click.testing import CliRunner

from tests.harness.servers import REPOSITORY
from trioetcd.api import messages as m
from trioetcd.cli import main
from trioetcd.cli.member.cluster_command import cluster
from trioetcd.cli.member.local_cluster import configure
from trioetcd.client import EtcdError
from trioetcd.client.blocking import connect
from trioetcd.config import ConfigError

pytestmark = pytest.mark.process


def assert_restarts(message: str, endpoints: str) -> None:
    (line,) = re.findall("m2 exited with code -9; to restart it: trioetcd (.*)", message)
    with subprocess.Popen([sys.executable, "-m", "trioetcd", *shlex.split(line)], cwd=REPOSITORY) as member:
        try:
            get = ["get", "a", "--command-timeout=60s", "--endpoints", endpoints.split(",")[1]]
            assert CliRunner().invoke(main, get).output == "a\nb\n"
        finally:
            member.kill()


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
        "--enable-ui",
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
        assert f"\ndashboard: {endpoints.split(',')[0]}/ui\n" in said
        for words in (["put", "a", "b"], ["get", "a", "--print-value-only"]):
            result = CliRunner().invoke(main, [*words, "--endpoints", endpoints])
            assert result.exit_code == 0, result.output
        assert result.output == "b\n"
        if stop is signal.SIGINT:
            os.kill(pids[1], signal.SIGKILL)
            assert_restarts(process.stdout.readline(), endpoints)
    finally:
        process.send_signal(stop)
        rest = process.communicate(timeout=60)[0]
    assert (process.returncode, rest) == (0, "\nstopping\n")
    for pid in pids:
        with pytest.raises(ProcessLookupError):
            os.kill(pid, 0)
    assert 'max-txn-ops: "7"' in (folder / "m2.yaml").read_text()


@contextmanager
def started(folder: Path, size: int) -> Iterator[str]:
    """Run the command during the block, and yield its output up to the list of endpoints."""
    command = [sys.executable, "-m", "trioetcd", "cluster", str(size), "--folder", folder]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        try:
            yield "".join(takewhile(lambda line: "Ctrl+C" not in line, process.stdout))
        finally:
            process.terminate()
            process.communicate(timeout=60)


def test_the_logs_explain_why_members_are_not_ready(tmp_path: Path) -> None:
    with ExitStack() as reserved:
        first, second = configure(2, tmp_path, {}, reserved)
        with socket.create_server(("127.0.0.1", urlsplit(second.client_url).port)), started(tmp_path, 2) as output:
            assert "check their logs" in output
            waiting, failed = (
                Path(one).read_text() for one in re.findall(r"^m\d +\d+ +\S+ +(.*)", output, re.MULTILINE)
            )
            assert "could not be established" in waiting
            assert "already in use" in failed
        with started(tmp_path, 2) as output, connect([first.client_url]) as client:
            assert "not ready" not in output
            client.put("a", "b")


def test_a_cluster_that_requires_authentication_is_reported_as_ready(tmp_path: Path) -> None:
    with ExitStack() as reserved:
        (member,) = configure(1, tmp_path, {"bcrypt-cost": "4"}, reserved)
        with started(tmp_path, 1), connect([member.client_url]) as client:
            client.call(m.AuthUserAddRequest(name="root", password="secret"))
            client.call(m.AuthUserGrantRoleRequest(user="root", role="root"))
            client.call(m.AuthEnableRequest())
        with started(tmp_path, 1) as output, connect([member.client_url], credentials=("root", "secret")) as client:
            assert "not ready" not in output
            client.put("a", "b")


@pytest.mark.parametrize("variable", ["ETCD_INITIAL_ROOT_PASSWORD_FILE", "ETCD_ROOT_PASSWORD_FILE"])
def test_a_password_variable_is_honored_or_reported(tmp_path: Path, monkeypatch, variable: str) -> None:
    (file := tmp_path / "password").write_text("secret")
    monkeypatch.setenv(variable, str(file))
    monkeypatch.setattr("trioetcd.cli.member.local_cluster._USUAL_PORTS", ())
    with ExitStack() as reserved:
        (member,) = configure(1, tmp_path, {"bcrypt-cost": "4"}, reserved)
        with started(tmp_path, 1) as output, connect([member.client_url]) as client:
            if "INITIAL" in variable:
                assert "warning" not in output
                with pytest.raises(EtcdError, match="user name is empty"):
                    client.get("a")
            else:
                assert f"authentication is off: {variable} has no effect" in output
    assert ("trioetcd auth enable" in Path(member.log).read_text()) == ("warning" in output)


def test_a_member_that_cannot_start_does_not_delay_the_others(tmp_path: Path) -> None:
    with ExitStack() as reserved:
        first, *_ = configure(3, tmp_path, {}, reserved)
        with socket.create_server(("127.0.0.1", urlsplit(first.client_url).port)), started(tmp_path, 3) as output:
            assert "m1 exited with code 1" in output
            assert "not ready" not in output


def test_a_copied_or_moved_folder_uses_its_own_data(tmp_path: Path) -> None:
    original, copy, moved = (tmp_path / name for name in ("original", "copy", "moved"))
    with ExitStack() as reserved:
        (member,) = configure(1, original, {}, reserved)
        with started(original, 1), connect([member.client_url]) as client:
            client.put("a", "b")
        shutil.copytree(original, copy)
        with started(copy, 1), connect([member.client_url]) as client:
            assert client.delete("a").deleted == 1
        original.rename(moved)
        with started(moved, 1), connect([member.client_url], retry_seconds=5) as client:
            assert client.get_value("a") == b"b"
            beside = CliRunner().invoke(main, ["cluster", "1", "--folder", str(copy)])
            assert (beside.exit_code, beside.stdout) == (1, "")  # the endpoints would be those of the other folder
            assert "already serves" in beside.stderr
    assert not original.exists()


def test_a_data_directory_that_was_configured_elsewhere_stays_there(tmp_path: Path) -> None:
    with ExitStack() as reserved:
        (member,) = configure(1, tmp_path / "folder", {}, reserved)
        edited = member.file.read_text().replace(f'{tmp_path}/folder/m1"', f'{tmp_path}/fast/m1"')
        member.file.write_text(edited)
        configure(1, tmp_path / "folder", {}, reserved)
    assert "fast/m1" in edited
    assert member.file.read_text() == edited


def test_data_that_was_moved_to_another_disk_with_its_log_stays_there(tmp_path: Path) -> None:
    with ExitStack() as reserved:
        (member,) = configure(1, tmp_path / "folder", {}, reserved)
        (tmp_path / "fast" / "m1").mkdir(parents=True)
        edited = member.file.read_text().replace(f"{tmp_path}/folder/m1", f"{tmp_path}/fast/m1")
        member.file.write_text(edited)
        configure(1, tmp_path / "folder", {}, reserved)
    assert "fast/m1.log" in edited
    assert member.file.read_text() == edited


def test_clusters_that_start_concurrently_choose_different_ports(tmp_path: Path) -> None:
    with ExitStack() as reserved, ExitStack() as reserved_by_other:
        members = configure(2, tmp_path / "one", {}, reserved) + configure(2, tmp_path / "other", {}, reserved_by_other)
    listed = [line for one in members for line in one.file.read_text().splitlines() if line.startswith("listen-")]
    assert len({line.rpartition(":")[2] for line in listed}) == 8


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        (["3"], "has a 1-member cluster"),
        (["1", "--max-wals=3"], "was not created with --max-wals=3"),
        (["1", "--name=a"], "--name differs between members"),
        (["1", "--listen-client-http-urls=http://127.0.0.1:1"], "differs between members"),
    ],
)
def test_arguments_that_conflict_with_the_existing_cluster_config_are_rejected(
    tmp_path: Path, arguments: list[str], reason: str
) -> None:
    (tmp_path / "m1.yaml").write_text("name: m1")
    result = CliRunner().invoke(main, ["cluster", "--folder", str(tmp_path), *arguments])
    assert (result.exit_code, reason in result.output) == (1, True), result.output


def test_a_conflict_with_an_existing_cluster_is_resolved_as_suggested(tmp_path: Path) -> None:
    def refusal(size: int, flags: dict[str, str]) -> str:
        with pytest.raises(ConfigError, match="or use another --folder") as refused:
            configure(size, folder, flags, reserved)
        assert len(configure(size, tmp_path / f"other {size}", flags, reserved)) == size
        return str(refused.value)

    folder = tmp_path / "a cluster"
    with ExitStack() as reserved:
        members = configure(2, folder, {}, reserved)
        (line,) = re.findall("run `trioetcd cluster (.*)`", refusal(3, {}))
        given = cluster.make_context("cluster", shlex.split(line)).params
        assert given["folder"] == folder
        assert configure(given["size"], folder, {}, reserved) == members

        assert f"edit {members[0].file} and the other members' files" in refusal(2, {"max-wals": "3"})
        for member in members:
            member.file.write_text(f"{member.file.read_text()}\nmax-wals: 3\n")
        assert configure(2, folder, {"max-wals": "3"}, reserved) == members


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


def test_other_yaml_files_in_the_folder_are_not_taken_for_members(tmp_path: Path) -> None:
    (tmp_path / "manifest.yaml").touch()
    with ExitStack() as reserved:
        assert [member.name for member in configure(1, tmp_path, {}, reserved)] == ["m1"]


def test_a_folder_with_a_comma_is_refused(tmp_path: Path) -> None:
    with ExitStack() as reserved, pytest.raises(ConfigError, match="contains a comma"):
        configure(1, tmp_path / "a,b", {}, reserved)
    assert not [*tmp_path.iterdir()]


def test_a_cluster_started_in_a_checkout_runs_its_members_from_that_checkout(tmp_path: Path) -> None:
    shutil.copytree(REPOSITORY / "trioetcd", tmp_path / "trioetcd")
    with (tmp_path / "trioetcd/__init__.py").open("a") as file:
        file.write('__version__ = "of the checkout"\n')
    command = [sys.executable, "-m", "trioetcd", "cluster", "1"]
    with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True) as process:
        next(line for line in process.stdout if "Ctrl+C" in line)
        process.terminate()
        process.communicate(timeout=60)
    assert '"trioetcd-version":"of the checkout"' in (tmp_path / "trioetcd-cluster/m1.log").read_text()


def test_flags_are_checked_together_with_each_members_own_settings(tmp_path: Path) -> None:
    with ExitStack() as reserved:
        with pytest.raises(ConfigError, match="mutually exclusive"):
            configure(1, tmp_path, {"discovery-srv": "example.invalid"}, reserved)
        assert not list(tmp_path.iterdir())
        assert len(configure(2, tmp_path, {"enable-log-rotation": "true"}, reserved)) == 2
