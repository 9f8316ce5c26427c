"""Requests that wait for their turn keep their order, and are dropped if their client gives up."""

import json
from base64 import b64encode
from random import Random

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from tests.frontend.grpc.rig import framed
from tests.scheduling.fairness.real_time import member_and_server
from trioetcd.api import messages as m
from trioetcd.scheduling.fairness import flows
from trioetcd.scheduling.hangups import HELD_SECONDS

PUT, RANGE = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range"


@pytest.mark.parametrize("tcp", [False, True])
@pytest.mark.parametrize("budget", [1, 50, flows.BUDGET])
async def test_each_connections_writes_are_applied_in_order_however_its_input_is_split(
    autojump_clock, monkeypatch, tcp, budget
):
    monkeypatch.setattr(flows, "BUDGET", budget)
    monkeypatch.setattr("trioetcd.node.consensus.waiting_writes.WINDOW_COST", budget)

    async def flood(server, seed):
        random, client, puts, gets = Random(seed), await server.client(), [], []
        for _ in range(150):
            if random.random() < 0.3:
                gets.append(client.prepare(RANGE, m.RangeRequest(key=b"k"), end=True))
            puts.append(client.prepare(PUT))
            client.h2.send_data(puts[-1], framed(m.PutRequest(key=b"k", value=b"v")), end_stream=True)
            if random.random() < 0.1:
                client.h2.reset_stream(puts.pop())
        data = client.h2.data_to_send()
        async with client._sending:
            while data:
                size = random.choice([7, 100, 5000])
                await client.stream.send_all(data[:size])
                data = data[size:]
        await client.until(lambda: all(client.answers[one].has_ended for one in puts + gets))
        assert {client.answers[one].status for one in puts + gets} == {(0, "")}
        revisions = [client.answers[one].messages(m.PutResponse)[0].header.revision for one in puts]
        assert revisions == sorted(set(revisions))

    async with member_and_server(autojump_clock, tcp=tcp) as (_, server), trio.open_nursery() as nursery:
        for seed in range(3):
            nursery.start_soon(flood, server, seed)


@pytest.mark.parametrize("protocol", ["grpc", "json"])
@pytest.mark.parametrize("hangs_up", [False, True])
async def test_a_write_that_waited_for_its_turn_is_dropped_if_its_client_has_hung_up(
    autojump_clock, monkeypatch, protocol, hangs_up
):
    def json_put(key):
        body = json.dumps({"key": b64encode(key).decode()}).encode()
        return b"POST /v3/kv/put HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body)

    async with member_and_server(autojump_clock, tcp=True) as (member, server):
        other = await server.client()
        if protocol == "grpc":
            client = await server.client()
            stream = client.stream
            await client.call(PUT, m.PutRequest(key=b"first"))
            client.prepare(PUT, m.PutRequest(key=b"held"), end=True)
            request = client.h2.data_to_send()
        else:
            stream, request = await server.dial(), json_put(b"held")
            await stream.send_all(json_put(b"first"))
            assert b" 200 " in await stream.receive_some()
        with monkeypatch.context() as patch:
            patch.setattr(flows, "BUDGET", 0)
            await stream.send_all(request)
            if hangs_up:
                await stream.send_eof()
            for _ in range(2):  # the first wait may be over before the member has noticed the request
                await trio.sleep(2 * HELD_SECONDS)
        await wait_all_tasks_blocked()
        await other.call(PUT, m.PutRequest(key=b"last"))
        await stream.aclose()
        assert member.parts.machine.store.range(m.RangeRequest(key=b"held")).count == (not hangs_up)
