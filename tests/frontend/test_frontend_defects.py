"""A bug in serving a client closes its connection. Storage damage stops the member."""

from contextlib import aclosing
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from tests.frontend.fakes import FakeMember
from tests.frontend.grpc.rig import serving
from tests.net.tls.authority import DefectiveTls
from trioetcd.api import messages as m
from trioetcd.config import LogConfig
from trioetcd.frontend import ClientListener, build_routes
from trioetcd.log import make_logger, open_sink
from trioetcd.net.http11 import ClientConnection, ServerGone
from trioetcd.net.tls.listener import TlsListener
from trioetcd.node.calls import ANYONE
from trioetcd.storage.engine import EngineDamage
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.network import MemoryNetwork


async def ask(member: FakeMember, log: Path, *, isolates_errors: bool, ask_again: bool = False) -> None:
    """Send a request that triggers the bug. With `ask_again`, send another on a new connection."""
    network = MemoryNetwork()
    listener = ClientListener(
        listeners=[network.listen("server", "http://server:1")],
        routes=build_routes(member=member, max_request_bytes=1_000_000),
        log=make_logger(LogConfig(format="json"), sink=open_sink([str(log)])),
        isolates_errors=isolates_errors,
    )
    async with trio.open_nursery() as nursery:
        await nursery.start(listener.run)
        async with aclosing(ClientConnection(await network.dial("client", "http://server:1"), host="server")) as client:
            with pytest.raises((ServerGone, trio.BrokenResourceError)):
                await client.request("POST", "/v3/kv/range", body=b"{}")
        if ask_again:
            async with aclosing(
                ClientConnection(await network.dial("client", "http://server:1"), host="server")
            ) as client:
                assert (await client.request("GET", "/version")).status == 200
        nursery.cancel_scope.cancel()


async def test_an_unexpected_exception_in_a_request_closes_only_that_connection(
    member: FakeMember, tmp_path: Path
) -> None:
    async def fail() -> None:
        raise KeyError("of this request")

    member.services.kv.ranging = fail
    log = tmp_path / "log"
    await ask(member, log, isolates_errors=True, ask_again=True)
    [line] = log.read_text().splitlines()
    assert "closed a client connection after an internal error" in line
    assert "KeyError: 'of this request'" in line
    with pytest.RaisesGroup(pytest.RaisesExc(KeyError), flatten_subgroups=True):
        await ask(member, log, isolates_errors=False)


async def test_an_unexpected_exception_in_a_tls_handshake_closes_only_that_connection(
    member: FakeMember, tmp_path: Path
) -> None:
    log = tmp_path / "log"
    below = (await trio.open_tcp_listeners(0, host="127.0.0.1"))[0]
    listener = ClientListener(
        listeners=[TlsListener(below, DefectiveTls())],  # type: ignore[arg-type] # a fake that raises
        routes=build_routes(member=member, max_request_bytes=1_000_000),
        log=make_logger(LogConfig(format="json"), sink=open_sink([str(log)])),
        isolates_errors=True,
    )
    port = below.socket.getsockname()[1]
    async with trio.open_nursery() as nursery:
        await nursery.start(listener.run)
        for _ in range(2):
            async with await trio.open_tcp_stream("127.0.0.1", port) as client:
                assert await client.receive_some() == b""
        nursery.cancel_scope.cancel()
    assert log.read_text().count("KeyError: 'of this handshake'") == 2


async def test_storage_corruption_stops_the_member(member: FakeMember, tmp_path: Path) -> None:
    async def fail() -> None:
        raise EngineDamage(tmp_path, "checksum mismatch")

    member.services.kv.ranging = fail
    with pytest.RaisesGroup(EngineDamage, flatten_subgroups=True):
        await ask(member, tmp_path / "log", isolates_errors=True)


async def fail_second_step(protocol: str, error: Exception, *, waits: bool) -> None:
    """Send a Put whose second step raises, wait for the disconnect, and check that another client is served."""
    member = FakeMember()

    async def apply(waiter) -> None:
        waiter.wake(None)

    def begin(_, __, waiter) -> bool:
        if waits:
            trio.lowlevel.spawn_system_task(apply, waiter)  # an exception in this task crashes the test
        return waits

    def finish(*_: object) -> None:
        raise error

    member.services.kv.begin_put, member.services.kv.finish_put = begin, finish
    async with serving(member, tcp=True, isolates_errors=True) as server:
        if protocol == "grpc":
            client = await server.client()
            await client.start("/etcdserverpb.KV/Put", m.PutRequest(key=b"k"), end=True)
            await client.ended.wait()
        else:
            async with aclosing(ClientConnection(await server.dial(), host="server")) as http:
                await http.request("POST", "/v3/kv/put", body=b"{")  # only cached headers are served inline
                with pytest.raises((ServerGone, trio.BrokenResourceError)):
                    await http.request("POST", "/v3/kv/put", body=b"{}")
        if isinstance(error, EngineDamage):
            await trio.sleep_forever()  # until the listener raises
        assert (await (await server.client()).exchange("GET", "/version")).headers[":status"] == "200"


@pytest.mark.parametrize("waits", [False, True])
@pytest.mark.parametrize("protocol", ["grpc", "json"])
async def test_an_exception_while_building_a_put_response_is_raised_in_the_connection_task(
    protocol: str, waits: bool
) -> None:
    await fail_second_step(protocol, KeyError("a bug"), waits=waits)
    with pytest.RaisesGroup(EngineDamage, flatten_subgroups=True):
        await fail_second_step(protocol, EngineDamage(Path("db"), "checksum mismatch"), waits=waits)


async def test_an_exception_while_sending_a_watch_event_does_not_stop_the_apply_loop(autojump_clock: object) -> None:
    def fail(_: object) -> bool:
        raise KeyError("a bug")

    async with MemoryCluster(1) as cluster, cluster.members[0].services.watch.open(ANYONE) as session:
        session.handle(m.WatchRequest(create_request=m.WatchCreateRequest(key=b"k")))
        await session.receive()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(cluster.client.put, "k", "1")
            with pytest.raises(KeyError):
                await session.receive(SimpleNamespace(send_nowait=fail))
        assert (await cluster.client.put("k", "2")).header.revision == 3
