"""The peer transport over real sockets, on the real clock."""

import pytest
import trio

from tests.net.sockets.name_server import NameServer
from trioetcd.config import parse_url
from trioetcd.node.protocols import HashUnavailable, PeerInfo
from trioetcd.peer.calls.hashes import HashFetcher
from trioetcd.peer.headers import PeerIdentity
from trioetcd.peer.listener import PeerListener
from trioetcd.peer.transport import Transport
from trioetcd.production.tcp import TcpDialer, TcpNetwork


class Ends:
    """Two members, one on loopback and one on a Unix socket."""

    def __init__(self, cluster, nursery) -> None:
        self.cluster = cluster
        self.nursery = nursery
        self.transports = {}
        self.handlers = {}

    async def start(self, handler_of, folder) -> None:
        asked = {1: parse_url("http://127.0.0.1:0"), 2: parse_url(f"unix://{folder}/m2.sock")}
        listeners = {member: await TcpNetwork().listen([url]) for member, url in asked.items()}
        urls = {1: f"http://127.0.0.1:{listeners[1][0].socket.getsockname()[1]}", 2: str(asked[2])}
        for member, other in ((1, 2), (2, 1)):
            handler = self.handlers[member] = handler_of({1, 2})
            log = self.cluster.log.bind(member=member)
            local = PeerIdentity(member, 0xC1, "3.5.1", "3.0.0", (urls[member],))
            transport = Transport(
                local=local, handler=handler, dialer=TcpDialer(), wall_clock=trio.current_time, log=log
            )
            transport.reconcile([PeerInfo(other, (urls[other],))], [])
            listener = PeerListener(
                listeners=listeners[member],
                transport=transport,
                handler=handler,
                wall_clock=trio.current_time,
                log=log,
            )
            self.transports[member] = transport
            await self.nursery.start(listener.run)
            await self.nursery.start(transport.run)


async def test_streams_and_snapshots_work_over_real_sockets(
    nursery, start_cluster, new_handler, make, socket_folder
) -> None:
    ends = Ends(start_cluster(nursery), nursery)
    await ends.start(new_handler, socket_folder)
    with trio.fail_after(20):
        while not all(t.status().peers[0].active for t in ends.transports.values()):  # noqa: ASYNC110 # a status has no event
            await trio.sleep(0.01)
        one, two = ends.handlers[1], ends.handlers[2]
        burst = [make.app(index) for index in range(1000)]
        ends.transports[1].send(burst)
        assert await two.wait_received(1000) == burst
        one.state = (*[bytes(100_000)] * 50, b"end")
        ends.transports[1].send([make.snap()])
        received = await two.wait_received(1001)
        assert received[-1].snapshot.metadata.index == 77
        assert len(two.sinks[0].data) == 5_000_003
        if not one.snapshots:
            await one.arrived.wait()
    assert one.snapshots == [(2, True)]
    nursery.cancel_scope.cancel()


async def test_dialing_an_invalid_url_or_a_closed_port_raises_os_error() -> None:
    dialer = TcpDialer()
    with pytest.raises(OSError, match="needs TLS"):
        await dialer.dial("https://127.0.0.1:1")
    with pytest.raises(OSError, match="has no host"):
        await dialer.dial("http://")
    for host in ("127.0.0.1", "localhost"):  # one address, or two if IPv6 is available
        with pytest.raises(ConnectionRefusedError, match="Connection refused"):
            await dialer.dial(f"http://{host}:1")


async def test_dial_raises_connection_refused_only_if_every_address_of_the_host_refuses(monkeypatch) -> None:
    NameServer({"host": ["10.0.0.1", "10.0.0.2"]})
    errors = dict.fromkeys(("10.0.0.1", "10.0.0.2"), ConnectionRefusedError("nobody listens"))

    async def fail(address: str, _port: int) -> None:
        raise OSError("all attempts to connect failed") from ExceptionGroup("multiple", [errors[address]])

    monkeypatch.setattr(trio, "open_tcp_stream", fail)
    with pytest.raises(ConnectionRefusedError):
        await TcpDialer().dial("http://host:1")
    errors["10.0.0.2"] = OSError("no route to host")
    with pytest.raises(OSError, match="no route to host") as caught:
        await TcpDialer().dial("http://host:1")
    assert not isinstance(caught.value, ConnectionRefusedError)


@pytest.mark.parametrize(
    "url",
    [
        "http://a:99999",
        "http://[::1",
        "http://h:1x",
        "http://" + "a" * 64 + ":1",
        "http://" + "a" * 300 + ":1",
        "http://a..b:1",
        "http://\udcff:1",
    ],
)
async def test_dialing_an_unresolvable_url_raises_os_error(url: str) -> None:
    """Adding or updating a member accepts any URL, and every member dials it after every start."""
    with pytest.raises(OSError, match=r"cannot be dialed|the DNS lookup of .* failed"):
        await TcpDialer().dial(url)
    with pytest.raises(HashUnavailable, match=r"cannot be dialed|the DNS lookup of .* failed"):
        await HashFetcher(dialer=TcpDialer(), cluster_id=1).fetch([url], 0)
