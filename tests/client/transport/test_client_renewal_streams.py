"""A renewal uses a bidirectional gRPC stream, which it half-closes after the response."""

import pytest
import trio

from tests.client import fake_cluster
from tests.client.fake_cluster import cluster_of
from trioetcd import client as etcd
from trioetcd.api import messages as m
from trioetcd.api.errors import Code

RENEWED = m.LeaseKeepAliveResponse(ID=1, TTL=60)


@pytest.fixture(autouse=True)
def grpc(monkeypatch):
    monkeypatch.setattr(fake_cluster, "TRANSPORT", "grpc")


async def test_the_stream_is_half_closed_after_the_response_and_not_reset(autojump_clock):
    calls = []

    async def handle(call):
        await trio.sleep(1)
        calls.append((call, call.half_closed.is_set()))
        await call.tell(RENEWED)
        await call.half_closed.wait()
        await trio.sleep(1)
        await call.end()

    async with cluster_of(handle) as (client, _):
        assert await client.lease_keep_alive(1) == RENEWED
        assert trio.current_time() == 1, "the call does not wait for the status"
        await trio.sleep(60)
        ((call, was_half_closed_early),) = calls
        assert not was_half_closed_early
        assert call.half_closed.is_set()
        assert not call.departed.is_set()
        assert b"grpc-metadata-hasleader" not in call.headers


async def test_a_stream_that_the_server_leaves_open_is_reset_later(autojump_clock):
    calls = []

    async def handle(call):
        calls.append(call)
        await call.tell(RENEWED)

    async with cluster_of(handle) as (client, cluster):
        with trio.fail_after(11):
            assert await client.lease_keep_alive(1) == RENEWED
            await calls[0].departed.wait()
        await client.lease_keep_alive(1)
        assert cluster.dials == ["one"]


async def test_a_cancelled_renewal_resets_its_stream(autojump_clock):
    calls = []

    async def handle(call):
        calls.append(call)

    async with cluster_of(handle) as (client, _):
        with trio.move_on_after(1):
            await client.lease_keep_alive(1)
        with trio.fail_after(1):
            await calls[0].departed.wait()


async def test_a_stream_that_ends_without_a_response_is_an_error(autojump_clock):
    async def handle(call):
        await call.tell_pieces([])
        await call.end()

    async with cluster_of(handle, retry_seconds=0) as (client, _):
        with pytest.raises(etcd.EtcdError, match="neither a response nor an error") as raised:
            await client.lease_keep_alive(1)
    assert raised.value.code == Code.UNKNOWN
