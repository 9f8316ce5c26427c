"""Requests that were postponed behind unread responses keep their place, and the frames that wait for a turn."""

from contextlib import asynccontextmanager

import h2.settings
import pytest
import trio

from tests.frontend.grpc.rig import GrpcClient, serving
from trioetcd.api import messages as m
from trioetcd.testing.cluster import MemoryCluster

PUT, RANGE = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range"


async def test_a_write_does_not_pass_those_that_wait_behind_large_responses(autojump_clock):
    async with MemoryCluster(1) as cluster, serving(cluster.members[0].view) as server:
        client = await server.client()
        client.h2.update_settings({h2.settings.SettingCodes.INITIAL_WINDOW_SIZE: 1 << 30})
        client.h2.increment_flow_control_window(1 << 30)
        await cluster.client.put("large", bytes(60_000))
        for _ in range(20):
            client.prepare(RANGE, m.RangeRequest(key=b"large", serializable=True), end=True)
        puts = []
        for _ in range(20):
            puts += [client.prepare(PUT, m.PutRequest(key=b"k"), end=True) for _ in range(20)]
            await client.flush()
            await trio.lowlevel.checkpoint()
        await client.until(lambda: all(client.answers[one].has_ended for one in puts))
        revisions = [client.answers[one].messages(m.PutResponse)[0].header.revision for one in puts]
        assert revisions == sorted(revisions)


@pytest.fixture
def little_memory(monkeypatch):
    monkeypatch.setattr("trioetcd.frontend.grpc.backpressure.UNREAD_BYTES_MAX", 50_000)


@asynccontextmanager
async def client_with_unread_responses():
    async with MemoryCluster(1, enable_v2=True) as cluster, trio.open_nursery() as nursery:
        client = GrpcClient(await cluster.network.host("client").dial(cluster.members[0].client_url), takes_data=False)
        nursery.start_soon(client.run)
        await cluster.client.put("large", bytes(60_000))
        for _ in range(2):
            await client.start(RANGE, m.RangeRequest(key=b"large"), end=True)
            await trio.sleep(0.01)
        yield client
        nursery.cancel_scope.cancel()


async def prepare_burst(client):
    """Postpone the requests so far. Then prepare to read the responses, and to start calls for several turns."""
    await client.flush()
    await trio.sleep(0.01)
    client.h2.update_settings({h2.settings.SettingCodes.INITIAL_WINDOW_SIZE: 1 << 30})
    client.h2.increment_flow_control_window(1 << 30)
    for _ in range(500):
        client.prepare(RANGE, m.RangeRequest(key=b"k"), end=True)


async def test_a_postponed_call_waits_for_a_message_that_waits_for_its_turn(autojump_clock, little_memory):
    async with client_with_unread_responses() as client:
        put = client.prepare(PUT)
        await prepare_burst(client)
        await client.send(put, m.PutRequest(key=b"k"), end=True)
        await client.until(lambda: client.answers[put].has_ended)
        assert client.answers[put].status == (0, "")


async def test_a_postponed_http_request_is_not_cut_short(autojump_clock, little_memory):
    async with client_with_unread_responses() as client:
        put = client.request("PUT", "/v2/keys/k", end=False, content_type="application/x-www-form-urlencoded")
        client.h2.send_data(put, b"value=12")
        await prepare_burst(client)
        client.h2.send_data(put, b"34", end_stream=True)
        await client.flush()
        await client.until(lambda: client.answers[put].has_ended)
        assert b'"value":"1234"' in (await client.exchange("GET", "/v2/keys/k")).data


async def test_a_postponed_call_whose_reset_waits_for_its_turn_holds_no_memory(
    autojump_clock, little_memory, monkeypatch
):
    async with client_with_unread_responses() as client:
        put = client.prepare(PUT)
        await prepare_burst(client)
        client.h2.reset_stream(put)
        await client.flush()
        await trio.sleep(1)
        monkeypatch.setattr("trioetcd.frontend.grpc.backpressure._POSTPONED_BYTES_MAX", 0)
        assert (await client.call(PUT, m.PutRequest(key=b"k"))).status == (0, "")
