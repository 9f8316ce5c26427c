"""`top` and `du` as JSON, on a narrow terminal, and without quorum."""

import json
import os
import pty
import socket
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from click.testing import CliRunner

from tests.cli.virtual_commands import open_world
from tests.harness.servers import REPOSITORY, cluster_of, lone_member, running
from tests.process.client import put
from trioetcd import __version__
from trioetcd.api.errors import Code
from trioetcd.cli import main
from trioetcd.client import Client, Unavailable
from trioetcd.node.compaction.reach import HistoryReach
from trioetcd.node.space.memory_quota import MemoryQuota
from trioetcd.testing.server import MemoryServer


@pytest.fixture(scope="module")
def survivor(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The endpoint of a member whose cluster has lost its quorum."""
    servers = cluster_of("trioetcd", tmp_path_factory.mktemp("top"), count=2)
    with running(*servers):
        put(servers[0], "a", "1")
        servers[1].kill()
        yield f"--endpoints={servers[0].client_url}"


@pytest.mark.process
def test_top_prints_json_even_when_the_cluster_has_no_quorum(survivor: str) -> None:
    up, down = json.loads(CliRunner().invoke(main, ["top", survivor, "--interval=10ms", "-w=json"]).stdout)
    assert (up["name"], down["name"], down["role"]) == ("m1", "m2", "down")
    assert up["memory_bytes"] > 0
    assert down["errors"]


@pytest.mark.process
def test_top_fits_80_columns(survivor: str) -> None:
    screen, terminal = pty.openpty()
    command = [sys.executable, "-m", "trioetcd", "top", survivor, "--interval=10ms", "--once"]
    subprocess.run(command, stdout=terminal, cwd=REPOSITORY, env={**os.environ, "COLUMNS": "80"}, check=True)
    lines = os.read(screen, 4096).decode().splitlines()
    os.close(screen)
    os.close(terminal)
    assert max(map(len, lines)) <= 80
    assert {"MEMBER", "ROLE", "LAG", "PUT/s", "CPU", "FULL", "RELEASE"} <= set(lines[0].split())


@pytest.mark.process
def test_a_member_with_a_separate_http_port_is_not_shown_as_down(tmp_path: Path) -> None:
    member = lone_member("trioetcd", tmp_path)
    member.separate_http_port()
    endpoints = f"--endpoints={member.client_url}"
    with running(member):
        (row,) = json.loads(CliRunner().invoke(main, ["top", endpoints, "--interval=10ms", "-w=json"]).stdout)
        assert row["role"] == "leader"
        assert "--listen-client-http-urls" in row["errors"][0]
        for line in ("endpoint health --http", "check datascale"):
            assert "--listen-client-http-urls" in CliRunner().invoke(main, [*line.split(), endpoints]).output


def test_a_health_page_that_never_arrives_is_reported_as_a_timeout() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        line = f"endpoint health --http --command-timeout=10ms -w=json --endpoints=127.0.0.1:{silent.getsockname()[1]}"
        (row,) = json.loads(CliRunner().invoke(main, line.split()).stdout)
    assert (row["health"], row["error"]) == (False, "timed out")


def test_a_member_that_refuses_its_status_is_not_shown_as_down(monkeypatch: pytest.MonkeyPatch) -> None:
    """A learner does that if the client needs to log in."""
    monkeypatch.setattr(Client, "status", AsyncMock(side_effect=Unavailable(Code.UNAVAILABLE, "refused")))
    with MemoryServer() as server:
        line = ["top", f"--endpoints={server.endpoints[0]}", "--interval=10ms", "-w=json"]
        (row,) = json.loads(CliRunner().invoke(main, line).stdout)
    assert (row["role"], row["errors"]) == ("unknown", ["refused"])
    assert "puts_per_second" in row


def test_top_shows_the_release_of_each_member() -> None:
    with MemoryServer() as server:
        line = ["top", f"--endpoints={server.endpoints[0]}", "--interval=10ms", "--once"]
        head, row = CliRunner().invoke(main, line).stdout.splitlines()
    assert (head.split()[-1], row.split()[-1]) == ("RELEASE", __version__)


def test_top_shows_the_fuller_of_the_two_quotas(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(MemoryQuota, "reported_bytes", 1000)
    monkeypatch.setattr(MemoryQuota, "charged_bytes", lambda _: 990)
    with MemoryServer() as server:
        line = ["top", f"--endpoints={server.endpoints[0]}", "--interval=10ms", "--once"]
        head, row = CliRunner().invoke(main, line).stdout.splitlines()
    assert (head.split()[-2], row.split()[-2]) == ("FULL", "99%")


@pytest.mark.parametrize(("seconds", "shown"), [(7.9, "7 s"), (119, "119 s"), (7199, "119 min"), (86_400, "24 h")])
def test_top_shows_how_far_back_the_history_reaches(monkeypatch: pytest.MonkeyPatch, seconds, shown) -> None:
    monkeypatch.setattr(HistoryReach, "seconds", lambda _: seconds)
    with MemoryServer() as server:
        line = ["top", f"--endpoints={server.endpoints[0]}", "--interval=10ms", "--once"]
        head, row = CliRunner().invoke(main, line).stdout.splitlines()
    assert row[: head.index("HISTORY") + len("HISTORY")].endswith(f" at least {shown}")


def test_top_shows_no_fsync_latency_for_a_member_that_has_synced_nothing() -> None:
    with MemoryServer() as server:
        line = ["top", f"--endpoints={server.endpoints[0]}", "--interval=10ms", "--once"]
        head, row = CliRunner().invoke(main, line).stdout.splitlines()
    assert "SYNC p99" in head
    assert " 0 ms" not in row


@pytest.mark.parametrize("refused", [None, "status", "metrics"])
def test_another_member_at_an_advertised_url_is_not_taken_for_its_owner(
    monkeypatch: pytest.MonkeyPatch, refused: str | None
) -> None:
    """Members may also advertise the URL of a load balancer, which leads to another member once they are down."""
    if refused == "status":
        monkeypatch.setattr(Client, "status", AsyncMock(side_effect=Unavailable(Code.UNAVAILABLE, "refused")))
    elif refused == "metrics":
        monkeypatch.setattr("trioetcd.cli.ctl.top.read_metrics", AsyncMock(side_effect=OSError("refused")))
    with MemoryServer() as server:
        with server.connect() as client:
            (member,) = client.member_list().members
        listed = [member, replace(member, ID=1, name="stopped")]
        monkeypatch.setattr("trioetcd.cli.ctl.top.list_members", AsyncMock(return_value=listed))
        line = ["top", f"--endpoints={server.endpoints[0]}", "--interval=10ms", "-w=json"]
        up, down = json.loads(CliRunner().invoke(main, line).stdout)
    assert up["role"] == ("unknown" if refused == "status" else "leader")
    assert (down["role"], down["errors"]) == ("down", [f"{server.endpoints[0]} leads to member {up['id']}"])


@pytest.mark.parametrize("is_listed", [True, False])
def test_top_follows_membership_changes_while_it_can(monkeypatch: pytest.MonkeyPatch, is_listed: bool) -> None:
    with MemoryServer() as server:
        with server.connect() as client:
            (member,) = client.member_list().members
        later = [member] if is_listed else Unavailable(Code.UNAVAILABLE, "refused")
        lists = AsyncMock(side_effect=[[replace(member, ID=1, name="former")], later])
        monkeypatch.setattr("trioetcd.cli.ctl.top.list_members", lists)
        line = ["top", f"--endpoints={server.endpoints[0]}", "--interval=10ms", "-w=json"]
        (row,) = json.loads(CliRunner().invoke(main, line).stdout)
    assert (row["name"], row["role"]) == ((member.name, "leader") if is_listed else ("former", "down"))


def test_du_prints_json() -> None:
    with MemoryServer() as server:
        with server.connect() as client:
            for key in (b"a/1", b"a/2", b"\xff"):
                client.put(key, "12345")
        result = CliRunner().invoke(main, ["du", "-w=json", f"--endpoints={server.endpoints[0]}"])
    assert json.loads(result.stdout) == {
        "bytes": 22,
        "keys": 3,
        "prefixes": [{"prefix": "a/", "bytes": 16, "keys": 2}, {"prefix_base64": "/w==", "bytes": 6, "keys": 1}],
    }


def test_du_reports_the_history_that_it_does_not_list() -> None:
    with MemoryServer() as server, server.connect() as client:
        du = ["du", f"--endpoints={server.endpoints[0]}"]
        client.put("logs/1", bytes(200_000))
        assert CliRunner().invoke(main, du).stderr == ""
        for _ in range(11):
            revision = client.put("churn/1", bytes(100_000)).header.revision
        note = CliRunner().invoke(main, du).stderr
        assert "about 1,000,430 bytes more" in note
        assert f"`trioetcd compaction {revision} {du[1]}`" in note  # not that of the default endpoint
        assert CliRunner().invoke(main, ["compaction", "--physical", str(revision), du[1]]).exit_code == 0
        assert CliRunner().invoke(main, du).stderr == ""


@pytest.mark.parametrize("body", [b"<html><body>Sign in first</body></html>", b"\xff", b"etcd_server_id 1\n"])
async def test_top_reports_a_page_that_is_not_metrics(autojump_clock, monkeypatch, body) -> None:
    page = SimpleNamespace(status=200, body=body)
    monkeypatch.setattr("trioetcd.cli.ctl.member_metrics.fetch_page", AsyncMock(return_value=page))
    async with open_world() as world:
        (row,) = json.loads(await world.succeed("top -w json"))
        assert (row["role"], row["errors"]) == ("leader", ["/metrics returned a page without a member's metrics"])
