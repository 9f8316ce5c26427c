"""How commands discover a cluster and authenticate to it."""

import json
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from trioetcd.api import messages as m
from trioetcd.cli import main
from trioetcd.cli.ctl.settings import Settings
from trioetcd.config.url import parse_url
from trioetcd.startup.discovery import endpoints
from trioetcd.startup.discovery.srv import Record
from trioetcd.storage.alarms import RETIRING_BIT
from trioetcd.testing.server import MemoryServer


@pytest.fixture
def server() -> Iterator[MemoryServer]:
    with MemoryServer() as server:
        yield server


def run(*line: str) -> Result:
    return CliRunner().invoke(main, line)


def test_an_auth_token_can_be_used_instead_of_a_password(server: MemoryServer) -> None:
    at = f"--endpoints={server.endpoints[0]}"
    for line in (["user", "add", "root:secret"], ["auth", "enable"]):
        assert run(at, *line).exit_code == 0
    assert "user name is empty" in run(at, "put", "k", "v").stderr
    with server.connect() as client:
        token = client.call(m.AuthenticateRequest(name="root", password="secret")).token
    assert run(at, "put", "k", "v", f"--auth-jwt-token={token}").stdout == "OK\n"


@pytest.mark.parametrize("line", ["endpoint health", "endpoint status", "endpoint hashkv", "defrag"])
def test_a_password_in_an_endpoint_logs_in_and_is_not_printed(line: str) -> None:
    with MemoryServer(auth=True) as server:
        user, password = server.credentials
        place = f"127.0.0.1:{server.port}"
        result = run(*line.split(), f"--endpoints=http://{user}:{password}@{place}")
        assert result.exit_code == 0, result.output
        assert f"http://{place}" in result.output
        assert f"{password}@" not in result.output
        at = f"--endpoints=http://{user}:wrong@{place}"
        assert run("put", "k", "v", at).exit_code != 0
        assert run("put", "k", "v", at, f"--user={user}:{password}").stdout == "OK\n"


@pytest.mark.parametrize(
    "line",
    [
        "standby follow --source-endpoints=http://root:hunter2,rest@127.0.0.1:1",
        "gateway start --listen-addr=127.0.0.1:0 --endpoints=http://root:hunter2,rest@127.0.0.1:1",
        "gateway start --listen-addr=127.0.0.1:0 --endpoints=http://root:hunter2@127.0.0.1",
        "grpc-proxy start --listen-addr=127.0.0.1:0 --endpoints=http://root:hunter2,rest@127.0.0.1:1",
    ],
)
def test_a_rejected_endpoint_does_not_show_its_password(server: MemoryServer, line: str) -> None:
    result = run(*line.split(), *[f"--endpoints=127.0.0.1:{server.port}"] * line.startswith("standby"))
    assert result.exit_code != 0
    assert "PASSWORD@" in result.output
    assert "hunter2" not in result.output


def test_a_password_in_a_source_endpoint_logs_in_to_the_source(server: MemoryServer) -> None:
    with MemoryServer(auth=True) as source:
        user, password = source.credentials
        line = ["standby", "rejoin", f"--endpoints=127.0.0.1:{server.port}"]
        errors = [
            run(*line, f"--source-endpoints=http://{user}:{given}@127.0.0.1:{source.port}").stderr
            for given in ("wrong", password)
        ]
    assert "authentication failed" in errors[0]
    assert "authentication failed" not in errors[1]


def test_endpoints_are_found_by_srv_records(server: MemoryServer, monkeypatch: pytest.MonkeyPatch) -> None:
    async def discover(discovery: object, **_: object) -> list[Record]:
        assert (discovery.domain, discovery.service_suffix) == ("example.test.", "dev")  # the dot disables searching
        return [Record(parse_url(server.endpoints[0]), 0, 0)]

    monkeypatch.setattr(endpoints, "discover_endpoints", discover)
    found = run("put", "k", "v", "-d", "example.test.", "--discovery-srv-name=dev")
    assert found.stdout == "OK\n", found.output


@pytest.mark.parametrize("flag", ["--interactive=false", "--interactive=F", "--interactive false"])
def test_a_boolean_flag_accepts_an_explicit_value(server: MemoryServer, flag: str) -> None:
    line = [
        "--insecure-transport",
        "user",
        "add",
        "ann",
        *flag.split(),
        "--hex=true",
        f"--endpoints={server.endpoints[0]}",
    ]
    assert CliRunner().invoke(main, line, input="secret\n").stdout == "User ann created\n"


def test_passwords_can_be_read_from_a_pipe(server: MemoryServer) -> None:
    at = f"--endpoints={server.endpoints[0]}"
    added = CliRunner().invoke(main, ["user", "add", "eve", at], input="secret\r\nsecret\n")
    assert (added.stdout, added.stderr) == ("User eve created\n", "")
    assert CliRunner().invoke(main, ["user", "add", "eva", at], input="one\nanother\n").exit_code == 128
    nothing = CliRunner().invoke(main, ["get", "k", "--user=eve", at])
    assert (nothing.exit_code, "without reading a password" in nothing.stderr) == (128, True)


def test_exit_codes_match_etcdctl(server: MemoryServer, tmp_path: Path) -> None:
    port = server.endpoints[0].rpartition(":")[2]
    with server.connect() as client:
        client.put("k", "v")
        client.call(m.AuthRoleAddRequest(name="root"))
        for name in ("root", "bob"):
            client.call(m.AuthUserAddRequest(name=name, password="p"))
        client.call(m.AuthUserGrantRoleRequest(user="root", role="root"))
        client.call(m.AuthEnableRequest())
    as_root = ("--user=root:p", f"--endpoints=:{port}")  # Go treats an empty host as localhost
    assert run("get", "k", *as_root).stdout == "k\nv\n"
    assert json.loads(run("get", "k", "-w=json", *as_root).stdout)["count"] == 1
    assert run("get", "k", "--user=root:wrong", as_root[1]).exit_code == 2
    assert run("snapshot", "save", str(tmp_path / "s"), "--user=bob:p", as_root[1]).exit_code == 5
    assert run("--nope", "get", "k").exit_code == 1


def test_a_command_that_fails_without_quorum_reports_that_there_is_no_leader() -> None:
    with MemoryServer(3) as server:
        server.kill(1)
        server.kill(2)
        with server.connect(0, dial_seconds=60) as client:  # a busy machine may accept it late
            while client.status().leader:
                time.sleep(0.01)
        found = run("member", "list", "--command-timeout=1s", f"--endpoints={server.endpoints[0]}")
        server.start(1)
        assert run("member", "list", "--command-timeout=60s", f"--endpoints={server.endpoints[0]}").exit_code == 0
    assert found.exit_code == 1
    assert "the cluster has no leader; a majority of its members must be running" in found.stderr


def test_a_timeout_that_interrupts_the_retries_reports_why_they_were_refused(
    server: MemoryServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The retries begin with the first refusal, so over a slow link they outlast the command.
    monkeypatch.setattr(Settings, "short_command_seconds", 600)
    with server.connect() as client:
        for member in (1, 1 | RETIRING_BIT):
            client.call(m.AlarmRequest(action=m.AlarmAction.ACTIVATE, memberID=member, alarm=m.AlarmType.CORRUPT))
    found = run("get", "k", f"--endpoints={server.endpoints[0]}")
    assert (found.exit_code, "no response within 5s" in found.stderr) == (1, True)
    assert "a standby was promoted" in found.stderr
