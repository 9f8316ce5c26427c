"""After a refused discovery, the advice in the message lets the member or proxy find its cluster."""

import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest
import trio
import trio.testing
from click.testing import CliRunner

from tests.harness.calls import wait_for
from tests.harness.servers import free_ports, lone_member, running
from tests.process.joining import AT_ONCE, joiner, members
from tests.startup.discovery.srv_records import (
    DOMAIN,
    SRV,
    Nameserver,
    config_of,
    nameserver,
    system_dns,
    use_resolv_conf,
)
from trioetcd.cli import main
from trioetcd.client import blocking
from trioetcd.config import MemberConfig, StartRefused
from trioetcd.log import null_logger
from trioetcd.startup.discovery.first_start import discover
from trioetcd.testing.server import MemoryServer

__all__ = ["nameserver", "system_dns"]


def discovered(config: MemberConfig) -> list[str]:
    found = trio.run(partial(discover, config, log=null_logger()))
    return sorted(member.name for member in found.initial_cluster)


def refusal(config: MemberConfig) -> str:
    with pytest.raises(StartRefused) as refused:
        discovered(config)
    return str(refused.value)


# -- SRV records


@pytest.fixture
def _one_attempt(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("trioetcd.startup.discovery.srv.WAIT_SECONDS", 0)


@pytest.mark.usefixtures("_one_attempt")
def test_srv_records_are_added_or_the_advertised_url_is_corrected(nameserver: Nameserver) -> None:
    flags = {"discovery_srv": DOMAIN, "discovery_srv_nameserver": nameserver.address}
    assert "expected SRV records, one for each member" in refusal(config_of(**flags))
    nameserver.records[SRV] = ["0 0 2381 localhost."]
    (listed,) = re.findall(r"\((.*)\) .*add a record for this member, or correct the flag", refusal(config_of(**flags)))
    assert discovered(config_of(**flags, initial_advertise_peer_urls=listed)) == [listed]
    nameserver.records[SRV].append("0 0 2380 localhost.")
    assert discovered(config_of(**flags)) == ["http://localhost:2380", listed]


@pytest.fixture
def resolv_conf(nameserver: Nameserver, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Path:
    """An empty file in place of /etc/resolv.conf. Queries go to the port of `nameserver`."""
    resolv_conf = tmp_path / "resolv.conf"
    resolv_conf.touch()
    use_resolv_conf(resolv_conf, nameserver, monkeypatch)
    return resolv_conf


@pytest.mark.usefixtures("_one_attempt", "resolv_conf")
def test_a_member_without_a_dns_server_is_given_one() -> None:
    assert "--discovery-srv-nameserver" in refusal(config_of(discovery_srv=DOMAIN))
    with Nameserver() as other:
        other.records[SRV] = ["0 0 2380 localhost."]
        assert discovered(config_of(discovery_srv=DOMAIN, discovery_srv_nameserver=other.address))


def test_a_command_without_a_dns_server_is_given_one(resolv_conf: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with MemoryServer() as server, Nameserver() as other:
        put = ["put", "k", "v", "-d", DOMAIN]
        assert "add a nameserver to /etc/resolv.conf" in CliRunner().invoke(main, put).stderr
        other.records[f"_etcd-client._tcp.{DOMAIN}."] = [f"0 0 {server.port} localhost."]
        use_resolv_conf(resolv_conf, other, monkeypatch)
        resolv_conf.write_text("nameserver 127.0.0.1\n")
        assert CliRunner().invoke(main, put).stdout == "OK\n"


def test_a_command_accepts_plaintext_members_with_the_suggested_flag(system_dns: Nameserver) -> None:
    put = ["put", "k", "v", "-d", DOMAIN, "--insecure-discovery=false"]
    with MemoryServer() as server:
        system_dns.records[f"_etcd-client._tcp.{DOMAIN}."] = [f"0 0 {server.port} localhost."]
        (flag,) = re.findall(r"(\S+) allows plaintext", CliRunner().invoke(main, put).stderr)
        assert CliRunner().invoke(main, [*put, flag]).stdout == "OK\n"


WITH_TEST_DNS = """
import sys
from trioetcd.cli import main
from trioetcd.startup.discovery import srv

srv.system_config = lambda: srv.ResolverConfig(servers=(("127.0.0.1", int(sys.argv[1])),))
main(sys.argv[2:])
"""


@pytest.mark.process
@pytest.mark.parametrize("has_tls", [True, False])
@pytest.mark.parametrize("command", ["gateway", "grpc-proxy"])
def test_a_proxy_reaches_discovered_members_with_the_suggested_flag(
    nameserver: Nameserver, command: str, has_tls: bool
) -> None:
    (port,) = free_ports(1)
    line = [sys.executable, "-c", WITH_TEST_DNS, str(nameserver.server.server_address[1]), command, "start"]
    line += [f"--discovery-srv={DOMAIN}", f"--listen-addr=127.0.0.1:{port}"]
    with MemoryServer(tls=has_tls) as server:
        nameserver.records[f"_etcd-client{'-ssl' * has_tls}._tcp.{DOMAIN}."] = [f"0 0 {server.port} localhost."]
        message = subprocess.run(line, capture_output=True, text=True, check=False, timeout=60).stderr
        ((ca_flag, plain_flag),) = re.findall(r"set (\S+) to their CA, or add (\S+) if they do not use TLS", message)
        tls = server.tls if command == "gateway" else None
        with subprocess.Popen([*line, f"{ca_flag}={server.tls.ca}" if has_tls else plain_flag]) as process:
            try:
                with blocking.connect([f"127.0.0.1:{port}"], tls=tls, retry_seconds=60) as client:
                    assert client.put("k", "v").header.revision == 2
            finally:
                process.kill()


# -- tokens


@pytest.fixture
def registry() -> Iterator[MemoryServer]:
    with MemoryServer() as server:
        yield server


def member_of(registry: MemoryServer, token: str, name: str = "m1", port: int = 1, **flags: str) -> MemberConfig:
    peer_url = f"http://127.0.0.1:{port}"
    flags |= {"discovery_endpoints": registry.endpoints[0], "discovery_token": token}
    return config_of(name=name, initial_advertise_peer_urls=peer_url, **flags)


def set_size(config: MemberConfig, size: int, *, password: str | None = None) -> None:
    (command,) = re.findall("set the cluster size with: trioetcd (.*)", refusal(config))
    assert password is None or password not in command
    arguments = [str(size) if word == "SIZE" else word for word in shlex.split(command)]
    result = CliRunner().invoke(main, arguments, input=password)
    assert result.stdout.endswith("OK\n"), result.output


def test_the_cluster_size_is_set_with_the_suggested_command(registry: MemoryServer) -> None:
    set_size(member_of(registry, "a token"), 1)
    assert discovered(member_of(registry, "a token")) == ["m1"]


def test_the_suggested_command_uses_the_certificates_and_the_user_of_the_discovery_flags() -> None:
    with MemoryServer(auth=True, tls="mutual") as registry:
        (user, password), tls = registry.credentials, registry.tls
        flags = {"cacert": tls.ca, "cert": tls.cert, "key": tls.key, "user": user, "password": password}
        config = member_of(registry, "t", **{f"discovery_{name}": str(text) for name, text in flags.items()})
        unverified = replace(config, discovery=config.discovery._replace(token="u", authorities=None, verifies=False))
        for one in (config, unverified):
            set_size(one, 1, password=f"{password}\n")
            assert discovered(one) == ["m1"]


def test_a_password_in_a_discovery_endpoint_logs_in_and_is_not_printed() -> None:
    with MemoryServer(auth=True) as registry:
        user, password = registry.credentials
        config = member_of(registry, "t")
        url = f"http://{user}:{password}@127.0.0.1:{registry.port}"
        config = replace(config, discovery=config.discovery._replace(endpoints=(url,)))
        set_size(config, 1, password=f"{password}\n")
        assert discovered(config) == ["m1"]
        cut = config.discovery._replace(endpoints=("http://root:hunter2", "rest@127.0.0.1:1"))
        assert "hunter2" not in refusal(replace(config, discovery=cut))


def test_members_with_the_same_name_are_renamed_and_use_a_new_token(registry: MemoryServer) -> None:
    async def meet(token: str, names: list[str]) -> list[int]:
        async def register(name: str, port: int) -> None:
            config = await discover(member_of(registry, token, name, port), log=null_logger())
            sizes.append(len(config.initial_cluster))

        sizes: list[int] = []
        async with trio.open_nursery() as nursery:
            for port, name in enumerate(names, 1):
                nursery.start_soon(register, name, port)
        return sizes

    for token in ("old", "new"):
        set_size(member_of(registry, token), 2)
    with pytest.raises(ExceptionGroup) as refused:
        trio.run(meet, "old", ["m", "m"])
    assert refused.group_contains(StartRefused, match="give each member a unique --name, and use a new token")
    assert trio.run(meet, "new", ["m1", "m2"]) == [2, 2]


@pytest.mark.process
def test_a_member_beyond_the_cluster_size_joins_or_uses_a_new_token(registry: MemoryServer, tmp_path: Path) -> None:
    set_size(member_of(registry, "full"), 1)
    discovery = [f"--discovery-endpoints={registry.endpoints[0]}", "--discovery-token=full"]
    first = lone_member("trioetcd", tmp_path, extra=[AT_ONCE, "--initial-cluster=", *discovery])
    second = joiner(tmp_path, "m2", first)
    with running(first):
        message = refusal(member_of(registry, "full", "m2", second.peer_port))
        assert "use trioetcd join without the --discovery-* flags to add this member, or a new token" in message
        with running(second):
            wait_for(lambda: members(first) == {"m1": True, "m2": True} or None, "the promotion", seconds_max=60)
    set_size(member_of(registry, "new", "m2"), 1)
    assert discovered(member_of(registry, "new", "m2")) == ["m2"]
