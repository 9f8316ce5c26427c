"""A client's handshake does not wait for all the handshakes of another client."""

import select
import ssl
from contextlib import AsyncExitStack, suppress

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from tests.net.tls.authority import Authority, connected
from tests.net.tls.handshakes import client_context, serving, shake
from trioetcd.config.tls import TlsConfig
from trioetcd.net.tls.server import TlsServer
from trioetcd.scheduling.fairness.clients import Clients
from trioetcd.scheduling.fairness.flows import current_flow


def client_hello(authority: Authority) -> bytes:
    output = ssl.MemoryBIO()
    with pytest.raises(ssl.SSLWantReadError):
        client_context(authority).wrap_bio(ssl.MemoryBIO(), output, server_hostname="localhost").do_handshake()
    return output.read()


async def flood(
    server: TlsServer, hello: bytes, count: int, stack: AsyncExitStack, *, addresses: int = 1
) -> list[trio.SocketStream]:
    """Start handshakes that stall after their first message. Return the client's ends."""
    clients, pairs = Clients(), [await connected() for _ in range(count)]

    async def secure(stream: trio.SocketStream, address: str) -> None:
        current_flow.set(clients.open_flow(address))
        with suppress(OSError):
            await server.secure(stream)

    for theirs, _ in pairs:
        await (await stack.enter_async_context(theirs)).send_all(hello)
    nursery = await stack.enter_async_context(trio.open_nursery())
    stack.callback(nursery.cancel_scope.cancel)
    for number, (_, ours) in enumerate(pairs):
        nursery.start_soon(secure, ours, f"192.0.2.{1 + number % addresses}")
    return [theirs for theirs, _ in pairs]


async def test_clients_take_turns_at_the_steps_of_handshakes(authority: Authority) -> None:
    server, _ = serving(TlsConfig(own=authority.issue("localhost")))
    async with AsyncExitStack() as stack:
        ends = await flood(server, client_hello(authority), 100, stack)
        stream = await shake(server, client_context(authority))
        answered = len(select.select([end.socket for end in ends], [], [], 0)[0])
        assert stream is not None
        await stream.aclose()
    assert answered < 40


async def test_stalled_handshakes_of_one_client_leave_places_for_others(
    authority: Authority, monkeypatch: pytest.MonkeyPatch, mock_clock: trio.testing.MockClock
) -> None:
    monkeypatch.setattr("trioetcd.net.tls.server.HANDSHAKES_MAX", 40)
    server, lines = serving(TlsConfig(own=authority.issue("localhost")))
    async with AsyncExitStack() as stack:
        await flood(server, client_hello(authority), 100, stack)
        await wait_all_tasks_blocked()
        mock_clock.autojump_threshold = 1
        stream = await shake(server, client_context(authority))
        assert lines.text == "", "the handshake waited until others timed out"
        assert stream is not None
        await stream.aclose()


@pytest.mark.parametrize("addresses", [1, 40], ids=["behind a load balancer", "direct"])
async def test_reserved_places_do_not_reduce_the_number_of_slow_handshakes(
    authority: Authority, monkeypatch: pytest.MonkeyPatch, addresses: int
) -> None:
    monkeypatch.setattr("trioetcd.net.tls.server.HANDSHAKES_MAX", 40)
    server, _ = serving(TlsConfig(own=authority.issue("localhost")))
    async with AsyncExitStack() as stack:
        ends = await flood(server, client_hello(authority), 40, stack, addresses=addresses)
        await wait_all_tasks_blocked()
        answered = len(select.select([end.socket for end in ends], [], [], 0)[0])
    assert answered == 40
