"""gRPC-specific client behavior: multiplexing, flow control, refused streams and non-gRPC servers."""

from contextlib import AbstractAsyncContextManager
from functools import partial
from random import Random

import pytest
import trio
from trio.testing import MockClock

from tests.client import fake_cluster, fake_grpc
from tests.client.fake_cluster import cluster_of
from tests.client.fake_grpc import GrpcCall
from trioetcd import client as etcd
from trioetcd.api import messages as m
from trioetcd.api.errors import Code
from trioetcd.frontend.grpc.status import HEAD
from trioetcd.net.http2 import ErrorCode, ServerConnection, encode_block
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import open_client
from trioetcd.testing.virtual import VirtualEtcd


@pytest.fixture(autouse=True)
def grpc(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fake_cluster, "TRANSPORT", "grpc")


async def test_calls_share_a_connection_and_are_cancelled_independently(autojump_clock: MockClock) -> None:
    departed: list[bytes] = []

    async def handle(call: GrpcCall) -> None:
        put = await call.read(m.PutRequest)
        if put.key == b"slow":
            await call.wait_disconnect()
            departed.append(put.key)
        else:
            await trio.sleep(5 - int(put.value))  # respond in reverse order
            await call.answer(m.PutResponse(header=m.ResponseHeader(revision=int(put.value))))

    async def put(client: etcd.Client, number: int) -> None:
        header = (await client.put("k", str(number))).header
        assert header is not None
        answered.append(header.revision)

    answered: list[int] = []
    async with cluster_of(handle) as (client, cluster):
        async with trio.open_nursery() as nursery:
            for number in range(5):
                nursery.start_soon(put, client, number)
            with trio.move_on_after(1) as scope:
                await client.put("slow")
            assert scope.cancelled_caught
        assert answered == [4, 3, 2, 1, 0]
        assert departed == [b"slow"]
        assert cluster.dials == ["one"]


async def test_a_refused_http2_stream_is_retried_on_another_member_even_for_a_write() -> None:
    members: list[str] = []

    async def handle(call: GrpcCall) -> None:
        members.append(call.member)
        if call.member == "one":
            await call.turn_away()
        else:
            await call.answer(m.PutResponse())

    async with cluster_of(handle) as (client, _):
        await client.put("k", "v")
    assert members == ["one", "two"]


async def test_an_unread_watch_is_suspended_without_losing_events_or_blocking_other_watches(
    autojump_clock: MockClock,
) -> None:
    values = [b"%d" % number * 30_000 for number in range(100, 200)]
    async with MemoryCluster(1) as cluster, grpc_client(cluster) as client:
        async with client.watch("k") as slow, client.watch("k") as quick, client.watch("other") as other:
            for value in values:
                await client.put("k", value)
                assert (await anext(quick)).value == value
            hub = cluster.members[0].parts.machine.watch_hub
            await trio.sleep(1)
            assert hub.status()[:2] == (1, 2), "the slow reader's watch must be canceled on the server"
            assert [(await anext(slow)).value for _ in values] == values
            await client.put("other", "1")
            assert (await anext(other)).value == b"1"
            assert hub.status()[:2] == (1, 3)
        await trio.sleep(1)
        assert hub.status()[:2] == (0, 0)


async def test_concurrent_watches_share_one_grpc_stream_and_are_canceled_independently(
    autojump_clock: MockClock,
) -> None:
    async with MemoryCluster(1) as cluster, grpc_client(cluster) as client, client.watch("all") as first:

        async def follow(number: int) -> None:
            async with client.watch(f"k{number}") as watch:
                if number % 3 == 0:
                    return
                if number % 3 == 1:
                    with trio.move_on_after(number / 10):
                        await anext(watch)
                    return
                await client.put(f"k{number}", str(number))
                assert (await anext(watch)).value == b"%d" % number

        async def give_up(number: int) -> None:
            with trio.move_on_after(0.001 * number):
                async with client.watch(f"g{number}"):
                    await trio.sleep_forever()

        async with trio.open_nursery() as nursery:
            for number in range(60):
                nursery.start_soon(follow, number)
                nursery.start_soon(give_up, number)
        await client.put("all", "1")
        assert (await anext(first)).value == b"1"
        await trio.sleep(1)
        assert cluster.members[0].parts.machine.watch_hub.status()[:2] == (1, 1)


async def test_the_client_fails_over_when_a_server_stops_responding_during_a_call(autojump_clock: MockClock) -> None:
    async def handle(call: GrpcCall) -> None:
        if call.member == "one":
            call._server.is_mute = True
            await trio.sleep_forever()
        await call.answer(m.RangeResponse(count=7))

    async with cluster_of(handle) as (client, cluster):
        assert (await client.get("k")).count == 7
        assert 5 < trio.current_time() <= 15
        assert cluster.dials == ["one", "two"]


async def test_the_client_fails_over_when_a_new_connection_gets_no_response(autojump_clock: MockClock) -> None:
    async def handle(call: GrpcCall) -> None:
        await call.answer(m.RangeResponse(count=7))

    async with cluster_of(handle, dial_seconds=0.5) as (client, cluster):
        cluster.silent.add("one")
        assert (await client.get("k")).count == 7
        assert (await client.get("k")).count == 7
        assert trio.current_time() == pytest.approx(0.5)
        assert cluster.dials == ["one", "two"]
        assert cluster.closed == 1


async def test_a_call_queued_by_the_http2_stream_limit_starts_when_active_calls_are_cancelled(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(fake_grpc, "ServerConnection", partial(ServerConnection, streams_max=4))

    async def handle(call: GrpcCall) -> None:
        if (await call.read(m.RangeRequest)).key == b"slow":
            await trio.sleep_forever()
        await call.answer(m.RangeResponse())

    async def get(client: etcd.Client, key: str, seconds: float) -> None:
        with trio.move_on_after(seconds):
            await client.get(key)
            answered.append(trio.current_time())

    answered: list[float] = []
    async with cluster_of(handle) as (client, _), trio.open_nursery() as nursery:
        for _ in range(4):
            nursery.start_soon(get, client, "slow", 1)
        await trio.sleep(0.5)
        nursery.start_soon(get, client, "slow", 0.5)  # times out just as a stream becomes available
        for _ in range(9):
            nursery.start_soon(get, client, "quick", 30)
    assert answered == pytest.approx([1] * 9)


async def test_the_client_fails_over_when_max_concurrent_streams_is_zero(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    limits = [0, 1]
    monkeypatch.setattr(
        fake_grpc, "ServerConnection", lambda **options: ServerConnection(streams_max=limits.pop(0), **options)
    )

    async def handle(call: GrpcCall) -> None:
        await call.answer(m.PutResponse())

    async with cluster_of(handle) as (client, cluster):
        with trio.fail_after(5):
            await client.put("k", "v")
        assert cluster.dials == ["one", "two"]


@pytest.mark.parametrize("code", [ErrorCode.INTERNAL_ERROR, ErrorCode.REFUSED_STREAM])
async def test_an_http2_stream_reset_does_not_cause_a_reconnect(code: ErrorCode) -> None:
    async def handle(call: GrpcCall) -> None:
        call._server.http.reset(call._stream, code)
        await call._server.flush()

    async with cluster_of(handle, retry_seconds=0) as (client, cluster):
        for _ in range(5):
            with pytest.raises(etcd.Unavailable, match="no endpoint could serve the request"):
                await client.get("k")
        assert cluster.dials == ["one", "two", "three"]


async def test_the_client_falls_back_to_json_when_the_server_does_not_serve_grpc(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(fake_cluster, "TRANSPORT", "json")

    async def handle(call: fake_cluster.Call) -> None:
        await call.answer(m.PutResponse())

    async with cluster_of(handle, transport="auto") as (client, cluster):
        for _ in range(3):
            await client.put("k", "v")
        assert cluster.dials == ["one", "one"]
    async with cluster_of(handle, transport="grpc") as (client, _):
        with pytest.raises(etcd.Unavailable, match="http://one:2379: cannot connect: the server does not serve gRPC"):
            await client.put("k", "v")


async def test_an_http_error_status_from_a_proxy_maps_to_a_client_exception() -> None:
    async def handle(call: GrpcCall) -> None:
        await call.respond(int(status), b"sorry")

    async with cluster_of(handle, retry_seconds=0) as (client, _):
        for status, error in (("403", etcd.PermissionDenied), ("502", etcd.Unavailable), ("404", etcd.Unavailable)):
            with pytest.raises(error, match=f"HTTP {status} where gRPC was expected"):
                await client.put("k", "v")


@pytest.mark.parametrize(
    ("status", "code"), [(b"0", Code.UNKNOWN), (b"14", Code.UNAVAILABLE), (b"9" * 5000, Code.UNKNOWN)]
)
async def test_a_call_that_ends_without_a_response_message_raises_an_error(status: bytes, code: Code) -> None:
    async def handle(call: GrpcCall) -> None:
        call._server.http.start(call._stream, HEAD)
        call._server.http.end(call._stream, encode_block([(b"grpc-status", status)]))
        await call._server.flush()

    async with cluster_of(handle, retry_seconds=0) as (client, _):
        with pytest.raises(etcd.EtcdError, match="the server sent neither a response nor an error message") as refusal:
            await client.put("k", "v")
    assert refusal.value.code is code


def grpc_client(cluster: MemoryCluster) -> AbstractAsyncContextManager[etcd.Client]:
    return open_client(cluster.network, [cluster.members[0].client_url], Random(1), transport="grpc")


async def test_messages_larger_than_the_flow_control_window_are_delivered(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1, max_request_bytes=4_000_000) as cluster, grpc_client(cluster) as client:
        value = bytes(range(256)) * 5_000
        async with trio.open_nursery() as nursery:
            for number in range(4):
                nursery.start_soon(client.put, f"k{number}", value)
        found = await client.get("k", prefix=True)
        assert [pair.value for pair in found.kvs] == [value] * 4
        with pytest.raises(etcd.RequestTooLarge):
            await client.put("k", value * 4)


@pytest.mark.parametrize("size", [200_000, 1_000_000])
async def test_a_large_write_succeeds_on_a_slow_link(autojump_clock: MockClock, size: int) -> None:
    async with VirtualEtcd(1).running() as cluster, cluster.connect() as client:
        cluster.cluster.network.limit_bandwidth("client", "m0", 8_000)
        await client.put("k", bytes(size))
        assert trio.current_time() > size / 8_000
        await cluster.pause(0)
        with trio.fail_after(15), pytest.raises(etcd.Unavailable, match="did not respond for 10 s"):
            await client.put("k", "small")


async def test_a_large_write_to_a_frozen_member_still_fails(autojump_clock: MockClock) -> None:
    async with VirtualEtcd(1).running() as cluster, cluster.connect() as client:
        await client.get("k")
        await cluster.pause(0)
        with trio.fail_after(81), pytest.raises(etcd.Unavailable, match="did not respond for 75 s"):
            await client.put("k", bytes(1_000_000))


async def test_an_oversized_watch_request_does_not_end_other_watches(autojump_clock: MockClock) -> None:
    async with (
        MemoryCluster(1, max_request_bytes=1000) as cluster,
        open_client(cluster.network, [cluster.members[0].client_url], Random(1), transport="grpc") as client,
        client.watch("a") as watch,
    ):
        with pytest.raises(etcd.RequestTooLarge):
            async with client.watch(bytes(600_000)):
                pass
        await client.put("a", "1")
        assert (await anext(watch)).value == b"1"
