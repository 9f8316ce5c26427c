"""When hundreds of connections close together, only a few of their tasks run per event loop iteration."""

import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from tests.frontend.fakes import FakeMember
from trioetcd.api import messages as m
from trioetcd.api import proto_codec
from trioetcd.frontend import ClientListener, build_routes
from trioetcd.frontend.grpc import GrpcServer, build_methods
from trioetcd.log import null_logger
from trioetcd.net.sockets.pacing import CALLS_PER_ITERATION

CONNECTIONS = 20 * CALLS_PER_ITERATION
STEPS_A_TURN_MAX = 12 * CALLS_PER_ITERATION
"""Closing a connection takes several iterations, so several batches of closes overlap."""


def frame(kind: int, flags: int, stream: int, data: bytes) -> bytes:
    return len(data).to_bytes(3) + bytes((kind, flags)) + stream.to_bytes(4) + data


def watches(count: int) -> bytes:
    """Encode an HTTP/2 connection that opens `count` watch streams."""
    path = b"/etcdserverpb.Watch/Watch"
    head = b"\x83\x86\x04%c%b\x0f\x10\x10application/grpc" % (len(path), path)  # POST, http, the path, a content type
    request = proto_codec.encode(m.WatchRequest(create_request=m.WatchCreateRequest(key=b"a")))
    data = b"\0" + len(request).to_bytes(4) + request
    streams = (frame(1, 4, 2 * number + 1, head) + frame(0, 0, 2 * number + 1, data) for number in range(count))
    return b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(4, 0, 0, b"") + b"".join(streams)


OPENINGS = {
    "silent": b"",
    "HTTP/1.1": b"GET /version HTTP/1.1\r\nHost: a\r\n\r\n",
    "HTTP/2": watches(0),
    "gRPC watch": watches(1),
    "JSON watch": b'POST /v3/watch HTTP/1.1\r\nHost: a\r\nContent-Length: 21\r\n\r\n{"create_request":{}}',
    "WebSocket": b"GET /v3/watch HTTP/1.1\r\nHost: a\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n",
}


class Turns(trio.abc.Instrument):
    """Counts task steps per event loop iteration."""

    def __init__(self) -> None:
        self.most = 0
        self._steps = 0

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        self._steps += 1

    def before_io_wait(self, timeout: float) -> None:
        self.most, self._steps = max(self.most, self._steps), 0


@asynccontextmanager
async def serving(member: FakeMember) -> AsyncIterator[tuple[ClientListener, Turns, tuple[str, int]]]:
    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
    listener = ClientListener(
        listeners=listeners,
        routes=build_routes(member=member, max_request_bytes=1000),
        grpc=GrpcServer(methods=build_methods(member=member, max_request_bytes=1000)),
        log=null_logger(),
    )
    address = listeners[0].socket.getsockname()
    async with trio.open_nursery() as nursery:
        await nursery.start(listener.run)
        turns = Turns()
        trio.lowlevel.add_instrument(turns)
        yield listener, turns, address
        trio.lowlevel.remove_instrument(turns)
        nursery.cancel_scope.cancel()


async def open_together(address: tuple[str, int], opening: bytes, count: int = CONNECTIONS) -> list[socket.socket]:
    """Connect all clients before any is served, then wait for each client's first response."""
    clients = [socket.create_connection(address) for _ in range(count)]
    for client in clients:
        client.sendall(opening)
    for client in clients:
        if opening:
            await trio.lowlevel.wait_readable(client)
    await wait_all_tasks_blocked()
    return clients


async def until_all_ended(listener: ClientListener) -> None:
    while listener.status().connections:
        await trio.lowlevel.checkpoint()


@pytest.mark.parametrize("kind", OPENINGS)
async def test_client_disconnects_are_processed_in_batches(member: FakeMember, kind: str) -> None:
    async with serving(member) as (listener, turns, address):
        clients = await open_together(address, OPENINGS[kind])
        assert listener.status().connections == CONNECTIONS
        turns.most = 0
        for client in clients:
            client.close()
        await until_all_ended(listener)
        assert turns.most <= STEPS_A_TURN_MAX


@pytest.mark.parametrize("kind", ["silent", "HTTP/1.1", "JSON watch", "WebSocket"])
async def test_shutdown_closes_client_connections_in_batches(member: FakeMember, kind: str) -> None:
    async with serving(member) as (listener, turns, address):
        clients = await open_together(address, OPENINGS[kind])
        turns.most = 0
        listener.stop(grace_seconds=5)
        await until_all_ended(listener)
        for client in clients:
            client.close()
        assert turns.most <= STEPS_A_TURN_MAX


async def test_the_listener_can_be_cancelled_while_streams_are_waiting_to_start(member: FakeMember) -> None:
    async with serving(member) as (_, _, address):
        client = socket.create_connection(address)
        client.sendall(watches(CONNECTIONS))
        while not member.services.watch.sessions:
            await trio.lowlevel.checkpoint()
        assert len(member.services.watch.sessions) < CONNECTIONS  # cancel the listener before all are served
    client.close()


async def test_streams_on_one_connection_are_started_and_stopped_in_batches(member: FakeMember) -> None:
    async with serving(member) as (listener, turns, address):
        (client,) = await open_together(address, watches(CONNECTIONS), 1)
        assert len(member.services.watch.sessions) == CONNECTIONS
        client.close()
        await until_all_ended(listener)
        assert turns.most <= STEPS_A_TURN_MAX
