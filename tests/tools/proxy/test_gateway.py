"""The TCP gateway relays bytes in both directions, skips unreachable members, and runs until a signal arrives."""

import os
import select
import signal
import socket
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack, suppress
from pathlib import Path
from random import Random

import pytest
import trio
from trio.testing import MockClock

from tests.harness.servers import free_ports, lone_member, running
from trioetcd.log import null_logger
from trioetcd.tools.proxy.gateway import Endpoint, Gateway

ENDPOINTS = [Endpoint("a", 1), Endpoint("b", 2), Endpoint("c", 3)]


class Members:
    """In-memory members that send their name and then echo their input."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self.down: set[str] = set()
        self.frozen: set[str] = set()
        self.served: Counter[str] = Counter()
        self._nursery = nursery

    async def dial(self, host: str, _: int) -> trio.StapledStream:  # type: ignore[type-arg]
        await trio.lowlevel.checkpoint()
        if host in self.down:
            raise ConnectionRefusedError(host)
        ours, theirs = trio.testing.memory_stream_pair()
        self._nursery.start_soon(self._serve, host, theirs)
        return ours

    async def _serve(self, host: str, stream: trio.StapledStream) -> None:  # type: ignore[type-arg]
        self.served[host] += 1
        while host in self.frozen:  # noqa: ASYNC110 # virtual time
            await trio.sleep(0.1)
        with suppress(trio.BrokenResourceError):  # the gateway's probe, which closes immediately
            await stream.send_all(host.encode())
            while data := await stream.receive_some(10):
                await stream.send_all(data)
            await stream.send_all(b".")
            await stream.send_eof()


def gateway(members: Members, endpoints: list[Endpoint] | None = None) -> Gateway:
    return Gateway(
        endpoints=ENDPOINTS if endpoints is None else endpoints,
        dial=members.dial,
        retry_seconds=60,
        random=Random(1),
        log=null_logger(),
    )


async def talk(under_test: Gateway, text: bytes = b"hello, all of you") -> bytes:
    """Connect, send, half-close, and read until EOF."""
    client, accepted = trio.testing.memory_stream_pair()
    received = b""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(under_test._serve, accepted)
        with suppress(trio.BrokenResourceError):  # it was closed
            await client.send_all(text)
            await client.send_eof()
            while data := await client.receive_some(100):
                received += data
    return received


async def test_connections_are_relayed_to_members_round_robin(autojump_clock: MockClock) -> None:
    async with trio.open_nursery() as nursery:
        members = Members(nursery)
        under_test = gateway(members)
        answers = [await talk(under_test) for _ in range(6)]
    assert all(answer[1:] == b"hello, all of you." for answer in answers)
    assert members.served == {"a": 2, "b": 2, "c": 2}


async def test_a_down_member_is_skipped_until_the_retry_delay_has_passed(autojump_clock: MockClock) -> None:
    async with trio.open_nursery() as nursery:
        members = Members(nursery)
        under_test = gateway(members)
        await nursery.start(under_test.run, [])
        members.down = {"a", "b"}
        assert {(await talk(under_test))[:1] for _ in range(4)} == {b"c"}
        members.down = set()
        assert {(await talk(under_test))[:1] for _ in range(4)} == {b"c"}
        await trio.sleep(61)
        assert {(await talk(under_test))[:1] for _ in range(6)} == {b"a", b"b", b"c"}
        nursery.cancel_scope.cancel()


async def test_clients_are_served_throughout_a_rolling_restart(autojump_clock: MockClock) -> None:
    async with trio.open_nursery() as nursery:
        members = Members(nursery)
        under_test = gateway(members)
        for name in "abc":
            members.down = {name}
            assert all([await talk(under_test) for _ in range(4)])
        members.down = {"a", "b", "c"}
        assert await talk(under_test) == b""
        members.down = {"a", "c"}
        assert (await talk(under_test))[:1] == b"b"


async def test_both_sides_of_a_relayed_connection_detect_a_host_that_has_vanished() -> None:
    (member,), (listener,) = [await trio.open_tcp_listeners(0, host="127.0.0.1") for _ in range(2)]
    sides: list[trio.SocketStream] = []

    async def dial(host: str, port: int) -> trio.SocketStream:
        sides.append(await trio.open_tcp_stream(host, port))
        return sides[-1]

    async def accept(original=listener.accept) -> trio.SocketStream:
        sides.append(await original())
        return sides[-1]

    listener.accept = accept
    endpoints = [Endpoint(*member.socket.getsockname())]
    under_test = Gateway(endpoints=endpoints, dial=dial, retry_seconds=60, random=Random(1), log=null_logger())
    async with member, trio.open_nursery() as nursery:
        await nursery.start(under_test.run, [listener])
        async with await trio.open_tcp_stream(*listener.socket.getsockname()) as client, await member.accept() as far:
            await client.send_all(b"x")
            assert await far.receive_some() == b"x"
            assert [bool(side.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)) for side in sides] == [True, True]
        nursery.cancel_scope.cancel()


async def test_a_retry_delay_of_zero_is_no_busy_loop(autojump_clock: MockClock) -> None:
    dials = []

    async def dial(host: str, port: int) -> trio.abc.HalfCloseableStream:
        dials.append(host)
        assert len(dials) < 100
        return await _nobody(host, port)

    under_test = Gateway(endpoints=ENDPOINTS[:1], dial=dial, retry_seconds=0, random=Random(1), log=null_logger())
    async with trio.open_nursery() as nursery:
        await nursery.start(under_test.run, [])
        assert await talk(under_test) == b""
        await trio.sleep(301)
        assert len(dials) == 2
        nursery.cancel_scope.cancel()


async def open_connection(nursery: trio.Nursery, under_test: Gateway) -> tuple[bytes, trio.abc.Stream]:
    client, accepted = trio.testing.memory_stream_pair()
    nursery.start_soon(under_test._serve, accepted)
    return bytes(await client.receive_some(1)), client


async def is_open(client: trio.abc.Stream) -> bool:
    with trio.move_on_after(0.01):
        return await client.receive_some(1) != b""
    return True


async def test_a_frozen_member_loses_its_connections_until_it_responds_again(autojump_clock: MockClock) -> None:
    async with trio.open_nursery() as nursery:
        members = Members(nursery)
        under_test = gateway(members)
        await nursery.start(under_test.run, [])
        clients = dict([await open_connection(nursery, under_test) for _ in ENDPOINTS])
        members.frozen = {"a"}
        await trio.sleep(4.1)
        assert [await is_open(clients[name]) for name in (b"a", b"b", b"c")] == [False, True, True]
        assert {(await talk(under_test))[:1] for _ in range(6)} == {b"b", b"c"}
        members.frozen = set()
        await trio.sleep(2)
        assert {(await talk(under_test))[:1] for _ in range(6)} == {b"a", b"b", b"c"}
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("case", ["brief pause", "all frozen", "others down", "only new connections wait"])
async def test_connections_stay_open_if_closing_them_would_not_help(case: str, autojump_clock: MockClock) -> None:
    async with trio.open_nursery() as nursery:
        members = Members(nursery)
        under_test = gateway(members)
        await nursery.start(under_test.run, [])
        client = dict([await open_connection(nursery, under_test) for _ in ENDPOINTS])[b"a"]
        await trio.sleep(0.9)
        members.frozen = {"a", "b", "c"} if case == "all frozen" else {"a"}
        members.down = {"b", "c"} if case == "others down" else set()
        for _ in range(2 if case == "brief pause" else 20):
            if case == "only new connections wait":
                await client.send_all(b"x")
                assert await client.receive_some(1) == b"x"
            await trio.sleep(1)
        members.frozen = set()
        await trio.sleep(10)
        assert await is_open(client)
        nursery.cancel_scope.cancel()


@pytest.mark.process
def test_the_gateway_closes_the_connections_of_a_stopped_process(tmp_path: Path) -> None:
    members = [lone_member("trioetcd", tmp_path / name) for name in "ab"]
    (port,) = free_ports(1)
    endpoints = ",".join(member.client_url for member in members)
    command = [sys.executable, "-m", "trioetcd", "gateway", "start", f"--endpoints={endpoints}"]
    command.append(f"--listen-addr=127.0.0.1:{port}")
    with running(*members), subprocess.Popen(command, stderr=subprocess.PIPE) as process, ExitStack() as stack:
        stack.callback(process.kill)
        assert b"ready to proxy client requests" in process.stderr.readline()
        clients = [stack.enter_context(socket.create_connection(("127.0.0.1", port), timeout=60)) for _ in members]
        os.kill(members[0].pid, signal.SIGSTOP)
        stack.callback(os.kill, members[0].pid, signal.SIGCONT)
        line = process.stderr.readline().decode()
        assert "does not respond" in line
        assert f"127.0.0.1:{members[0].address[1]}" in line
        (closed,), _, _ = select.select(clients, [], [], 60)
        assert closed.recv(1) == b""


@pytest.mark.parametrize(
    ("endpoints", "expected"),
    [
        ([Endpoint("a", 1, 2), Endpoint("b", 1, 1), Endpoint("c", 1, 1)], {"b": 500, "c": 500}),
        ([Endpoint("a", 1, 0, 1), Endpoint("b", 1, 0, 3)], {"a": 250, "b": 750}),
        ([Endpoint("a", 1, 0, 0), Endpoint("b", 1, 0, 3)], {"a": 10, "b": 990}),
    ],
)
def test_endpoints_are_picked_by_priority_and_weight(endpoints: list[Endpoint], expected: dict[str, int]) -> None:
    under_test = Gateway(endpoints=endpoints, dial=_nobody, retry_seconds=1, random=Random(1), log=null_logger())
    picked = Counter(one.host for _ in range(1000) if (one := under_test.pick()) is not None)
    assert set(picked) == set(expected)
    assert all(abs(picked[host] - count) < 50 for host, count in expected.items())


async def _nobody(_host: str, _port: int) -> trio.abc.HalfCloseableStream:
    raise OSError


@pytest.mark.process
def test_the_gateway_command_starts_exits_on_sigterm_and_rejects_invalid_endpoints() -> None:
    (port,) = free_ports(1)
    command = [sys.executable, "-m", "trioetcd", "gateway", "start", f"--listen-addr=127.0.0.1:{port}"]
    with subprocess.Popen([*command, "--endpoints=http://127.0.0.1:1"], stderr=subprocess.PIPE) as process:
        assert process.stderr is not None
        assert b"ready to proxy client requests" in process.stderr.readline()
        process.send_signal(signal.SIGTERM)
        assert process.wait(60) == 0
    for wrong, reason in (
        ("--endpoints=x", "--endpoints=x: expected HOST:PORT"),
        ("--endpoints=", "is empty"),
        (f"--endpoints=127.0.0.1:1,localhost:{port}", "is the gateway's own address"),
    ):
        arguments = [*command, "--insecure-discovery=false", wrong]
        refused = subprocess.run(arguments, capture_output=True, text=True, check=False, timeout=60)
        assert (refused.returncode, reason in refused.stderr) == (1, True)
