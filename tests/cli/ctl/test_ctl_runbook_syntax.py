"""Spellings in etcd's runbooks: a command's own flags before its name, and IPv4 addresses in brackets."""

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from tests.harness.programs import program
from tests.harness.tiers import require
from trioetcd.cli import main
from trioetcd.cli.member.serve_command import serve
from trioetcd.client.transport.endpoints import is_endpoint, parse_endpoint
from trioetcd.testing.server import MemoryServer

ACCEPTED = {
    "--prefix --keys-only=true get /": "get / --prefix --keys-only",
    "--prefix --keys-only get /": "get / --prefix --keys-only",
    "--prefix / get": "get / --prefix",
    "--hex --limit 1 --prefix=true get /": "get / --prefix --hex --limit 1",
    "--limit=1 get / --prefix --limit=2": "get / --prefix --limit 2",
    "--prefix -w=json -w simple get /": "get / --prefix",
    "--keys-only=true --insecure-transport get 1": "get 1 --keys-only",
    "--rev 0 get -- get": "get get",
    "--consistency s member list": "member list",
    "member --consistency s list": "member list",
    "--cluster=true endpoint hashkv": "endpoint hashkv --cluster",
    "--rev=2 endpoint --cluster hashkv": "endpoint hashkv --cluster --rev 2",
    "--keys --debug lease timetolive 1": "lease timetolive 1 --keys",
}
REFUSED = (
    "--prefix get /",
    "--cluster endpoint health",
    "--bogus=1 get /",
    "--limit=1 del /a",
    "member --bogus=1 list",
)


@pytest.fixture(scope="module")
def endpoint() -> Iterator[str]:
    with MemoryServer() as server:
        with server.connect() as client:
            for key in ("/a", "/b", "1", "get"):
                client.put(key, "v")
        yield server.endpoints[0]


def run(endpoint: str, line: str, *, code: int = 0, name: str = "trioetcd") -> Result:
    variables = {"ETCDCTL_ENDPOINTS": endpoint}
    result = CliRunner().invoke(main, line.split(), env=variables, prog_name=name, catch_exceptions=False)
    assert result.exit_code == code, result.output
    return result


@pytest.mark.parametrize("line", ACCEPTED)
def test_a_flag_means_the_same_before_the_name(endpoint: str, line: str):
    expected = run(endpoint, ACCEPTED[line]).stdout
    assert run(endpoint, line).stdout == run(endpoint, line, name="etcdctl").stdout == expected != ""


def test_etcdctl_agrees(endpoint: str):
    require("go")
    for line in (*ACCEPTED, *REFUSED):
        command = [program("etcdctl"), f"--endpoints={endpoint}", *line.split()]
        real = subprocess.run(command, capture_output=True, text=True, check=False)
        assert real.returncode == int(line in REFUSED), (line, real.stderr)
        own = run(endpoint, line, code=real.returncode)
        assert line in REFUSED or own.stdout == real.stdout, line


def test_a_switch_before_two_command_names_is_refused(endpoint: str):
    for line in ("--prefix get del", "--prefix del get"):
        assert "put it after the command's name" in run(endpoint, line, code=1).stderr
    assert run(endpoint, "get --prefix get").stdout == "get\nv\n"


def test_a_restore_takes_leading_flags_that_the_server_has_too(endpoint: str, tmp_path: Path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    run(endpoint, "snapshot save file")
    run(endpoint, "--data-dir backup snapshot restore file")
    run(endpoint, "--name standby snapshot --data-dir restore restore file", name="etcdctl")
    assert sorted(path.parent.name for path in tmp_path.glob("*/member")) == ["backup", "restore"]


@pytest.mark.parametrize("line", ["--name get", "--force-new-cluster --name get", "-name get -data-dir snapshot"])
def test_server_flags_without_a_command_still_serve(line: str, monkeypatch: pytest.MonkeyPatch):
    names = []
    monkeypatch.setattr(serve, "callback", lambda **flags: names.append(flags["flag_name"]))
    run("", line)
    assert names == ["get"]


def test_an_ipv4_address_may_be_in_brackets(endpoint: str):
    assert run(endpoint.replace("127.0.0.1", "[127.0.0.1]"), "get /a").stdout == "/a\nv\n"
    for form in ("https://{}:2379", "{}:1", "{}", "http://user:secret@{}/"):
        assert parse_endpoint(form.format("[127.0.0.1]")) == parse_endpoint(form.format("127.0.0.1"))
    assert parse_endpoint("unix://[127.0.0.1]:1").host == "[127.0.0.1]:1"
    assert not any(map(is_endpoint, ("[127.0.0.1:2379", "127.0.0.1]:2379", "[]:2379")))
