"""Cluster discovery through SRV records on a local DNS server, and through keys in another cluster."""

import socket
import ssl
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
import trio
import trustme
from click.testing import CliRunner

from tests.harness.servers import Server, cluster_of, free_ports, lone_member, running
from tests.net.tls.authority import Authority
from tests.process.client import call, put
from tests.startup.discovery.srv_records import DOMAIN, SRV, Nameserver, config_of, nameserver, system_dns
from trioetcd.cli import main
from trioetcd.client import connect
from trioetcd.config import ConfigError, MemberConfig, StartRefused
from trioetcd.config.discovery import Nameserver as DnsServer
from trioetcd.config.discovery import SrvDiscovery
from trioetcd.config.tls import NamedFile
from trioetcd.log import null_logger
from trioetcd.net.tls.certificate import Certificate
from trioetcd.net.tls.peer_address import may_connect_from
from trioetcd.startup.discovery.endpoints import discover_endpoints
from trioetcd.startup.discovery.first_start import discover
from trioetcd.startup.discovery.srv import find_members, look_up

__all__ = ["nameserver", "system_dns"]  # fixtures


async def found_by_srv(config: MemberConfig) -> MemberConfig:
    return await discover(config, log=null_logger())


async def test_srv_discovery_lists_peer_urls_and_identifies_the_local_member(nameserver: Nameserver) -> None:
    nameserver.records[SRV] = ["0 0 2380 localhost.", "0 0 2381 127-0-0-1.test."]
    nameserver.records[f"_etcd-server-ssl._tcp.{DOMAIN}."] = ["0 0 2382 LOCALHOST."]
    nameserver.records[f"_etcd-server-other._tcp.{DOMAIN}."] = ["0 0 2399 localhost."]
    flags = {"discovery_srv": DOMAIN, "discovery_srv_nameserver": nameserver.address}
    config = config_of(**flags, name="m1", initial_advertise_peer_urls="http://localhost:2380")
    found = await found_by_srv(config)
    assert [str(url) for one in found.initial_members for url in one.peer_urls] == [
        "http://127-0-0-1.test:2381",
        "http://localhost:2380",
        "https://LOCALHOST:2382",
    ]
    assert (found.name, found.own_initial_name) == ("m1", "http://localhost:2380")
    other = config_of(**flags, discovery_srv_name="other", initial_advertise_peer_urls="http://127.0.0.1:2399")
    assert (await found_by_srv(other)).own_initial_name == "http://localhost:2399"


@pytest.mark.parametrize(
    ("records", "reason"),
    [
        (
            {},
            r"--discovery-srv=example\.test found no member \(_etcd-server-ssl\._tcp\.example\.test: .*; expected SRV",
        ),
        (
            {SRV: ["0 0 1 localhost."]},
            r"none of the SRV records .* matches --initial-advertise-peer-urls=http://localhost:2380",
        ),
    ],
)
async def test_missing_srv_records_are_reported(
    nameserver: Nameserver, monkeypatch: pytest.MonkeyPatch, records: dict[str, list[str]], reason: str
) -> None:
    monkeypatch.setattr("trioetcd.startup.discovery.srv.WAIT_SECONDS", 0.2)
    nameserver.records.update(records)
    config = config_of(discovery_srv=DOMAIN, discovery_srv_nameserver=nameserver.address)
    with pytest.raises(StartRefused, match=reason):
        await find_members(config, config.discovery, log=null_logger())  # type: ignore[arg-type] # SRV discovery


async def test_dns_search_domains_apply_unless_the_srv_domain_ends_in_a_dot(system_dns: Nameserver) -> None:
    system_dns.records[f"_etcd-server._tcp.etcd.{DOMAIN}."] = ["0 0 2380 localhost."]
    system_dns.records["_etcd-server._tcp.etcd."] = []  # an empty answer must not end the search
    (record,) = await look_up(config_of(discovery_srv="etcd").discovery)
    assert str(record.url) == "http://localhost:2380"
    with pytest.raises(StartRefused, match="found no member"):
        await look_up(config_of(discovery_srv="etcd.").discovery)


async def test_an_srv_record_whose_target_is_a_dot_is_ignored(system_dns: Nameserver) -> None:
    system_dns.records[f"_etcd-server-ssl._tcp.{DOMAIN}."] = ["0 0 0 ."]
    with pytest.raises(StartRefused, match="declared unavailable"):
        await look_up(SrvDiscovery(DOMAIN))
    system_dns.records[SRV] = ["0 0 2380 localhost."]
    assert [str(record.url) for record in await look_up(SrvDiscovery(DOMAIN))] == ["http://localhost:2380"]


async def test_a_wildcard_peer_certificate_is_accepted_if_any_ptr_record_of_the_peer_matches(
    system_dns: Nameserver, monkeypatch: pytest.MonkeyPatch
) -> None:
    system_dns.records["1.2.0.192.in-addr.arpa."] = ["pod.client.test.", "pod.a.peer.test."]
    monkeypatch.setattr(socket, "getnameinfo", lambda *_: ("pod.client.test", "0"))
    for pattern, is_accepted in {"*.client.test": True, "*.peer.test": True, "*.eer.test": False}.items():
        certificate = Certificate(b"", b"", "", (pattern,), (), frozenset())
        assert await may_connect_from(certificate, "192.0.2.1") == is_accepted


@pytest.mark.process
def test_secure_srv_discovery_uses_the_tls_flags_given_on_the_command_line(
    system_dns: Nameserver, tmp_path: Path
) -> None:
    authority = Authority(trustme.CA(key_type=trustme.KeyType.ECDSA), tmp_path)
    ca, certificate, key = (file.path for file in (authority.file, *authority.issue("localhost")))
    flags = [f"--cert-file={certificate}", f"--key-file={key}", f"--trusted-ca-file={ca}", "--tls-max-version=TLS1.2"]
    member = lone_member("trioetcd", tmp_path, extra=flags)
    (port,) = free_ports(1)
    member.command = [*member.command, f"--listen-client-urls={member.client_url},https://127.0.0.1:{port}"]
    put_key = ["put", "k", "v", "-d", DOMAIN, "--insecure-discovery=false", f"--cert={certificate}", f"--key={key}"]
    with running(member):
        system_dns.records[f"_etcd-client._tcp.{DOMAIN}."] = [f"0 0 {member.client_port} localhost."]
        assert "found no member with TLS" in CliRunner().invoke(main, [*put_key, f"--cacert={ca}"]).stderr
        system_dns.records[f"_etcd-client-ssl._tcp.{DOMAIN}."] = [f"0 0 {port} localhost."]
        assert CliRunner().invoke(main, [*put_key, f"--cacert={ca}"]).stdout == "OK\n"
        assert "trusted CA" in CliRunner().invoke(main, put_key).stderr


async def test_secure_srv_discovery_returns_only_endpoints_with_trusted_certificates(
    nameserver: Nameserver, tmp_path: Path
) -> None:
    authority = Authority(trustme.CA(key_type=trustme.KeyType.ECDSA), tmp_path)
    pair = authority.issue("localhost")
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(pair.certificate.path, pair.key.path)
    address, port = nameserver.server.server_address[:2]
    discovery = SrvDiscovery(DOMAIN, nameserver=DnsServer(str(address), port))
    (listener,) = await trio.open_ssl_over_tcp_listeners(0, context, host="127.0.0.1")
    secure_port = listener.transport_listener.socket.getsockname()[1]
    (closed_port,) = free_ports(1)
    service = f"_tcp.{DOMAIN}."
    nameserver.records[f"_etcd-client-ssl.{service}"] = [
        f"0 0 {port} localhost." for port in (secure_port, closed_port)
    ]
    nameserver.records[f"_etcd-client.{service}"] = ["0 0 2379 localhost."]

    async def shake_hands(stream: trio.SSLStream[trio.SocketStream]) -> None:
        with suppress(trio.BrokenResourceError):
            await stream.do_handshake()
            await stream.receive_some(1)

    async def found(by: NamedFile | None, *, is_insecure: bool = False) -> set[str]:
        records = await discover_endpoints(discovery, authorities=by, is_insecure=is_insecure, log=null_logger())
        return {str(one.url) for one in records}

    async with trio.open_nursery() as nursery:
        nursery.start_soon(trio.serve_listeners, shake_hands, [listener])
        good = f"https://localhost:{secure_port}"
        assert await found(authority.file) == {good}
        assert await found(None, is_insecure=True) == {
            good,
            f"https://localhost:{closed_port}",
            "http://localhost:2379",
        }
        with pytest.raises(StartRefused, match="no member with a certificate trusted by the system CAs"):
            await found(None)
        nursery.cancel_scope.cancel()


@pytest.mark.process
def test_a_cluster_bootstraps_from_srv_records(nameserver: Nameserver, tmp_path: Path) -> None:
    servers = cluster_of("trioetcd", tmp_path, count=2)
    nameserver.records[SRV] = [f"0 0 {server.peer_port} localhost." for server in servers]
    for server in servers:
        kept = [flag for flag in server.command if not flag.startswith("--initial-cluster=")]
        server.command = [*kept, f"--discovery-srv={DOMAIN}", f"--discovery-srv-nameserver={nameserver.address}"]
    with running(*servers):
        put(servers[0], "a", "1")
        listed = call(servers[0], "/v3/cluster/member/list", {})["members"]
        assert {(one["name"], *one["peerURLs"]) for one in listed} == {
            (server.name, f"http://localhost:{server.peer_port}") for server in servers
        }


@pytest.fixture(params=["trioetcd", "etcd"], scope="module")
def registry(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    """The cluster that acts as the discovery service."""
    server = lone_member(request.param, tmp_path_factory.mktemp("registry"))
    with running(server):
        yield server


def member_of(registry: Server, token: str, number: int) -> MemberConfig:
    return config_of(
        name=f"m{number}",
        initial_advertise_peer_urls=f"http://127.0.0.1:{number},http://10.0.0.{number}:2380",
        discovery_endpoints=f"127.0.0.1:{registry.client_port}",
        discovery_token=token,
    )


@pytest.mark.process
async def test_members_find_each_other_through_a_discovery_token(registry: Server) -> None:
    found: dict[int, MemberConfig] = {}

    async def meet(number: int) -> None:
        found[number] = await discover(member_of(registry, "t1", number), log=null_logger())

    async with connect([f"127.0.0.1:{registry.client_port}"]) as client:
        await client.put("/_etcd/registry/t1/_config/size", "3")
    async with trio.open_nursery() as nursery:
        for number in (1, 2, 3):
            nursery.start_soon(meet, number)
    clusters = {config.initial_cluster for config in found.values()}
    assert len(clusters) == 1
    assert sorted(one.name for one in clusters.pop()) == ["m1", "m2", "m3"]
    assert {config.initial_cluster_token for config in found.values()} == {"t1"}
    assert (await discover(member_of(registry, "t1", 2), log=null_logger())).initial_cluster == found[1].initial_cluster
    with pytest.raises(StartRefused, match="the cluster already has its 3 members; use trioetcd join"):
        await discover(member_of(registry, "t1", 4), log=null_logger())


@pytest.mark.process
async def test_a_waiting_member_forgets_a_registration_that_is_deleted(registry: Server) -> None:
    members, is_waiting = "/_etcd/registry/t3/members/", trio.Event()
    log = Mock(info=lambda event, **_: event == "waiting for members" and is_waiting.set())

    async def correct() -> None:
        await is_waiting.wait()
        await client.delete(f"{members}1")
        await client.put(f"{members}2", "m2=http://127.0.0.1:2")
        await client.put(f"{members}3", "m3=http://127.0.0.1:3")

    async with connect([f"127.0.0.1:{registry.client_port}"]) as client, trio.open_nursery() as nursery:
        await client.put("/_etcd/registry/t3/_config/size", "3")
        await client.put(f"{members}1", "mistake=http://127.0.0.1:1")
        nursery.start_soon(correct)
        found = await discover(member_of(registry, "t3", 1), log=log)
    assert sorted(one.name for one in found.initial_cluster) == ["m1", "m2", "m3"]


@pytest.mark.process
async def test_a_discovery_token_without_a_cluster_size_is_rejected(registry: Server) -> None:
    with pytest.raises(
        StartRefused, match=r"there is no key /_etcd/registry/t2/_config/size; set the cluster size .* put"
    ):
        await discover(member_of(registry, "t2", 1), log=null_logger())


@pytest.mark.parametrize(
    ("flags", "reason"),
    [
        (
            {"discovery_srv": "a", "initial_cluster": "m=http://a:1"},
            "--initial-cluster and --discovery-srv are mutually exclusive",
        ),
        ({"discovery_token": "a"}, "both --discovery-token and --discovery-endpoints must be set"),
        ({"discovery_endpoints": "a"}, "both --discovery-token and --discovery-endpoints must be set"),
        ({"discovery_srv": "a", "discovery_srv_nameserver": "b"}, "expected the IP address of a DNS server"),
        ({"discovery_token": "a", "discovery_endpoints": "b", "discovery_user": "c"}, "has no password"),
        ({"discovery_token": "a", "discovery_endpoints": "b", "discovery_cert": "c"}, "must be used together"),
    ],
)
def test_invalid_discovery_settings_are_rejected(flags: dict[str, Any], reason: str) -> None:
    with pytest.raises(ConfigError, match=reason):
        config_of(**flags)
