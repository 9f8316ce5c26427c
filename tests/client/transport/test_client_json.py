"""Client behavior specific to JSON over HTTP/1.1: one call per connection at a time, and line-delimited streams."""

import pytest
import trio
from trio.testing import lockstep_stream_pair

from tests.client.fake_cluster import Call, FakeCluster, Handler, cluster_of
from tests.client.watch_responses import batch, created, event, revisions_of
from trioetcd import client as etcd
from trioetcd.api import json_codec
from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.api.json_codec import encode_stream_error
from trioetcd.testing.virtual import VirtualEtcd


async def test_a_non_etcd_http_response_raises_protocol_error() -> None:
    async def handle(call: Call) -> None:
        await call.respond(404, b"Not Found\n")  # a proxy's response, not etcd's

    async with cluster_of(handle) as (client, _):
        with pytest.raises(etcd.ProtocolError, match="HTTP 404 with b'Not Found"):
            await client.get("k")


async def test_a_cancelled_call_closes_its_connection(autojump_clock: trio.testing.MockClock) -> None:
    async def handle(call: Call) -> None:
        await call.read(m.PutRequest)
        if len(cluster.dials) == 1:
            await trio.sleep(5)
        await call.answer(m.PutResponse())

    async with cluster_of(handle) as (client, cluster):
        with pytest.raises(trio.TooSlowError), trio.fail_after(1):
            await client.put("k", "v")
        await client.at("http://one:2379").put("k", "v")
        assert cluster.dials == ["one", "one"]


async def test_a_server_that_accepts_connections_but_never_responds_is_skipped(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async def handle(call: Call) -> None:
        await call.answer(m.PutResponse())

    async with cluster_of(handle, dial_seconds=0.5) as (client, cluster):
        cluster.silent.add("one")
        await client.put("k", "v")
        assert trio.current_time() == pytest.approx(0.5)
        assert cluster.dials == ["one", "two"]


async def test_the_client_abandons_an_unresponsive_server_but_waits_for_a_slow_server(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async def handle(call: Call) -> None:
        if call.member == "one":
            await trio.sleep(60 if cluster.silent else 20)
        await call.answer(m.PutResponse())

    async with cluster_of(handle) as (client, cluster):
        await client.put("k", "v")
        assert trio.current_time() >= 20
        cluster.silent.add("one")
        with trio.fail_after(15), pytest.raises(etcd.Unavailable, match="may or may not have taken effect"):
            await client.put("k", "v")
        with trio.fail_after(3):  # the member is skipped until it responds again
            await client.put("k", "v")


@pytest.mark.parametrize("transfer", ["write", "read", "event"])
async def test_a_large_transfer_succeeds_on_a_slow_link(autojump_clock: trio.testing.MockClock, transfer: str) -> None:
    value = bytes(1_000_000)
    async with VirtualEtcd(1).running() as cluster, cluster.connect(transport="json", retry_seconds=0) as client:
        revision = (await client.put("k", b"" if transfer == "write" else value)).header.revision
        cluster.cluster.network.limit_bandwidth("client", "m0", 16_000)  # it queues 64 KiB, which takes 4 s
        with trio.fail_after(90):
            if transfer == "write":
                await client.put("k", value)
            elif transfer == "read":
                assert (await client.call(m.RangeRequest(key=b"k"))).kvs[0].value == value
            else:
                async with client.watch("k", start_revision=revision) as watch:
                    assert (await anext(watch)).value == value
        await client.get("other")  # the watch has closed its connection
        await cluster.pause(0)
        with trio.fail_after(15), pytest.raises(etcd.Unavailable, match="does not respond"):
            await client.put("k", "small")


async def test_a_large_write_to_a_frozen_member_still_fails(autojump_clock: trio.testing.MockClock) -> None:
    async with VirtualEtcd(1).running() as cluster, cluster.connect(transport="json") as client:
        await client.get("k")
        await cluster.pause(0)
        with trio.fail_after(81), pytest.raises(etcd.Unavailable, match="does not respond"):
            await client.put("k", bytes(1_000_000))


def passing_probes(handle: Handler) -> Handler:
    async def serve(call: Call) -> None:
        await (call.answer(m.MemberListResponse()) if call.path == "/v3/cluster/member/list" else handle(call))

    return serve


async def test_a_watch_fails_over_from_an_unresponsive_server(autojump_clock: trio.testing.MockClock) -> None:
    @passing_probes
    async def handle(call: Call) -> None:
        await call.begin()
        await call.tell(created(2))
        await call.tell(batch(2 if call.member == "one" else 3))
        await trio.sleep_forever()

    async with cluster_of(handle) as (client, cluster), client.watch("k", start_revision=2) as watch:
        assert await revisions_of(watch, 1) == [2]
        with trio.move_on_after(60) as scope:
            await anext(watch)
        assert scope.cancelled_caught
        cluster.silent.add("one")
        with trio.fail_after(15):
            assert await revisions_of(watch, 1) == [3]


async def test_a_connection_that_has_been_idle_for_over_a_minute_is_not_reused(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async def handle(call: Call) -> None:
        await call.answer(m.PutResponse())

    async with cluster_of(handle) as (client, cluster):
        await client.put("k", "v")
        await trio.sleep(61)
        await client.put("k", "v")
        assert cluster.dials == ["one", "one"]


async def test_calls_wait_for_a_free_connection_when_the_connection_limit_is_reached() -> None:
    busy = most = 0

    async def handle(call: Call) -> None:
        nonlocal busy, most
        busy += 1
        most = max(most, busy)
        await trio.testing.wait_all_tasks_blocked()
        busy -= 1
        await call.answer(m.PutResponse())

    async with cluster_of(handle, connections_max=3) as (client, cluster):
        async with trio.open_nursery() as nursery:
            for _ in range(10):
                nursery.start_soon(client.put, "k", "v")
        assert most == len(cluster.dials) == 3


def sockets() -> tuple[trio.abc.Stream, trio.abc.Stream]:
    ours, theirs = trio.socket.socketpair()
    return trio.SocketStream(ours), trio.SocketStream(theirs)


async def answer_once(call: Call) -> None:
    """Respond once, then close the connection without sending `Connection: close`."""
    await call.answer(m.PutResponse())
    await call.hang_up()


async def test_a_pooled_connection_that_the_server_closed_is_not_reused() -> None:
    async with cluster_of(answer_once) as (client, cluster):
        cluster.make_streams = sockets
        for _ in range(3):
            await client.put("k", "v")
            await trio.testing.wait_all_tasks_blocked()
        assert cluster.dials == ["one"] * 3


async def test_a_read_on_a_broken_pooled_connection_is_retried_on_the_same_member() -> None:
    async with cluster_of(answer_once) as (client, cluster):  # these streams cannot be polled for EOF
        cluster.down.update({"two", "three"})
        for _ in range(3):
            await client.call(m.RangeRequest(key=b"k"))
            await trio.testing.wait_all_tasks_blocked()
        with pytest.raises(etcd.Unavailable, match="may or may not have taken effect"):
            await client.put("k", "v")
        assert cluster.dials == ["one"] * 3


async def test_watch_responses_split_across_chunks_are_reassembled() -> None:
    async def handle(call: Call) -> None:
        await call.begin()
        lines = [created(1), batch(2), batch(3)]
        data = b"".join(json_codec.encode_stream_result(json_codec.encode(line)) for line in lines)
        for start in range(0, len(data), 7):
            await call.send(data[start : start + 7])
        await trio.sleep_forever()

    async with cluster_of(handle) as (client, _), client.watch("k") as watch:
        assert await revisions_of(watch, 2) == [2, 3]


async def test_cancelling_a_watch_read_loses_no_event_and_keeps_the_connection(
    autojump_clock: trio.testing.MockClock,
) -> None:
    @passing_probes
    async def handle(call: Call) -> None:
        watches.append(await call.begin())
        await call.tell(created(1))
        line = json_codec.encode_stream_result(json_codec.encode(batch(2, 3)))
        for start in range(0, len(line), 10):
            await trio.sleep(1)
            await call.send(line[start : start + 10])
        await trio.sleep_forever()

    watches: list[m.WatchCreateRequest] = []
    async with cluster_of(handle) as (client, _), client.watch("k") as watch:
        seen: list[m.Event] = []
        while not seen:
            with trio.move_on_after(0.7):
                seen.append(await watch.__anext__())
        assert seen == [event(2)]
        assert await watch.__anext__() == event(3)
    assert len(watches) == 1


async def test_a_slow_reader_applies_backpressure() -> None:
    told = 0

    async def handle(call: Call) -> None:
        nonlocal told
        await call.begin()
        await call.tell(created(1))
        for told in range(2, 100):
            await call.tell(batch(told))
        await trio.sleep_forever()

    async with cluster_of(handle) as (client, cluster):
        cluster.make_streams = lockstep_stream_pair
        async with client.watch("k") as watch:
            await trio.testing.wait_all_tasks_blocked()
            assert told == 2, "the client must not read watch responses before the application requests them"
            assert await revisions_of(watch, 98) == list(range(2, 100))


async def test_an_exception_inside_a_watch_context_propagates_and_closes_the_connection() -> None:
    async def handle(call: Call) -> None:
        await call.begin()
        await call.tell(created(1))
        await call.wait_disconnect()

    async def run(cluster: FakeCluster, client: etcd.Client) -> None:
        with pytest.raises(KeyError):
            async with client.watch("k"):
                raise KeyError
        await trio.testing.wait_all_tasks_blocked()
        assert cluster.closed == 1

    async with cluster_of(handle) as (client, cluster):
        await run(cluster, client)


async def test_an_invalid_watch_response_raises_protocol_error() -> None:
    async def handle(call: Call) -> None:
        await call.begin()
        await call.tell(created(1))
        await call.send(b"<html>\n")
        await trio.sleep_forever()

    async with cluster_of(handle) as (client, _), client.watch("k") as watch:
        with pytest.raises(
            etcd.ProtocolError, match="not a WatchResponse: invalid JSON at byte 0: expected a value, got '<'"
        ):
            await watch.__anext__()


@pytest.mark.parametrize("retry_seconds", [0, 30])
async def test_closing_the_client_fails_an_in_flight_call_with_an_unavailable_error(
    autojump_clock, retry_seconds
) -> None:
    ours, theirs = trio.testing.memory_stream_pair()

    async def open_stream(_: object) -> trio.abc.Stream:
        return ours

    async def call(client: etcd.Client) -> None:
        with pytest.raises(etcd.Unavailable, match="closed"):
            await client.get("k")

    endpoints = ["http://one:1", "http://two:1"]
    async with trio.open_nursery() as nursery:
        async with etcd.connect(
            endpoints, open_stream=open_stream, transport="json", retry_seconds=retry_seconds
        ) as client:
            nursery.start_soon(call, client)
            await theirs.receive_some()
        await theirs.aclose()
    with pytest.raises(RuntimeError, match="closed"):
        await client.get("k")


async def test_stream_errors_in_the_format_of_etcd_3_6_keep_their_codes(autojump_clock: trio.testing.MockClock) -> None:
    async def handle(call: Call) -> None:
        if call.path != "/v3/watch":
            await call.respond(403, b'{"error":{"code":7,"message":"etcdserver: permission denied"}}\n')
            return
        await call.begin()
        await call.tell(created(1))
        if call.member == "one":
            await call.send(b'{"error":{"code":14,"message":"error reading from server: EOF"}}\n')
        else:
            await call.tell(batch(2))
        await call.end()

    async with cluster_of(handle) as (client, _), client.watch("k") as watch:
        assert await revisions_of(watch, 1) == [2]
        with pytest.raises(etcd.PermissionDenied):
            await client.lease_keep_alive(1)


async def test_the_error_that_ends_a_stream_needs_no_newline(autojump_clock: trio.testing.MockClock) -> None:
    """A truncated one is only a broken connection, so the watch resumes."""
    error = encode_stream_error(ApiError.of(ErrorKind.PERMISSION_DENIED))
    endings = [error[:-1], error]

    async def handle(call: Call) -> None:
        await call.begin()
        await call.tell(created(1))
        await call.send(endings.pop(0) if endings else b"")
        await call.end()

    async with cluster_of(handle) as (client, _), client.watch("k") as watch:
        with trio.fail_after(60), pytest.raises(etcd.PermissionDenied):
            await revisions_of(watch, 1)
    assert endings == []
