"""The client listener's connection limit and shutdown."""

import errno
import os
from functools import partial

import pytest
import trio

from tests.frontend.fakes import FakeMember
from trioetcd.frontend import ClientListener, build_routes
from trioetcd.log import null_logger
from trioetcd.net.http11 import ClientConnection, ServerGone

RANGE = b"POST /v3/kv/range HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\n{}"


async def read_all(stream: trio.abc.Stream) -> bytes:
    data = b""
    while more := await stream.receive_some():
        data += more
    return data


async def test_a_connection_over_the_limit_waits_while_all_open_connections_are_busy(
    autojump_clock, serve, member: FakeMember
) -> None:
    member.services.kv.ranging = partial(trio.sleep, 3)
    async with serve(connections_max=2) as server:
        busy = [server.stream(), server.stream()]
        for stream in busy:
            await stream.send_all(RANGE)
        assert (await server.client().request("GET", "/version")).status == 200
        assert 3 <= trio.current_time() < 4
        for stream in busy:
            assert (await stream.receive_some()).startswith(b"HTTP/1.1 200")


async def test_a_connection_over_the_limit_evicts_the_longest_idle_connection(autojump_clock, serve) -> None:
    async with serve(connections_max=3) as server:
        active, idle, newer = server.client(), server.stream(), server.client()
        assert (await active.request("GET", "/version")).status == 200
        await trio.sleep(1)
        assert (await server.client().request("GET", "/version")).status == 200
        assert trio.current_time() == 1
        assert await read_all(idle) == b""
        for client in (active, newer):
            assert (await client.request("GET", "/version")).status == 200
        assert server.client_listener.status().connections == 3


async def test_shutdown_drains_requests_and_closes_idle_connections(
    serve, member: FakeMember, autojump_clock: trio.testing.MockClock
) -> None:
    async def slow() -> None:
        await trio.sleep(3)

    member.services.kv.ranging = slow
    async with serve() as server:
        idle, busy, watching = server.client(), server.stream(), server.client()
        assert (await idle.request("GET", "/version")).status == 200
        await busy.send_all(RANGE)
        async with watching.stream("POST", "/v3/watch", body=b'{"create_request":{}}') as exchange:
            await exchange.receive_head()
            await exchange.receive_some()
            start = trio.current_time()
            server.client_listener.stop(grace_seconds=5)
            with pytest.raises(ServerGone):
                await exchange.receive_some()
            await trio.testing.wait_all_tasks_blocked()
            with pytest.raises(trio.BrokenResourceError):
                await idle.request("GET", "/version")
            assert trio.current_time() == start
            assert server.client_listener.status().stopping
            answer = await read_all(busy)
            assert answer.startswith(b"HTTP/1.1 200 OK\r\n")
            assert b"Connection: close\r\n" in answer
            assert trio.current_time() == start + 3
    assert server.listener.closed


async def test_shutdown_cancels_requests_after_the_grace_period(
    serve, member: FakeMember, autojump_clock: trio.testing.MockClock
) -> None:
    member.services.kv.ranging = trio.sleep_forever
    async with serve() as server:
        busy = server.stream()
        await busy.send_all(RANGE)
        await trio.sleep(1)
        server.client_listener.stop(grace_seconds=5)
        assert await read_all(busy) == b""
        assert trio.current_time() == pytest.approx(6, abs=1e-6)


async def test_the_listener_serves_real_sockets(member: FakeMember) -> None:
    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
    host, port = listeners[0].socket.getsockname()
    listener = ClientListener(
        listeners=listeners, routes=build_routes(member=member, max_request_bytes=1000), log=null_logger()
    )
    async with trio.open_nursery() as nursery:
        await nursery.start(listener.run)
        client = ClientConnection(await trio.open_tcp_stream(host, port), host=host)
        for _ in range(3):
            assert (await client.request("POST", "/v3/kv/put", body=b'{"key":"YQ=="}')).status == 200
        large = await client.request("POST", "/v3/kv/range", body=b'{"key":"YQ=="}')
        assert len(large.body) > 5000
        _, context = member.services.kv.calls[0]
        assert context.remote.startswith("127.0.0.1:")
        await client.aclose()
        listener.stop(grace_seconds=1)


@pytest.mark.parametrize("number", [errno.EMFILE, errno.ECONNABORTED])
async def test_the_listener_survives_transient_accept_errors(
    member: FakeMember, autojump_clock: trio.testing.MockClock, number: int
) -> None:
    class Poor(trio.abc.Listener[trio.abc.Stream]):
        failures = 3

        async def accept(self) -> trio.abc.Stream:
            if self.failures:
                self.failures -= 1
                raise OSError(number, "not now")
            return await trio.sleep_forever()

        async def aclose(self) -> None:
            await trio.lowlevel.checkpoint()

    poor = Poor()
    listener = ClientListener(
        listeners=[poor], routes=build_routes(member=member, max_request_bytes=1000), log=null_logger()
    )
    async with trio.open_nursery() as nursery:
        await nursery.start(listener.run)
        await trio.sleep(1)
        assert poor.failures == 0
        nursery.cancel_scope.cancel()


async def test_an_already_broken_connection_does_not_stop_the_listener(member: FakeMember) -> None:
    class Listener(trio.abc.Listener[trio.abc.Stream]):
        coming: list[trio.SocketStream]

        async def accept(self) -> trio.abc.Stream:
            await trio.lowlevel.checkpoint()
            return self.coming.pop() if self.coming else await trio.sleep_forever()

        async def aclose(self) -> None:
            await trio.lowlevel.checkpoint()

    ours, theirs = trio.socket.socketpair()
    theirs.close()
    reader, writer = os.pipe()
    os.dup2(reader, ours.fileno())  # every socket call now fails
    coming = Listener()
    coming.coming = [trio.SocketStream(ours)]
    listener = ClientListener(
        listeners=[coming], routes=build_routes(member=member, max_request_bytes=1000), log=null_logger()
    )
    async with trio.open_nursery() as nursery:
        await nursery.start(listener.run)
        await trio.testing.wait_all_tasks_blocked()
        assert not coming.coming
        assert listener.status().connections == 0
        assert not nursery.cancel_scope.cancel_called
        nursery.cancel_scope.cancel()
    os.close(reader)
    os.close(writer)
