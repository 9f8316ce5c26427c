"""Dialing while DNS is slow or down."""

import errno
import math
import os
import socket
import threading
from contextlib import suppress
from unittest.mock import AsyncMock

import pytest
import trio
import trio.testing

from tests.harness.servers import free_ports
from tests.net.sockets.name_server import NameServer, route_to_loopback
from trioetcd.config.tls import TlsConfig
from trioetcd.log import null_logger
from trioetcd.net.sockets import begin_step, connect, step_timeout
from trioetcd.net.sockets.resolver import PATIENCE_SECONDS, RESULT_SECONDS_MAX, addresses_of
from trioetcd.net.tls.client import TlsClient
from trioetcd.production.tcp import TcpDialer


@pytest.fixture
def port():
    """A port that accepts connections and never responds."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield listener.getsockname()[1]


async def test_each_dial_step_gets_the_full_timeout(autojump_clock) -> None:
    async def exchange() -> None:
        with step_timeout(2, "the first step"):
            await trio.sleep(1.5)
            begin_step("the lookup", is_lookup=True)
            await trio.sleep(10)
            begin_step("the last step")
            await trio.sleep_forever()

    with pytest.raises(TimeoutError, match=r"^the last step did not finish within 2 s$"):
        await exchange()
    assert trio.current_time() == 13.5


async def test_a_hanging_dns_lookup_is_reported_as_a_dns_timeout(autojump_clock) -> None:
    NameServer({}, seconds=math.inf)
    with pytest.raises(TimeoutError, match="DNS lookup of peer did not finish within 15 s"), step_timeout(2, "dialing"):
        await TcpDialer().dial("http://peer:1")


async def test_a_hanging_tls_handshake_after_a_slow_dns_lookup_is_reported_as_a_handshake_timeout(
    autojump_clock, port: int
) -> None:
    autojump_clock.autojump_threshold = 0.2  # virtual time must not skip ahead of the TCP handshake
    NameServer({"peer": ["127.0.0.1"]}, seconds=5)
    dialer = TcpDialer(tls=TlsClient(TlsConfig(is_automatic=True), log=null_logger()))
    with pytest.raises(TimeoutError, match="the TLS handshake with peer"), step_timeout(2, "dialing"):
        await dialer.dial(f"https://peer:{port}")


async def test_a_retry_after_a_timeout_reuses_the_dns_lookup_in_progress(autojump_clock) -> None:
    server = NameServer({"peer": ["10.0.0.1"]}, seconds=3)
    with trio.move_on_after(2):
        await addresses_of("peer")
    assert await addresses_of("peer") == ("10.0.0.1",)
    assert (trio.current_time(), server.queries) == (3, ["peer"])


async def test_the_cached_address_is_used_only_while_dns_is_slow(autojump_clock) -> None:
    server = NameServer({"peer": ["10.0.0.1"]})
    assert await addresses_of("peer") == ("10.0.0.1",)
    server.records["peer"] = ["10.0.0.2"]
    assert await addresses_of("peer") == ("10.0.0.2",)

    server.records["peer"], server.seconds = ["10.0.0.3"], 5
    assert await addresses_of("peer") == ("10.0.0.2",)
    assert trio.current_time() == PATIENCE_SECONDS
    await trio.sleep(5)
    assert await addresses_of("peer") == ("10.0.0.3",)

    await trio.sleep(5 + RESULT_SECONDS_MAX + 1)
    server.records["peer"] = ["10.0.0.4"]
    assert await addresses_of("peer") == ("10.0.0.4",)


async def test_the_cached_address_is_dropped_when_the_dns_record_is_deleted(autojump_clock) -> None:
    server = NameServer({"peer": ["10.0.0.1"]})
    await addresses_of("peer")
    del server.records["peer"]
    for server.seconds in (0, 5):
        with pytest.raises(OSError, match=r"the DNS lookup of 'peer' failed: .*not known"):
            await addresses_of("peer")


@pytest.mark.parametrize("seconds", [0, 10])
async def test_the_cached_address_outlasts_temporary_failures_until_it_is_too_old(autojump_clock, seconds: int) -> None:
    server = NameServer({"peer": ["10.0.0.1"]})
    await addresses_of("peer")
    server.is_down, server.seconds = True, seconds
    while trio.current_time() < RESULT_SECONDS_MAX:
        assert await addresses_of("peer") == ("10.0.0.1",)
        await trio.sleep(31)
    with pytest.raises(OSError, match=r"the DNS lookup of 'peer' failed: .*Temporary failure"):
        await addresses_of("peer")


async def test_hanging_dns_lookups_do_not_exhaust_the_thread_pool(monkeypatch: pytest.MonkeyPatch) -> None:
    released = threading.Event()

    def getaddrinfo(host, port, family=0, type=0, proto=0, flags=0):  # noqa: A002 # the standard library's name
        if not flags & socket.AI_NUMERICHOST:
            released.wait()
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    async def dial(number: int) -> None:
        with suppress(OSError):
            await TcpDialer().dial(f"http://peer{number}.test:1")

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    threads = trio.to_thread.current_default_thread_limiter()
    try:
        async with trio.open_nursery() as nursery:
            for number in range(100):
                nursery.start_soon(dial, number)
            await trio.testing.wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()
        assert 0 < threads.borrowed_tokens <= threads.total_tokens / 2
    finally:
        released.set()


async def test_every_resolved_address_is_tried_until_a_connection_succeeds(
    port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    closed = free_ports(2)
    route_to_loopback(monkeypatch, {"127.0.0.1": port, "127.0.0.2": closed[0], "127.0.0.3": closed[1]})
    NameServer({"peer": ["127.0.0.2", "127.0.0.1"], "gone": ["127.0.0.2", "127.0.0.3"]})
    async with await connect("peer", port) as stream:
        assert stream.socket.getpeername() == ("127.0.0.1", port)
    with pytest.raises(ConnectionRefusedError, match=f"{closed[0]}.*{closed[1]}"):
        await connect("gone", port)


@pytest.mark.parametrize(
    ("number", "is_refusal"),
    [(errno.EADDRNOTAVAIL, True), (errno.EAFNOSUPPORT, True), (errno.ENETUNREACH, False), (errno.ETIMEDOUT, False)],
)
async def test_a_name_refuses_if_its_other_address_needs_ipv6_and_that_is_disabled(
    port: int, monkeypatch: pytest.MonkeyPatch, number: int, is_refusal: bool
) -> None:
    route_to_loopback(monkeypatch, {"127.0.0.2": free_ports(1)[0]})
    open_tcp_stream = trio.open_tcp_stream

    async def without_ipv6(address: str, port: int) -> trio.SocketStream:
        if ":" in address:
            raise OSError(number, os.strerror(number))
        return await open_tcp_stream(address, port)

    monkeypatch.setattr(trio, "open_tcp_stream", without_ipv6)
    for addresses, expected in ((["::1", "127.0.0.2"], is_refusal), (["::1"], False)):
        monkeypatch.setattr("trioetcd.net.sockets.dialing.addresses_of", AsyncMock(return_value=addresses))
        with pytest.raises(OSError, match=os.strerror(number)) as failure:
            await connect("localhost", port)
        assert isinstance(failure.value, ConnectionRefusedError) == expected
