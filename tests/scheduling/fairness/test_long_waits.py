"""Requests are served as usual after a long wait for their turn, and still one turn at a time."""

import json
import select
import socket
from contextlib import closing
from unittest.mock import patch

import pytest
import trio
from trio_websocket import wrap_client_stream

from tests.frontend.grpc.rig import GrpcClient
from tests.node.limits.limited import CREATE, limited
from tests.scheduling.fairness.real_time import member_and_server
from trioetcd.api import json_codec
from trioetcd.api import messages as m
from trioetcd.api.errors import Code
from trioetcd.frontend.http.routes import Routes
from trioetcd.net.http11 import Limits
from trioetcd.net.sockets import EpollReader, LeanSocketStream
from trioetcd.scheduling.fairness import flows
from trioetcd.scheduling.fairness.clients import Clients
from trioetcd.scheduling.fairness.flows import Flow
from trioetcd.scheduling.fairness.turns import Turns


async def wait_without_turns(clock, seconds):
    """The clock does not jump by itself while a step is deferred, because `Turns.run` never blocks."""
    with patch.object(flows, "BUDGET", 0):
        for _ in range(int(seconds * 10)):
            for _ in range(20):
                await trio.lowlevel.checkpoint()
            clock.jump(0.1)


async def test_a_websocket_whose_handshake_waited_stays_open(autojump_clock, monkeypatch):
    def find(routes, request, find=Routes.find):
        server.nursery.start_soon(wait_without_turns, autojump_clock, 1)
        flows.current_flow.get().charge(16 * flows.BUDGET)  # the request has been read, but its handler must wait
        return find(routes, request)

    monkeypatch.setattr(Routes, "find", find)
    async with (
        member_and_server(autojump_clock, tcp=True) as (_, server),  # only a real socket refuses a second reader
        await server.dial() as stream,
    ):
        websocket = await wrap_client_stream(server.nursery, stream, "localhost", "/v3/watch")
        await websocket.send_message(json_codec.encode(CREATE))
        assert json.loads(await websocket.get_message())["result"]["created"]


@pytest.mark.parametrize("first", ["a request", "an idle period", "the gRPC preface"])
async def test_a_connection_does_not_time_out_while_it_waits_for_its_turn(autojump_clock, monkeypatch, first):
    def open_flow(clients, host, open_flow=Clients.open_flow):
        opened.append(open_flow(clients, host))
        return opened[-1]

    async def until_waiting():
        while not opened or opened[0].waiting_since is None:
            await trio.lowlevel.checkpoint()

    async def read_response():
        assert (await stream.receive_some()).startswith(b"HTTP/1.1 200")

    opened, request = [], b"GET /version HTTP/1.1\r\nHost: a\r\n\r\n"
    monkeypatch.setattr(Clients, "open_flow", open_flow)
    async with member_and_server(autojump_clock, tcp=True) as (_, server), await server.dial() as stream:
        client = GrpcClient(stream)
        if first == "an idle period":
            await stream.send_all(request)
            await read_response()
            await trio.sleep(0.6)
            autojump_clock.jump(Limits().idle_seconds - 5)
        with patch.object(flows, "BUDGET", 0):
            await (client.flush() if first == "the gRPC preface" else stream.send_all(request))
            await until_waiting()
            await wait_without_turns(autojump_clock, 15)
        if first == "the gRPC preface":
            server.nursery.start_soon(client.run)
            call = await client.start("/etcdserverpb.KV/Range", m.RangeRequest(key=b"k", serializable=True), end=True)
            await client.until(lambda: client.answers[call].has_ended)
            assert client.answers[call].status[0] == Code.OK
        else:
            await read_response()


async def test_a_call_that_waited_after_it_was_parsed_keeps_its_deadline(autojump_clock, tmp_path):
    async with limited(tmp_path, size=3) as world:
        client = GrpcClient(await world.dial("10.0.0.1"))
        world.nursery.start_soon(client.run)
        await trio.sleep(1)
        for other in world.cluster.others(world.member):
            await other.stop()
        for _ in range(500):
            client.prepare("/etcdserverpb.KV/Range", m.RangeRequest(key=b"k", serializable=True), end=True)
        put = client.prepare("/etcdserverpb.KV/Put", m.PutRequest(key=b"k"), end=True, grpc_timeout="1S")
        await client.flush()
        while not world.client("10.0.0.1").calls:
            await trio.lowlevel.checkpoint()
        await wait_without_turns(autojump_clock, 1)
        await client.until(lambda: client.answers[put].has_ended)
        assert client.answers[put].status[0] == Code.DEADLINE_EXCEEDED


@pytest.mark.skipif(not hasattr(select, "epoll"), reason="requires epoll")
async def test_sockets_that_waited_are_not_all_read_in_one_iteration(nursery):
    class Receiver:
        def data_received(self, _):
            flow.charge(flows.BUDGET)
            reads[-1] += 1
            return True

    async def receive():
        flows.current_flow.set(Flow(flow.client, turns))
        near, far = socket.socketpair()
        near.setblocking(False)
        with far, closing(LeanSocketStream(near, reader=reader)) as stream:
            far.send(b"requests")
            reader.mark_readable(stream.fileno())  # as after a read that filled its buffer
            await stream.receive_inline(Receiver())

    turns, reads = Turns(), [0]
    flow = Flow(flows.Client("heavy"), turns)
    await nursery.start(turns.run)
    flow.charge(8 * flows.BUDGET)
    with closing(EpollReader()) as reader:
        async with trio.open_nursery() as connections:
            for _ in range(20):
                connections.start_soon(receive)
            while sum(reads) < 20:
                reads.append(0)
                await trio.lowlevel.checkpoint()
    assert max(reads) <= 2  # this task may run before one iteration's read, and after the next one's
