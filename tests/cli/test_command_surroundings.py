"""Commands that an empty variable, the working directory or the order of their arguments used to mislead."""

import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

from trioetcd.cli import main
from trioetcd.cli.files import snapshot_files
from trioetcd.cli.member import local_cluster
from trioetcd.cli.proxy import gateway
from trioetcd.testing.server import MemoryServer


def test_a_boolean_flag_does_not_take_the_argument_after_it(monkeypatch: pytest.MonkeyPatch) -> None:
    calls = []
    monkeypatch.setattr(local_cluster, "run_cluster", lambda size, _, flags: calls.append((size, flags)))
    for line in ("--enable-ui 5", "--enable-ui false 5"):
        CliRunner().invoke(main, ["cluster", *line.split()])
    assert calls == [(5, {"enable-ui": "true"}), (5, {"enable-ui": "false"})]


def test_an_empty_backup_location_is_not_the_working_directory(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.chdir(tmp_path)
    result = CliRunner().invoke(main, ["backup", "list", ""])
    assert (result.exit_code, "the location is empty" in result.stderr) == (2, True)


@pytest.mark.process
def test_local_members_do_not_import_modules_from_the_working_directory(tmp_path: Path) -> None:
    (tmp_path / "queue.py").write_text("raise SystemExit('imported from the working directory')")
    command = [sys.executable, "-P", "-m", "trioetcd", "cluster", "1"]  # like the installed script
    with subprocess.Popen(
        command, cwd=tmp_path, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as process:
        outcome = next(line for line in process.stdout if "Ctrl+C" in line or "imported from" in line)
        process.terminate()
        process.communicate(timeout=60)
    assert "Ctrl+C" in outcome


@pytest.mark.parametrize(
    ("line", "endpoints"),
    [
        ("--endpoints a:1 gateway start", "a:1"),
        ("--endpoints=a:1 --hex gateway --retry-delay 1s start", "a:1"),
        ("--endpoints a:1 gateway start --endpoints b:2", "b:2"),
    ],
)
def test_the_gateway_obeys_options_before_its_name(monkeypatch: pytest.MonkeyPatch, line: str, endpoints: str) -> None:
    calls = []
    monkeypatch.setattr(gateway, "run_gateway", lambda options: calls.append(options.endpoints))
    CliRunner().invoke(main, line.split())
    assert calls == [endpoints]


def test_offline_commands_obey_options_before_their_name(monkeypatch: pytest.MonkeyPatch) -> None:
    calls = []
    monkeypatch.setattr(snapshot_files, "describe", lambda _, write_out, **__: calls.append(write_out))
    CliRunner().invoke(main, ["-wjson", "--endpoints=unused:1", "utl", "snapshot", "status", __file__])
    assert calls == ["json"]
    shown = CliRunner().invoke(main, ["--debug", "--max-request-bytes", "123456", "config", "show"])
    assert (shown.exit_code, "123456" in shown.stdout) == (0, True)


@pytest.mark.process
def test_move_leader_skips_an_endpoint_that_is_down() -> None:
    with MemoryServer() as server, server.connect() as client:
        leader = f"{client.status().leader:x}"
        result = CliRunner().invoke(main, ["move-leader", leader, f"--endpoints=127.0.0.1:1,{server.endpoints[0]}"])
    assert (result.exit_code, result.stdout) == (0, f"Leadership transferred from {leader} to {leader}\n")
