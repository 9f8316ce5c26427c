"""Every spelling of a host works wherever a host is parsed, compared, dialed, sent in a header or verified."""

import socket
import ssl
from contextlib import asynccontextmanager, nullcontext, suppress
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import NamedTuple

import pytest
import trio
import trustme

from tests.harness.namespaces import link_local_network
from tests.net.tls.authority import Authority
from trioetcd.api import messages as m
from trioetcd.api.go_compat.url import BadPeerUrls, normalize_peer_url
from trioetcd.cli.proxy.gateway import parse_member
from trioetcd.cli.proxy.members import refuse_own_address
from trioetcd.client import Tls
from trioetcd.client.transport.endpoints import network, parse_endpoint
from trioetcd.client.transport.http_proxy import HttpProxy
from trioetcd.config import ConfigError, parse_url
from trioetcd.config.build import member_config
from trioetcd.config.sources import gather
from trioetcd.config.tls import TlsConfig
from trioetcd.config.url import is_peer_url, url_keys
from trioetcd.embed import embed
from trioetcd.log import null_logger
from trioetcd.net.http11 import ClientConnection
from trioetcd.net.sockets import connect
from trioetcd.net.sockets.names import resolve
from trioetcd.net.tls.client import TlsClient
from trioetcd.net.tls.self_signed import make_self_signed
from trioetcd.peer.headers import host_header, read_headers
from trioetcd.production.tcp import TcpDialer, TcpNetwork
from trioetcd.startup.rules.joining import hosts_to_resolve
from trioetcd.storage.members import Member
from trioetcd.testing.cluster import MemoryCluster


class Host(NamedTuple):
    plain: str
    """The usual spelling in a URL."""
    address: str
    """Where it listens."""
    identity: str
    """What its certificate names."""


LOCALHOST = Host("localhost", "127.0.0.1", "localhost")
IPV4 = Host("127.0.0.1", "127.0.0.1", "127.0.0.1")
IPV6 = Host("[::1]", "::1", "::1")
LINK_LOCAL = Host("[fe80::a%lo]", "fe80::a%lo", "fe80::a")
BY_INDEX = LINK_LOCAL._replace(plain="[fe80::a%1]")
NAME = Host("db.test", "127.0.0.1", "db.test")
UNICODE = Host("xn--bcher-kva.test", "127.0.0.1", "xn--bcher-kva.test")
SHARP_S = Host("xn--fa-hia.test", "127.0.0.1", "xn--fa-hia.test")  # IDNA 2003 would make it fass.test
SPELLINGS = {
    **dict.fromkeys(("localhost", "LocalHost", "localhost."), LOCALHOST),
    **dict.fromkeys(("127.0.0.1", "[::ffff:127.0.0.1]", "[::FFFF:7f00:1]"), IPV4),
    **dict.fromkeys(("[::1]", "[0:0:0:0:0:0:0:0001]"), IPV6),
    **dict.fromkeys(("[fe80::a%lo]", "[fe80::a%25lo]", "[FE80:0::A%25lo]"), LINK_LOCAL),
    **dict.fromkeys(("[fe80::a%1]", "[fe80::a%251]"), BY_INDEX),
    **dict.fromkeys(("db.test", "DB.Test", "db.test."), NAME),
    **dict.fromkeys(("xn--bcher-kva.test", "bücher.test", "BÜCHER.test.", "b%C3%BCcher.Test"), UNICODE),
    "faß.test": SHARP_S,
}
NAMED_FOR_A_CONTEXT = {
    "localhost.": "localhost.",
    "db.test.": "db.test.",
    "BÜCHER.test.": "xn--bcher-kva.test.",
    **dict.fromkeys(("[::ffff:127.0.0.1]", "[::FFFF:7f00:1]"), "::ffff:127.0.0.1"),
}
"""An `ssl.SSLContext` follows Python's rules, by which the certificate must keep these spellings."""
each_spelling = pytest.mark.parametrize("spelling", SPELLINGS)


class Names(trio.abc.HostnameResolver):
    async def getaddrinfo(self, host, port, family=0, type=0, proto=0, flags=0):  # noqa: A002 # Trio's names
        name = host.decode().lower().removesuffix(".")
        if name not in {one.plain for one in SPELLINGS.values()}:
            raise socket.gaierror(socket.EAI_NONAME, f"unknown name {name}")
        return socket.getaddrinfo("127.0.0.1", port, family, type, proto, socket.AI_NUMERICHOST)

    async def getnameinfo(self, sockaddr, flags):
        raise socket.gaierror(socket.EAI_NONAME, "no reverse records")


def run(test, host):
    async def main():
        trio.socket.set_custom_hostname_resolver(Names())
        with trio.fail_after(30):
            await test()

    with link_local_network(host.identity) if ":" in host.address else nullcontext():
        trio.run(main)


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    return Authority(trustme.CA(key_type=trustme.KeyType.ECDSA), tmp_path_factory.mktemp("certificates"))


@asynccontextmanager
async def greeting(address, certificate, key):
    """Run a TLS server that greets each client, and yield its port."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)

    async def greet(stream):
        with suppress(trio.BrokenResourceError):
            await stream.send_all(b"hello")
            await stream.receive_some()

    async with trio.open_nursery() as nursery:
        (listener,) = await nursery.start(partial(trio.serve_ssl_over_tcp, greet, 0, context, host=address))
        yield listener.transport_listener.socket.getsockname()[1]
        nursery.cancel_scope.cancel()


async def check_greeted(stream):
    async with stream:
        assert await stream.receive_some() == b"hello"


@each_spelling
def test_spellings_are_equal_and_differ_from_other_hosts(spelling):
    url, host = f"http://{spelling}:2380", SPELLINGS[spelling]
    equal = {one for one in SPELLINGS.values() if url_keys([url]) == url_keys([f"http://{one.plain}:2380"])}
    assert equal == ({LOCALHOST, IPV4} if host in (LOCALHOST, IPV4) else {host})
    assert parse_url(url).is_loopback == (host in (LOCALHOST, IPV4, IPV6))
    with suppress(BadPeerUrls):  # as in etcd, `member add` requires %25 before a zone
        assert url_keys([normalize_peer_url(url)]) == url_keys([url])


@pytest.mark.parametrize("url", ["http://[fe80::a%25lo]:1", "http://[fe80::a%lo]:1", "http://bücher.test.:1"])
def test_a_url_keeps_the_spelling_from_which_member_ids_are_derived(url):
    assert str(parse_url(url)) == url


@pytest.mark.parametrize("shares_ports", [False, True])
@pytest.mark.parametrize("spelling", [one for one in SPELLINGS if parse_url(f"http://{one}:0").is_bindable])
def test_a_member_listens(spelling, shares_ports):
    host = SPELLINGS[spelling]

    async def test():
        (listener,) = await TcpNetwork(shares_ports=shares_ports).listen([parse_url(f"http://{spelling}:0")])
        async with listener:
            assert listener.socket.getsockname()[0] == host.address.partition("%")[0]

    run(test, host)


@pytest.mark.parametrize("spelling", ["", "0.0.0.0", "[::]", "[0::0]", "[::ffff:0.0.0.0]"])  # in a namespace
def test_a_proxy_listens_on_every_address(spelling):
    async def test():
        (listener,) = await TcpNetwork().listen([parse_url(f"http://{spelling}:0")])
        async with listener:
            assert listener.socket.getsockname()[0] == "::"

    run(test, LINK_LOCAL)


@each_spelling
def test_a_peer_is_resolved_dialed_and_verified(spelling, authority):
    host = SPELLINGS[spelling]
    dialer = TcpDialer(tls=TlsClient(TlsConfig(trusted_ca=authority.file), log=null_logger()))

    async def test():
        assert await resolve(parse_url(f"http://{spelling}:1").host) == await resolve(host.address)
        async with greeting(host.address, *(file.path for file in authority.issue(host.identity))) as port:
            await check_greeted(await dialer.dial(f"https://{spelling}:{port}"))

    run(test, host)


@each_spelling
def test_a_peer_url_fits_in_headers(spelling):
    url = f"http://{spelling}:2380"
    assert is_peer_url(url)
    assert host_header(url).isascii()
    assert url_keys([f"http://{host_header(url)}"]) == url_keys([url])
    assert host_header(f"http://user:secret@{spelling}:2380") == host_header(url)
    assert read_headers({b"x-peerurls": url.encode()}).peer_urls == (url,)


@pytest.mark.parametrize("kind", ["files", "context"])
@each_spelling
def test_a_client_dials_and_verifies_only_the_right_certificate(spelling, kind, authority):
    host, ca = SPELLINGS[spelling], authority.file.path
    open_stream = network(Tls(ca=ca) if kind == "files" else ssl.create_default_context(cafile=ca), has_grpc=False)
    identity = host.identity if kind == "files" else NAMED_FOR_A_CONTEXT.get(spelling, host.identity)

    async def test():
        async with greeting(host.address, *(file.path for file in authority.issue(identity))) as port:
            await check_greeted(await open_stream(parse_endpoint(f"https://{spelling}:{port}")))
        async with greeting(host.address, *(file.path for file in authority.issue("fass.test", "fe80::b"))) as port:
            with pytest.raises(OSError, match="certificate"):
                await open_stream(parse_endpoint(f"https://{spelling}:{port}"))

    run(test, host)


@each_spelling
def test_an_automatic_certificate_names_the_host(spelling, tmp_path):
    host, certificate, key = SPELLINGS[spelling], tmp_path / "cert.pem", tmp_path / "key.pem"
    made = make_self_signed([parse_url(f"https://{spelling}:1").host], years=1, now=datetime.now(UTC))
    certificate.write_bytes(made.certificate)
    key.write_bytes(made.key)

    async def test():
        async with greeting(host.address, certificate, key) as port:
            open_stream = network(ssl.create_default_context(cafile=certificate), has_grpc=False)
            await check_greeted(await open_stream(parse_endpoint(f"https://{host.plain}:{port}")))

    run(test, host)


@each_spelling
async def test_the_whitelist_admits_a_client_that_spells_the_host_alike(autojump_clock, spelling):
    authority = parse_endpoint(f"{spelling}:2379").authority
    assert authority.isascii()
    assert "%" not in authority  # RFC 9110 has no zones, and nginx rejects them
    async with MemoryCluster(1, host_whitelist=frozenset({spelling.strip("[]")})) as cluster:
        stream = await cluster.network.host("client").dial(cluster.members[0].client_url)
        connection = ClientConnection(stream, host=authority)
        assert (await connection.request("GET", "/version", [], b"")).status == 200
        await connection.aclose()


@each_spelling
def test_no_proxy_exempts_a_host_that_is_spelled_alike(spelling):
    host, is_loopback = parse_endpoint(f"{spelling}:2379").host, SPELLINGS[spelling] in (LOCALHOST, IPV4, IPV6)
    assert HttpProxy("proxy.test:3128", "").applies_to(host, 2379) != is_loopback
    for entry in (spelling.strip("[]"), f"{spelling}:2379"):
        assert not HttpProxy("proxy.test:3128", entry).applies_to(host, 2379)


@each_spelling
def test_an_http_proxy_is_dialed_and_told_the_host(spelling):
    host, endpoint = SPELLINGS[spelling], parse_endpoint(f"{spelling}:2379")

    async def test():
        (listener,) = await trio.open_tcp_listeners(0, host=host.address)

        async def respond():
            async with await listener.accept() as stream:
                assert (await stream.receive_some()).startswith(f"CONNECT {endpoint.authority} ".encode("ascii"))
                await stream.send_all(b"HTTP/1.1 200 OK\r\n\r\n")

        async with listener, trio.open_nursery() as nursery:
            nursery.start_soon(respond)
            proxy = HttpProxy(f"http://{spelling}:{listener.socket.getsockname()[1]}", "")
            await (await proxy.tunnel(endpoint.host, 2379, trio.open_tcp_stream)).aclose()

    run(test, host)


@each_spelling
def test_a_proxy_refuses_to_forward_to_itself(spelling):
    host, endpoint = SPELLINGS[spelling], (parse_endpoint(spelling).host, 2379)
    wildcards = ("", "0.0.0.0", "::") if host in (LOCALHOST, IPV4, IPV6) else ()  # only compared
    for own in (host.plain.strip("[]"), *wildcards):
        with pytest.raises(ConfigError, match="own address"):
            refuse_own_address([endpoint], (own, 2379), name="proxy")
        refuse_own_address([endpoint], (own, 23790), name="proxy")
    refuse_own_address([endpoint], ("127.0.0.2", 2379), name="proxy")


@pytest.mark.parametrize("spelling", ["[fe80::a%25lo]", "bücher.test"])
def test_members_form_a_cluster_and_admit_another(spelling, tmp_path: Path):
    """Flags keep their spelling, and `member add` escapes it. The ports are in a namespace of their own."""
    listen = spelling if spelling.startswith("[") else "127.0.0.1"

    def member(name, port, **settings):
        urls = {"listen_peer_urls": f"http://{listen}:{port}", "initial_advertise_peer_urls": peers[name]}
        return embed(tmp_path / name, name=name, heartbeat_interval=50, election_timeout=500, **urls, **settings)

    async def test():
        first = {"initial_cluster": {name: peers[name] for name in "ab"}, "strict_reconfig_check": False}
        async with member("a", 2380, wait_ready=False, **first) as a, member("b", 2381, **first) as b:
            await b.put("k", "v")
            await a.call(m.MemberAddRequest(peerURLs=[peers["c"]], isLearner=True))
            async with member("c", 2382, initial_cluster=peers, initial_cluster_state="existing") as c:
                assert (await c.call(m.RangeRequest(b"k", serializable=True))).count == 1

    peers = {name: f"http://{spelling}:{port}" for port, name in enumerate("abc", 2380)}
    run(test, LINK_LOCAL)


@pytest.mark.parametrize("spelling", [*SPELLINGS, ""])
def test_a_gateway_dials_a_member(spelling):
    host = SPELLINGS.get(spelling, LOCALHOST)

    async def test():
        (listener,) = await trio.open_tcp_listeners(0, host=host.address)
        async with listener:
            member = parse_member(f"{spelling}:{listener.socket.getsockname()[1]}")
            await (await connect(member.host, member.port)).aclose()

    run(test, host)


def test_a_registered_url_that_cannot_be_parsed_does_not_keep_a_member_from_joining():
    flags = {"name": "b", "initial-cluster": "a=http://a.test:1,b=http://b.test:1", "initial-cluster-state": "existing"}
    members = [Member(1, peer_urls=("http://[", "http://old.test:1")), Member(2, peer_urls=("http://b.test:1",))]
    assert hosts_to_resolve(member_config(gather(flags, {})), members) == {"a.test", "b.test", "old.test"}
