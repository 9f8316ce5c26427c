"""Streaming gRPC calls: watches and their backpressure, keep-alives, snapshots and health checks."""

import gzip
import weakref

import pytest
import trio

from tests.frontend.fakes import HEADER, FakeMember, put_event
from tests.frontend.grpc.rig import GrpcClient, framed, serving
from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, Code, ErrorKind
from trioetcd.frontend.grpc.framing import MessageReader
from trioetcd.frontend.grpc.health import CHECK, WATCH, HealthCheckRequest, HealthCheckResponse, ServingStatus
from trioetcd.frontend.grpc.status import trailers, trailers_only
from trioetcd.net.http2 import ErrorCode
from trioetcd.net.http2.connection import STREAM_WINDOW
from trioetcd.storage.mvcc.watch_delivery import WatchDelivery

PUT = "/etcdserverpb.KV/Put"
WATCHES = "/etcdserverpb.Watch/Watch"
KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"
SNAPSHOT = "/etcdserverpb.Maintenance/Snapshot"


def creation(key: bytes) -> m.WatchRequest:
    return m.WatchRequest(create_request=m.WatchCreateRequest(key=key))


async def test_a_watch_sends_events_until_the_client_resets_the_stream(tcp: bool) -> None:
    member = FakeMember()
    async with serving(member, tcp=tcp) as server:
        client = await server.client()
        stream_id = await client.start(WATCHES, creation(b"a"))
        answer = client.answers[stream_id]
        await client.until(lambda: answer.messages(m.WatchResponse))
        [session] = member.services.watch.sessions
        await client.send(stream_id, creation(b"b"))
        await client.until(lambda: len(answer.messages(m.WatchResponse)) == 2)
        session.tell(WatchDelivery(0, 3, events=(put_event(b"a", b"1"),)))
        await client.until(lambda: len(answer.messages(m.WatchResponse)) == 3)
        last = answer.messages(m.WatchResponse)[-1]
        assert isinstance(last, m.WatchResponse)
        assert last.header == HEADER
        assert [(event.kv.key, event.kv.value) for event in last.events if event.kv] == [(b"a", b"1")]
        client.h2.reset_stream(stream_id, 8)
        await client.flush()
        while not session.closed:
            await trio.lowlevel.checkpoint()


async def test_a_service_error_ends_a_watch_with_the_matching_grpc_status() -> None:
    member = FakeMember()
    async with serving(member) as server:
        client = await server.client()
        stream_id = await client.start(WATCHES, creation(b"a"))
        answer = client.answers[stream_id]
        await client.until(lambda: answer.data)
        member.services.watch.sessions[0].tell(ApiError.of(ErrorKind.NO_LEADER))
        await client.until(lambda: answer.has_ended)
        assert answer.status == (14, "etcdserver: no leader")
        assert "grpc-status" not in answer.headers
        member.services.watch.refusal = ApiError.of(ErrorKind.INVALID_AUTH_TOKEN)
        answer = client.answers[await client.start(WATCHES, creation(b"a"))]
        await client.until(lambda: answer.has_ended)
        assert answer.status == (16, "etcdserver: invalid auth token")
        assert not answer.trailers, (
            "a stream that fails before its first message must get a gRPC Trailers-Only response"
        )


async def test_flow_control_pauses_a_watcher_that_does_not_read(tcp: bool) -> None:
    member = FakeMember()
    async with serving(member, tcp=tcp) as server:
        client = await server.client(takes_data=False)
        answer = client.answers[await client.start(WATCHES, creation(b"a"))]
        await client.until(lambda: answer.data)
        [session] = member.services.watch.sessions
        for _ in range(100):
            session.tell(WatchDelivery(0, 3, events=(put_event(b"a", bytes(10_000)),)))
        await client.until(lambda: len(answer.data) == 65_535)
        for _ in range(20):
            await trio.lowlevel.checkpoint()
        assert len(session.deliveries) == 93, (
            "93 of 100 watch responses must stay queued once the flow-control window is full"
        )
        other = await client.start("/etcdserverpb.KV/Put", m.PutRequest(key=b"k"), end=True)
        client.h2.increment_flow_control_window(1_000_000)  # opens the connection's window, but not the watch's
        await client.flush()
        await client.until(lambda: client.answers[other].has_ended)
        assert len(answer.data) == 65_535


async def test_a_status_follows_only_a_complete_message(tcp: bool) -> None:
    member = FakeMember()
    async with serving(member, tcp=tcp) as server:
        client = await server.client(takes_data=False)
        watch = await client.start(WATCHES, creation(b"a"))
        answer = client.answers[watch]
        await client.until(lambda: answer.data)
        member.services.watch.sessions[0].tell(WatchDelivery(0, 3, events=(put_event(b"a", bytes(500_000)),)))
        await client.until(lambda: len(answer.data) == 65_535)
        server.listener.stop(grace_seconds=60)
        await client.until(lambda: client.goaways)
        while not member.services.watch.sessions[0].closed:
            await trio.lowlevel.checkpoint()
        for stream_id in (None, watch):
            client.h2.increment_flow_control_window(1 << 20, stream_id)
        await client.flush()
        await client.until(lambda: answer.has_ended)
        assert answer.messages(m.WatchResponse)[1].events[0].kv.value == bytes(500_000)
        assert answer.status == (14, "etcdserver: server stopped")


async def fill_window(client: GrpcClient, watch: int, data: bytes) -> int:
    """Send `data` repeatedly, until the server grants no more credit or resets the stream. Return the bytes sent."""
    sent = 0
    while client.answers[watch].reset is None and client.h2.local_flow_control_window(watch) >= len(data):
        assert sent < 1 << 20, "the server buffers requests without limit"
        client.h2.send_data(watch, data)
        sent += len(data)
        await client.flush()
        await client.call(CHECK, HealthCheckRequest())  # any credit arrives before the response
    return sent


async def start_unread_watch(member: FakeMember, client: GrpcClient) -> int:
    """Start a watch whose queue of responses is full, so that the server does not consume its requests."""
    watch = await client.start(WATCHES, creation(b"a"))
    await client.until(lambda: client.answers[watch].data)
    member.services.watch.sessions[-1].accepts_more = False
    await client.send(watch, creation(b"a"))
    return watch


@pytest.mark.parametrize(
    "data", [framed(creation(bytes(16_000))), b"\0" + b"\xff" * 16_000], ids=["requests", "an oversized request"]
)
async def test_streams_whose_requests_are_not_consumed_do_not_block_their_connection(tcp: bool, data: bytes) -> None:
    member = FakeMember()
    async with serving(member, tcp=tcp) as server:
        client = await server.client()
        for _ in range(6):
            watch = await start_unread_watch(member, client)
            assert STREAM_WINDOW - 2 * len(data) < await fill_window(client, watch, data) <= STREAM_WINDOW
        assert (await client.call(PUT, m.PutRequest(key=b"k", value=bytes(16_000)))).status == (0, "")


async def test_a_stream_is_reset_when_its_connection_holds_too_much_request_data(monkeypatch) -> None:
    monkeypatch.setattr("trioetcd.net.http2.connection.HELD_BYTES_MAX", STREAM_WINDOW * 5 // 2)
    member = FakeMember()
    async with serving(member) as server:
        client = await server.client()
        for _ in range(4):
            await fill_window(client, await start_unread_watch(member, client), framed(creation(bytes(16_000))))
        resets = [answer.reset for answer in client.answers.values() if not answer.has_ended]
        assert resets == [None, None, ErrorCode.ENHANCE_YOUR_CALM, ErrorCode.ENHANCE_YOUR_CALM]
        assert (await client.call(PUT, m.PutRequest(key=b"k"))).status == (0, "")


async def test_a_lease_keep_alive_stream_responds_to_every_request_and_ends_on_half_close() -> None:
    async with serving(FakeMember()) as server:
        client = await server.client()
        stream_id = await client.start(KEEP_ALIVE, m.LeaseKeepAliveRequest(ID=1), m.LeaseKeepAliveRequest(ID=2))
        answer = client.answers[stream_id]
        await client.send(stream_id, m.LeaseKeepAliveRequest(ID=3), end=True)
        await client.until(lambda: answer.has_ended)
        kept = answer.messages(m.LeaseKeepAliveResponse)
        assert [response.ID for response in kept if isinstance(response, m.LeaseKeepAliveResponse)] == [1, 2, 3]
        assert answer.status == (0, "")


async def test_a_snapshot_is_streamed_in_chunks() -> None:
    async with serving(FakeMember()) as server:
        client = await server.client()
        answer = await client.call(SNAPSHOT, m.SnapshotRequest())
        blobs = [part.blob for part in answer.messages(m.SnapshotResponse) if isinstance(part, m.SnapshotResponse)]
        assert blobs == [b"abc", b"def"]
        assert answer.status == (0, "")


async def test_a_malformed_protobuf_request_ends_the_stream_with_status_internal() -> None:
    async with serving(FakeMember()) as server:
        client = await server.client()
        answer = client.answers[await client.start(WATCHES, b"\x0a\x09x")]
        await client.until(lambda: answer.has_ended)
        assert answer.status[0] == 13
        assert answer.status[1].startswith("grpc: failed to unmarshal the received message: ")


async def test_health_check_and_health_watch_are_served() -> None:
    async with serving(FakeMember()) as server:
        client = await server.client()
        answer = await client.call(CHECK, HealthCheckRequest())
        assert answer.messages(HealthCheckResponse) == [HealthCheckResponse(ServingStatus.SERVING)]
        assert (await client.call(CHECK, HealthCheckRequest("x"))).status == (5, "unknown service")
        watched = client.answers[await client.start(WATCH, HealthCheckRequest(), end=True)]
        await client.until(lambda: watched.data)
        server.listener.stop(grace_seconds=10)
        await client.until(lambda: watched.has_ended)
        assert watched.messages(HealthCheckResponse) == [
            HealthCheckResponse(ServingStatus.SERVING),
            HealthCheckResponse(ServingStatus.NOT_SERVING),
        ]


def test_buffered_request_messages_are_not_decompressed_until_they_are_read() -> None:
    reader = MessageReader(message_bytes_max=1_000_000, encoding=b"gzip")
    packed = gzip.compress(bytes(1_000_000))
    messages = reader.feed((b"\1" + len(packed).to_bytes(4) + packed) * 100)
    assert sum(len(message.data) for message in messages) == 100 * len(packed)
    assert reader.unpack(messages[-1]) == bytes(1_000_000)


def test_encoding_error_trailers_keeps_no_reference_to_the_exception() -> None:
    error = ApiError(Code.UNKNOWN, "only once")
    gone = weakref.ref(error)
    assert trailers(error)
    assert trailers_only(error)
    del error
    assert gone() is None


@pytest.mark.parametrize("path", [SNAPSHOT, WATCHES, KEEP_ALIVE])
async def test_a_truncated_request_message_fails_the_stream(autojump_clock: object, path: str) -> None:
    async with serving(FakeMember()) as server:
        client = await server.client()
        stream_id = client.prepare(path)
        client.h2.send_data(stream_id, bytes(3), end_stream=True)
        await client.flush()
        await trio.sleep(1)
        assert client.answers[stream_id].status == (13, "unexpected EOF")


async def test_a_server_streaming_call_without_a_request_message_fails(autojump_clock: object) -> None:
    async with serving(FakeMember()) as server:
        with trio.fail_after(5):
            code, text = (await (await server.client()).call(SNAPSHOT)).status
        assert code == 13
        assert "no request message" in text


async def test_the_health_list_rpc_reports_serving() -> None:
    async with serving(FakeMember()) as server:
        answer = await (await server.client()).call("/grpc.health.v1.Health/List", b"")
        assert answer.status == (0, "")
        assert answer.data[5:] == bytes.fromhex("0a04 1202 0801")  # {"": SERVING}
