"""Mutual TLS and certificate renewal in a loopback cluster with in-memory disks."""

import ssl
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from urllib.parse import urlsplit

import pytest
import trio

from tests.frontend.fakes import FakeMember
from tests.frontend.stepped_kv import SteppedKv
from tests.net.tls.authority import Authority
from trioetcd.client import Client, EtcdError, Tls, Unavailable, connect
from trioetcd.client.transport import endpoints
from trioetcd.client.transport.link import Transport
from trioetcd.config import Url
from trioetcd.config.tls import KeyPair, TlsConfig
from trioetcd.config.url import parse_url
from trioetcd.frontend import ClientListener, build_routes
from trioetcd.frontend.http.hosts import guard_hosts
from trioetcd.log import null_logger
from trioetcd.net.http11 import ClientConnection
from trioetcd.net.tls.client import TlsClient
from trioetcd.net.tls.handshake import PLAIN_HTTP_RESPONSE, SecureStream
from trioetcd.net.tls.listener import TlsListener, open_accepted
from trioetcd.net.tls.server import TlsServer
from trioetcd.node.environment import Environment
from trioetcd.production.tcp import TcpNetwork
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember


class SecureNetwork:
    """Replaces the simulated network with TLS ports on 127.0.0.1."""

    def __init__(self, config: TlsConfig) -> None:
        self.clients = TlsServer(config, endpoint="client", log=null_logger())
        self.peers = TlsServer(replace(config, allowed_names=("member",)), endpoint="peer", log=null_logger())
        self.dialling = TlsClient(config, log=null_logger())
        self.ports: dict[str, int] = {}
        self.shown: set[bytes] = set()
        """The subjects of the certificates that members presented. trustme makes each one unique."""

    def of(self, tls: TlsServer) -> _Listening:
        return _Listening(self, tls)

    async def dial(self, url: str) -> SecureStream:
        if (port := self.ports.get(urlsplit(url).netloc)) is None:
            raise ConnectionRefusedError(url)
        stream = await trio.open_tcp_stream("127.0.0.1", port)
        secure = await self.dialling.secure(stream, host="localhost")
        self.shown.add(secure.certificate.subject)
        return secure

    @property
    def endpoints(self) -> list[str]:
        return [f"localhost:{port}" for address, port in self.ports.items() if address.endswith(":2379")]

    def endpoint_of(self, member: MemoryMember) -> str:
        return f"localhost:{self.ports[member.config.listen_client_urls[0].address]}"


class _Listening:
    def __init__(self, network: SecureNetwork, tls: TlsServer) -> None:
        self._network = network
        self._tls = tls

    async def listen(self, urls: Sequence[Url]) -> list[TlsListener]:
        listeners = []
        for url in urls:
            (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
            self._network.ports[url.address] = listener.socket.getsockname()[1]
            listeners.append(TlsListener(listener, self._tls))
        return listeners


@pytest.fixture
def own(authority: Authority, tmp_path: Path) -> KeyPair:
    """The certificate that every member presents."""
    return authority.issue("localhost", "127.0.0.1", name="member", into=tmp_path)


@pytest.fixture
def network(authority: Authority, own: KeyPair, monkeypatch: pytest.MonkeyPatch) -> SecureNetwork:
    config = TlsConfig(own=own, trusted_ca=authority.file, client_cert_auth=True, checks_address=True)
    made: list[SecureNetwork] = []
    in_memory = MemoryMember._environment  # keep the simulated disks and clocks

    def environment(member: MemoryMember) -> Environment:
        if not made:
            made.append(SecureNetwork(config))  # must be created inside the event loop
        network = made[0]
        return replace(
            in_memory(member),
            network=network.of(network.clients),
            peer_network=network.of(network.peers),
            dialer=network,
        )

    monkeypatch.setattr(MemoryMember, "_environment", environment)

    class Later:
        def __getattr__(self, name: str) -> object:
            return getattr(made[0], name)

    return Later()  # type: ignore[misc] # a proxy for the network that the first member creates


def tls_of(authority: Authority, name: str = "alice") -> Tls:
    pair = authority.issue(f"{name}@example.org", name=name)
    return Tls(ca=authority.file.path, cert=pair.certificate.path, key=pair.key.path)


async def test_certificates_are_renewed_while_a_tls_cluster_serves_clients(
    network: SecureNetwork, authority: Authority, own: KeyPair
) -> None:
    async with MemoryCluster(3) as cluster:
        leader = await cluster.wait_leader()
        assert len(network.shown) == 1
        restarted = cluster.others(leader)[0]
        others = [url for url in network.endpoints if url != network.endpoint_of(restarted)]
        async with connect(others, tls=tls_of(authority)) as client:
            written = 0
            renewed = False
            busy = trio.Event()

            async def write(client: Client) -> None:
                nonlocal written
                while not renewed or written < 100:
                    written += 1
                    if written == 50:
                        busy.set()
                    await client.put(f"key{written}", "value")

            async with trio.open_nursery() as nursery:
                for _ in range(4):
                    nursery.start_soon(write, client)
                await busy.wait()
                authority.issue("localhost", "127.0.0.1", name="member", into=own.key.path.parent)
                await restarted.stop()
                await restarted.start()  # forces new peer connections
                async with connect(network.endpoints, tls=tls_of(authority, "bob")) as other:
                    await other.put("by-bob", "value")
                assert len(network.shown) == 2
                renewed = True
            response = await client.get("key", prefix=True, count_only=True)
            assert response.count == written
        await cluster.wait_converged()


async def test_the_host_whitelist_does_not_apply_over_tls(network: SecureNetwork, authority: Authority) -> None:
    async with (
        MemoryCluster(1, host_whitelist=frozenset({"another"})),
        connect(network.endpoints, tls=tls_of(authority), transport="json") as client,
    ):
        await client.put("key", "value")


async def test_a_plaintext_request_does_not_reuse_a_handler_cached_for_tls(authority: Authority) -> None:
    """TLS and plaintext requests have identical headers, and handlers are cached by header."""
    own = TlsServer(TlsConfig(own=authority.issue("localhost")), endpoint="client", log=null_logger())
    (below,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    address = f"localhost:{below.socket.getsockname()[1]}"
    member = FakeMember()
    member.services.kv = SteppedKv()
    routes = build_routes(member=member, max_request_bytes=1_000_000)
    listener = ClientListener(
        listeners=[TlsListener(below, own, accepts_plaintext=True)],
        routes=guard_hosts(routes, {"another"}),
        secure_routes=routes,
        log=null_logger(),
    )
    dial = endpoints.network(Tls(ca=authority.file.path), has_grpc=False)

    async def ask(scheme: str) -> int:
        stream = await dial(endpoints.parse_endpoint(f"{scheme}://{address}"))
        connection = ClientConnection(stream, host=address)
        statuses = {(await connection.request("POST", "/v3/kv/range", body=b'{"key":"YQ=="}')).status for _ in range(3)}
        await connection.aclose()
        return statuses.pop()

    async with trio.open_nursery() as nursery:
        await nursery.start(listener.run)
        assert [await ask(scheme) for scheme in ("https", "http")] == [200, 421]
        nursery.cancel_scope.cancel()


async def test_the_client_reports_the_cause_of_a_tls_misconfiguration(
    network: SecureNetwork, authority: Authority
) -> None:
    async with MemoryCluster(1):
        (endpoint,) = network.endpoints
        mine = tls_of(authority)
        with trio.fail_after(25):  # these errors must not be retried for the usual 30 s
            await refused([endpoint], Tls(ca=mine.ca), "and none was sent; pass a certificate and its key")
            await refused([endpoint], Tls(cert=mine.cert, key=mine.key), "server certificate is not accepted")
            await refused([endpoint], replace(mine, server_name="other"), "not valid for 'other'")
            await refused([f"http://{endpoint}"], None, "use https://")
            async with connect([f"https://{endpoint}"], ssl_context=context_of(mine)) as client:
                await client.put("by", "context")


@pytest.mark.parametrize("says_so", [True, False])
async def test_the_error_for_https_to_a_plaintext_port_suggests_using_http(
    authority: Authority, *, says_so: bool
) -> None:
    async with trio.open_nursery() as nursery:
        (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")

        async def answer(stream: trio.SocketStream) -> None:
            await stream.receive_some()
            if says_so:
                await stream.send_all(b"HTTP/1.1 400 Bad Request\r\n\r\n")
            await stream.aclose()

        nursery.start_soon(trio.serve_listeners, answer, [listener])
        port = listener.socket.getsockname()[1]
        with trio.fail_after(25):
            words = "use http:// for it" if says_so else "use http://"
            # A server that closes the connection may still be starting, so the client would retry.
            await refused([f"localhost:{port}"], Tls(ca=authority.file.path), words, retry_seconds=30 if says_so else 0)
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("transport", ["auto", "json", "grpc"])
@pytest.mark.parametrize("speaks_tls", [True, False])
async def test_an_http_or_https_scheme_mismatch_is_reported_without_retrying(
    authority: Authority, *, speaks_tls: bool, transport: Transport
) -> None:
    """This includes a server that closes the connection silently, as etcd does."""
    own = authority.issue("localhost")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(own.certificate.path, own.key.path)

    async def answer(stream: trio.SocketStream) -> None:
        try:
            if speaks_tls:
                await trio.SSLStream(stream, context, server_side=True).do_handshake()
            elif (await stream.receive_some()).startswith(b"GET "):
                await stream.send_all(b"HTTP/1.1 200 OK\r\n\r\n")
        except trio.BrokenResourceError:
            pass  # the client did not use TLS
        await trio.aclose_forcefully(stream)

    async with trio.open_nursery() as nursery:
        (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
        nursery.start_soon(trio.serve_listeners, answer, [listener])
        wrong, right = ("http", "https") if speaks_tls else ("https", "http")
        url = f"{wrong}://localhost:{listener.socket.getsockname()[1]}"
        with trio.fail_after(25):  # the error must not be retried for the usual 30 s
            async with connect([url], tls=Tls(ca=authority.file.path), transport=transport) as client:
                with pytest.raises(Unavailable, match=f"use {right}://"):
                    await client.put("key", "value")
        nursery.cancel_scope.cancel()


async def test_the_grpc_transport_suggests_https_when_a_tls_port_replies_with_a_plaintext_error() -> None:
    """Both Go servers and trioetcd send such a plaintext response."""

    async def answer(stream: trio.SocketStream) -> None:
        has_hello = (await stream.receive_some()).startswith(b"\x16\x03")
        await stream.send_all(b"\x15\x03\x01\x00\x02\x02\x28" if has_hello else PLAIN_HTTP_RESPONSE)
        await trio.aclose_forcefully(stream)

    async with trio.open_nursery() as nursery:
        (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
        nursery.start_soon(trio.serve_listeners, answer, [listener])
        url = f"http://localhost:{listener.socket.getsockname()[1]}"
        with trio.fail_after(10):
            async with connect([url], transport="grpc") as client:
                with pytest.raises(Unavailable, match="use https://"):
                    await client.get("key")
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("scheme", ["unix", "unixs"])
async def test_unix_and_unixs_socket_urls_can_be_listened_on_and_dialed(
    authority: Authority, socket_folder: Path, scheme: str
) -> None:
    server = TlsServer(TlsConfig(own=authority.issue("localhost")), endpoint="client", log=null_logger())
    url = f"{scheme}://{socket_folder}/socket"
    (listener,) = await TcpNetwork(tls=server).listen([parse_url(url)])
    dial = endpoints.network(Tls(ca=authority.file.path), has_grpc=False)
    async with listener, trio.open_nursery() as nursery:

        async def answer() -> None:
            secured = listener if isinstance(listener, TlsListener) else None
            async with await open_accepted(await listener.accept(), listener=secured) as stream:
                await stream.send_all(await stream.receive_some())

        nursery.start_soon(answer)
        async with await dial(endpoints.parse_endpoint(url)) as client:
            await client.send_all(b"there and back")
            assert await client.receive_some() == b"there and back"


async def test_connect_immediately_rejects_unreadable_or_invalid_tls_files(
    tmp_path: Path, authority: Authority
) -> None:
    for tls, message in (
        (Tls(ca=tmp_path / "none.pem"), "ca=.*none.pem cannot be read"),
        (Tls(cert=authority.file.path), "key=.*contains CERTIFICATE but no private key"),
    ):
        with pytest.raises(ValueError, match=message):
            async with connect(["localhost:1"], tls=tls):
                pass
    with pytest.raises(ValueError, match="requires cert"):
        Tls(key="k")


def context_of(tls: Tls) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=str(tls.ca))
    assert tls.cert is not None
    context.load_cert_chain(tls.cert, tls.key)
    return context


async def refused(endpoints: list[str], tls: Tls | None, message: str, *, retry_seconds: float = 30) -> None:
    async with connect(endpoints, tls=tls, retry_seconds=retry_seconds) as client:
        with pytest.raises(EtcdError, match=message) as error:
            await client.get("key")
        assert tls is None or isinstance(error.value, Unavailable)
