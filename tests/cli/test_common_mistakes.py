"""Habits from other tools get an error whose remedy works as printed."""

import re
import shlex
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import click
import pytest
import trio
from click.testing import CliRunner, Result

from tests.cli.virtual_commands import open_world
from tests.setups.commands import all_commands
from trioetcd.cli import main
from trioetcd.config import MemberConfig
from trioetcd.testing.server import MemoryServer


@pytest.fixture
def served(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> list[MemberConfig]:
    """The configurations with which a member would have started."""
    configs: list[MemberConfig] = []
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("trioetcd.cli.member.serve._run_until_stopped", lambda config, *_: configs.append(config) or [])
    return configs


@pytest.fixture(scope="module")
def endpoints() -> Iterator[str]:
    with MemoryServer() as server:
        yield f"--endpoints={server.endpoints[0]}"


def run(line: str, program: str = "trioetcd") -> Result:
    return CliRunner().invoke(main, shlex.split(line), prog_name=program, catch_exceptions=False)


def advice(result: Result, pattern: str) -> str:
    assert result.exit_code
    found = re.search(pattern, result.stderr)
    assert found, result.stderr
    return found[1]


@pytest.mark.parametrize("flag", ["-v", "--v"])
def test_v_alone_prints_the_version(served: list[MemberConfig], flag: str) -> None:
    result = run(flag)
    assert (result.exit_code, result.stdout) == (0, run("--version").stdout)
    assert (served, list(Path().iterdir())) == ([], [])


@pytest.mark.parametrize(
    ("program", "line"),
    [("etcd", "-v"), ("trioetcd", "serve -v"), ("trioetcd", "-v --name=a"), ("trioetcd", "--name=a -v")],
)
def test_v_is_still_ignored_by_a_server(served: list[MemberConfig], program: str, line: str) -> None:
    assert (run(line, program).exit_code, len(served)) == (0, 1)


@pytest.mark.parametrize("start", ["trioetcd serve", "trioetcd", "etcd"])
@pytest.mark.parametrize("wrong", ["--port 3000", "--port=3000", "-p 3000"])
def test_a_member_uses_the_port_and_serves_the_dashboard(served: list[MemberConfig], start: str, wrong: str) -> None:
    program, _, command = start.partition(" ")
    urls = advice(run(f"{command} {wrong}", program), "; use (.*)")
    ui = advice(run(f"{command} --ui", program), r"did you mean (.*)\?")
    assert served == []
    assert run(f"{command} {urls} {ui}", program).exit_code == 0
    (config,) = served
    assert [url.port for url in (*config.listen_client_urls, *config.advertise_client_urls)] == [3000, 3000]
    assert config.enable_ui


def test_the_port_of_a_member_with_a_certificate_has_tls() -> None:
    urls = advice(run("config show --auto-tls --port 3000"), "; use (.*)")
    assert "listen-client-urls: https://127.0.0.1:3000" in run(f"config show --auto-tls {urls}").stdout


@pytest.mark.parametrize("value", ["", "x", "70000", "--ui"])
def test_an_invalid_port_is_not_repeated(value: str) -> None:
    assert advice(run(f"config show --port {value}"), "--listen-client-urls=http://127.0.0.1:(\\S+)") == "PORT"


def test_the_other_commands_that_run_members_name_the_remedies() -> None:
    joining, cluster = run("join http://a:2379 --ui --port 3000"), run("cluster --ui --port 3000")
    assert [advice(one, r"did you mean (.*)\?") for one in (joining, cluster)] == ["--enable-ui"] * 2
    assert advice(joining, "; use (.*)") == advice(run("config show --port 3000"), "; use (.*)")
    assert advice(cluster, "--port; ([^,]*)") == "leave it out"  # it refuses --listen-client-urls


def test_the_proxies_use_the_port_and_the_ttl(monkeypatch: pytest.MonkeyPatch) -> None:
    started = []
    monkeypatch.setattr("trioetcd.cli.proxy.gateway.run_gateway", lambda options: started.append(options) or 0)
    monkeypatch.setattr("trioetcd.cli.proxy.grpc_proxy.run_grpc_proxy", lambda options: started.append(options) or 0)
    for line in ("gateway start", "grpc-proxy start --resolver-prefix=p --resolver-ttl 1m"):
        assert run(f"{line} {advice(run(f'{line} --port 3000'), '; use (.*)')}").exit_code == 0
    gateway, proxy = started
    assert (gateway.listen_addr, proxy["listen_addr"], proxy["resolver_ttl"]) == (*["127.0.0.1:3000"] * 2, 60)


@pytest.mark.parametrize("wrong", ["-o json", "-o=json", "-ojson", "--output json", "--json", "-o yaml"])
@pytest.mark.parametrize("line", ["get k {}", "{} get k", "member {} list"])
def test_the_output_becomes_json(endpoints: str, line: str, wrong: str) -> None:
    flag = advice(run(f"{line.format(wrong)} {endpoints}"), r"(-w \w+)")
    assert run(f"{line.format(flag)} {endpoints}").stdout.startswith('{"header":')


def test_every_command_with_output_formats_names_its_flag() -> None:
    checked = []
    for name in all_commands():
        command = main
        for word in name.split():
            command = command.get_command(click.Context(command), word) if isinstance(command, click.Group) else None
        if command is not None and any("--write-out" in one.opts for one in command.params):
            assert advice(run(f"{name} -o json"), r"did you mean (.*)\?") == "-w json", name
            checked.append(name)
    assert {"endpoint status", "utl snapshot status", "backup list", "standby status"} <= set(checked)


@pytest.mark.parametrize("line", ["export -o keys.json", "snapshot save -o backup.db", "put k -o", "utl import --json"])
def test_an_output_format_is_not_suggested_for_anything_else(line: str) -> None:
    assert "-w" not in advice(run(line), "(unknown flag.*)")


def test_a_lease_is_granted_for_the_seconds_of_a_duration(endpoints: str) -> None:
    refused = run(f"lease grant 1d {endpoints}")
    assert refused.exit_code == 128
    for ttl in advice(refused, "such as (.*)").split(" or "):
        assert "TTL(600s)" in run(f"lease grant {ttl} {endpoints}").stdout


@pytest.mark.parametrize("name", ["node1", "db1"])  # the second is a hexadecimal number
async def test_a_members_id_replaces_its_name(autojump_clock, name: str) -> None:
    async with open_world(3) as world:
        target = world.etcd.cluster.others(await world.etcd.cluster.wait_leader())[0]
        await target.stop()
        target.config = replace(target.config, name=name)
        await target.start()
        await trio.sleep(10)  # a removal needs members that have been connected for a while
        for line, outcome in (
            ("move-leader {}", "Leadership transferred"),
            (f"member update {{}} --peer-urls={target.config.initial_advertise_peer_urls[0]}", "updated"),
            ("member promote {}", "can only promote a learner"),
            ("member remove {}", "removed"),
        ):
            refused = await world.run(line.format(name))
            assert refused.exit_code == (1 if name == "db1" else 128)
            assert (number := advice(refused, "use its ID instead: (.*)")) == f"{target.id:x}"
            assert outcome in (await world.run(line.format(number))).output


def test_the_ids_are_listed_for_an_unknown_name(endpoints: str) -> None:
    listing = advice(run(f"member remove nobody {endpoints}"), "`trioetcd (.*)` shows the IDs")
    assert ", started, " in run(listing).stdout
    assert run(f"member remove 1f {endpoints}").stderr == "Error: etcdserver: member not found\n"


async def test_a_name_is_reported_even_if_the_cluster_is_down(autojump_clock) -> None:
    async with open_world() as world:
        await world.etcd.cluster.members[0].kill()
        refused = await world.run("member remove m0")
        assert (refused.exit_code, "expecting ID in Hex; `trioetcd member list" in refused.stderr) == (128, True)
