"""The HTTP/1.1 server over in-memory streams."""

import gc
import weakref
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import pytest
import trio
from trio.testing import MockClock, lockstep_stream_pair, memory_stream_pair

from trioetcd.net.http11 import (
    BadBody,
    BadRequest,
    BodyTooLarge,
    DateField,
    Limits,
    NotHttp,
    Phase,
    Reaper,
    ServerConnection,
)
from trioetcd.net.sockets.pacing import CALLS_PER_ITERATION

DATE = DateField(lambda: 784111777.0)
DATE_LINE = b"Date: Sun, 06 Nov 1994 08:49:37 GMT\r\n"
GET = b"GET /path?x=1 HTTP/1.1\r\nHost: a\r\n\r\n"


class Peer:
    """A client that sends and receives raw bytes."""

    def __init__(self, limits: Limits | None = None) -> None:
        theirs, self.stream = memory_stream_pair()
        self.connection = ServerConnection(theirs, date=DATE, limits=limits)

    async def send(self, data: bytes) -> None:
        await self.stream.send_all(data)

    async def received(self) -> bytes:
        """Return the bytes that the server has sent, if any."""
        await trio.testing.wait_all_tasks_blocked()
        received = b""

        async def receive() -> None:
            nonlocal received
            received = bytes(await self.stream.receive_some())

        async with trio.open_nursery() as nursery:
            nursery.start_soon(receive)
            await trio.testing.wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()
        return received

    async def close(self) -> None:
        await self.stream.send_eof()


def expected(body: bytes, extra: bytes = b"") -> bytes:
    return b"HTTP/1.1 200 OK\r\n%b%bContent-Length: %d\r\n\r\n%b" % (extra, DATE_LINE, len(body), body)


async def test_a_request_received_in_one_read_is_served() -> None:
    peer = Peer()
    await peer.send(
        b"POST /a%20b?q=1&r HTTP/1.1\r\nHost: a\r\nX-A: 1\r\nx-a: 2\r\nX-Empty:\r\nContent-Length: 4\r\n\r\nbody"
    )
    request = await peer.connection.next_request()
    assert request is not None
    assert (request.method, request.target, request.path, request.query) == ("POST", "/a%20b?q=1&r", "/a%20b", "q=1&r")
    assert request.headers == {b"host": b"a", b"x-a": b"1, 2", b"x-empty": b""}
    assert request.body_bytes == 4
    assert (request.body, request.complete, request.keep_alive) == (b"body", True, True)
    await peer.connection.respond(200, [(b"X-B", b"3")], b"hi")
    assert await peer.received() == expected(b"hi", b"X-B: 3\r\n")


async def test_a_request_received_byte_by_byte_is_served() -> None:
    peer = Peer()
    data = b"POST /abc HTTP/1.1\r\nHost: example\r\nX-Long-Name: some value\r\nContent-Length: 5\r\n\r\nhello"

    async def drip() -> None:
        for index in range(len(data)):
            await peer.send(data[index : index + 1])
            await trio.testing.wait_all_tasks_blocked()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(drip)
        request = await peer.connection.next_request()
        assert request is not None
        assert request.target == "/abc"
        assert request.headers[b"x-long-name"] == b"some value"
        assert request.body is None
        assert await peer.connection.read_body(5) == b"hello"
        await peer.connection.respond(200, [], b"")


async def test_a_204_response_has_no_content_length() -> None:
    """RFC 9110, section 8.6: a 204 response must not have a Content-Length."""
    peer = Peer()
    await peer.send(GET)
    await peer.connection.next_request()
    await peer.connection.respond(204, [], b"")
    assert await peer.received() == b"HTTP/1.1 204 No Content\r\n%b\r\n" % DATE_LINE


async def test_pipelined_requests_get_responses_in_order() -> None:
    peer = Peer()
    await peer.send(GET + b"POST /2 HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\n\r\nabc" + GET.replace(b"path", b"3"))
    await peer.close()
    targets = []
    while (request := await peer.connection.next_request()) is not None:
        targets.append((request.path, request.body))
        await peer.connection.respond(200, [], request.path.encode())
    assert targets == [("/path", b""), ("/2", b"abc"), ("/3", b"")]
    assert await peer.received() == expected(b"/path") + expected(b"/2") + expected(b"/3")


async def test_an_invalid_pipelined_request_is_rejected_after_earlier_responses() -> None:
    peer = Peer()
    await peer.send(GET + b"nonsense\r\n\r\n")
    assert await peer.connection.next_request() is not None
    await peer.connection.respond(200, [], b"")
    with pytest.raises(BadRequest) as caught:
        await peer.connection.next_request()
    await peer.connection.refuse(caught.value)
    error = b"400 Bad Request: illegal request line"
    head = b"HTTP/1.1 %b\r\nContent-Type: text/plain; charset=utf-8\r\nConnection: close\r\n\r\n" % error
    assert await peer.received() == expected(b"") + head + error
    assert await peer.connection.next_request() is None


async def test_chunked_bodies_are_read() -> None:
    peer = Peer()
    head = b"POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n"
    await peer.send(head + b"3\r\nabc\r\n2;ext=1\r\nde\r\n0\r\nTrailer: x\r\n\r\n" + GET)
    request = await peer.connection.next_request()
    assert request is not None
    assert request.body == b"abcde"
    assert b"trailer" not in request.headers
    await peer.connection.respond(200, [], b"")
    following = await peer.connection.next_request()
    assert following is not None
    assert following.headers == {b"host": b"a"}


async def test_the_request_body_can_be_read_while_the_response_streams() -> None:
    peer = Peer()
    connection = peer.connection
    await peer.send(b"POST /v3/watch HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n")
    assert await connection.next_request() is not None
    await peer.send(b"3\r\nabc\r\n")
    assert await connection.read_chunk() == b"abc"
    await connection.start_stream(200, [(b"X-A", b"1")])
    assert await peer.received() == b""
    await connection.send_chunk(b"first")
    head = b"HTTP/1.1 200 OK\r\nX-A: 1\r\n%bTransfer-Encoding: chunked\r\n\r\n" % DATE_LINE
    assert await peer.received() == head + b"5\r\nfirst\r\n"
    await peer.send(b"1\r\nd\r\n0\r\n\r\n")
    assert await connection.read_chunk() == b"d"
    assert await connection.read_chunk() == b""
    await connection.send_chunk(b"0123456789abcdef")
    await connection.end_stream()
    assert await peer.received() == b"10\r\n0123456789abcdef\r\n0\r\n\r\n"
    await peer.send(GET)
    assert await connection.next_request() is not None


async def test_ending_the_response_before_the_request_body_is_complete_closes_the_connection() -> None:
    peer = Peer()
    await peer.send(b"POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n")
    assert await peer.connection.next_request() is not None
    await peer.connection.start_stream(200, [])
    await peer.connection.end_stream()
    assert (await peer.received()).endswith(b"\r\n\r\n0\r\n\r\n")
    await peer.close()
    assert await peer.connection.next_request() is None


async def test_http_1_0_responses_are_not_chunked_and_keep_alive_is_opt_in() -> None:
    peer = Peer()
    await peer.send(b"GET / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n")
    assert await peer.connection.next_request() is not None
    await peer.connection.respond(200, [], b"x")
    assert b"Connection: keep-alive\r\n" in await peer.received()
    await peer.send(b"GET / HTTP/1.0\r\n\r\n")
    assert await peer.connection.next_request() is not None
    await peer.connection.start_stream(200, [])
    await peer.connection.send_chunk(b"plain")
    await peer.connection.end_stream()
    answer = await peer.received()
    assert answer.endswith(b"\r\n\r\nplain")
    assert b"Connection:" not in answer, (
        "the response to an HTTP/1.0 request without keep-alive must have no Connection header, as in Go"
    )
    assert b"chunked" not in answer
    assert await peer.connection.next_request() is None


async def test_a_connection_close_header_ends_the_connection_after_the_response() -> None:
    peer = Peer()
    await peer.send(b"GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n" + GET)
    assert await peer.connection.next_request() is not None
    await peer.connection.respond(200, [], b"")
    assert b"Connection: close\r\n" in await peer.received()
    assert await peer.connection.next_request() is None


async def test_100_continue_is_sent_when_the_handler_reads_the_body() -> None:
    peer = Peer()
    head = b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 4\r\nExpect: 100-continue\r\n\r\n"
    await peer.send(head)
    request = await peer.connection.next_request()
    assert request is not None
    assert request.expects_continue

    async def answer() -> None:
        assert await peer.stream.receive_some() == b"HTTP/1.1 100 Continue\r\n\r\n"
        await peer.send(b"body")

    async with trio.open_nursery() as nursery:
        nursery.start_soon(answer)
        assert await peer.connection.read_body(4) == b"body"
    await peer.connection.respond(200, [], b"")
    assert await peer.received() == expected(b"")

    await peer.send(head + b"hast")
    request = await peer.connection.next_request()
    assert request is not None
    assert request.body is None
    assert await peer.connection.read_body(5) == b"hast"
    assert await peer.received() == b"HTTP/1.1 100 Continue\r\n\r\n"
    await peer.connection.respond(200, [], b"")
    assert await peer.received() == expected(b"")


async def test_responding_without_sending_the_expected_100_continue_closes_the_connection() -> None:
    peer = Peer()
    await peer.send(b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 4\r\nExpect: 100-continue\r\n\r\n")
    assert await peer.connection.next_request() is not None
    await peer.connection.respond(200, [], b"")  # the unread body may or may not arrive, so reuse is unsafe
    assert b"Connection: close\r\n" in await peer.received()
    assert await peer.connection.next_request() is None


async def test_an_unread_request_body_is_discarded_before_the_next_request() -> None:
    peer = Peer()
    await peer.send(b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 8\r\n\r\nabcd")
    assert await peer.connection.next_request() is not None
    await peer.connection.respond(200, [], b"")
    await peer.send(b"efgh" + GET)
    request = await peer.connection.next_request()
    assert request is not None
    assert request.path == "/path"


@pytest.mark.parametrize(
    "framing", [b"Content-Length: 11\r\n\r\n", b"Transfer-Encoding: chunked\r\n\r\nb\r\n01234567890\r\n0\r\n\r\n"]
)
async def test_a_body_over_the_size_limit_is_rejected(framing: bytes) -> None:
    peer = Peer()
    await peer.send(b"POST / HTTP/1.1\r\nHost: a\r\n" + framing)
    assert await peer.connection.next_request() is not None
    with pytest.raises(BodyTooLarge) as caught:
        await peer.connection.read_body(10)
    assert (caught.value.size, caught.value.limit) == (11, 10)


async def test_a_fragmented_body_is_assembled_incrementally(nursery: trio.Nursery) -> None:
    """Reprocessing earlier chunks for each new one would take quadratic time."""
    peer = Peer()
    await peer.send(b"POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n")
    request = await peer.connection.next_request()
    assert request is not None
    bodies: list[bytes] = []

    async def read() -> None:
        bodies.append(await peer.connection.read_body(1000))

    nursery.start_soon(read)
    for _ in range(20):
        await peer.send(b"1\r\nx\r\n")
        await trio.testing.wait_all_tasks_blocked()
        assert not request.parts
    await peer.send(b"0\r\n\r\n")
    await trio.testing.wait_all_tasks_blocked()
    assert bodies == [b"x" * 20]


@pytest.mark.parametrize(
    ("data", "status"),
    [
        (b"GET / HTTP/1.1\r\n\r\n", 400),
        (b"GET / HTTP/1.1\r\nHost: a\r\nno colon\r\n\r\n", 400),
        (b"GET / HTTP/1.1\r\nHost: a\r\nbad name: x\r\n\r\n", 400),
        (b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: x\r\n\r\n", 400),
        (b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: -1\r\n\r\n", 400),
        (b"POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: gzip\r\n\r\n", 501),
        (b"POST / HTTP/1.1\r\nHost: a\r\nExpect: magic\r\nContent-Length: 1\r\n\r\nx", 417),
        (b"HEAD / HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\n\r\nx", 400),
        (b"GET / HTTP/1.1\r\nHost: a\r\nHost: b\r\n\r\n", 400),
        (b"GET / HTTP/1.1\r\nHost: a\r\nX: " + b"x" * 70_000 + b"\r\n", 431),
    ],
)
async def test_invalid_http_is_rejected(data: bytes, status: int) -> None:
    peer = Peer(Limits(head_bytes_max=65_536))
    await peer.send(data)
    with pytest.raises(BadRequest) as caught:
        await peer.connection.next_request()
    assert caught.value.status == status


@pytest.mark.parametrize("data", [b"nonsense\r\n\r\n", b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03\r\n\r\n"])
async def test_non_http_input_is_rejected_as_not_http(data: bytes) -> None:
    peer = Peer()
    await peer.send(data)
    with pytest.raises(NotHttp):
        await peer.connection.next_request()


async def test_an_invalid_chunk_is_rejected_when_it_is_read() -> None:
    peer = Peer()
    await peer.send(b"POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n")
    assert await peer.connection.next_request() is not None
    await peer.send(b"zz\r\n")
    with pytest.raises(BadBody, match="invalid byte in chunk length"):
        await peer.connection.read_body(100)


async def test_eof_in_the_headers_ends_the_connection_and_eof_in_the_body_raises_an_error() -> None:
    for sent in (b"", b"GET / HT"):
        peer = Peer()
        if sent:
            await peer.send(sent)
        await peer.close()
        assert await peer.connection.next_request() is None
    peer = Peer()
    await peer.send(b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 8\r\n\r\nabcd")
    await peer.close()
    assert await peer.connection.next_request() is not None
    with pytest.raises(BadBody, match="unexpected EOF"):
        await peer.connection.read_body(8)


async def test_an_h2c_upgrade_header_is_ignored() -> None:
    peer = Peer()
    head = (
        b"POST / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AA\r\n"
    )
    await peer.send(head + b"Content-Length: 4\r\n\r\nbody" + GET)
    request = await peer.connection.next_request()
    assert request is not None
    assert (request.body, request.upgrade, request.keep_alive) == (b"body", False, True)
    await peer.connection.respond(200, [], b"")
    assert await peer.connection.next_request() is not None


async def test_a_websocket_upgrade_hands_over_the_stream_with_its_buffered_data() -> None:
    peer = Peer()
    head = b"GET /v3/watch HTTP/1.1\r\nhost: a\r\nconnection: keep-alive, Upgrade\r\nupgrade: WebSocket\r\n\r\n"
    await peer.send(head + b"\x81\x00")
    request = await peer.connection.next_request()
    assert request is not None
    assert request.upgrade
    stream = peer.connection.detach()
    assert await stream.receive_some(5) == head[:5]
    assert await stream.receive_some() == head[5:] + b"\x81\x00"
    await peer.send(b"more")
    assert await stream.receive_some() == b"more"
    await stream.send_all(b"answer")
    assert await peer.received() == b"answer"


async def test_head_requests_get_only_headers() -> None:
    peer = Peer()
    await peer.send(b"HEAD / HTTP/1.1\r\nHost: a\r\n\r\n")
    assert await peer.connection.next_request() is not None
    await peer.connection.respond(405, [], b"Method Not Allowed\n")
    answer = await peer.received()
    assert answer.startswith(b"HTTP/1.1 405 Method Not Allowed\r\n")
    assert answer.endswith(b"Content-Length: 19\r\n\r\n")


async def test_no_further_request_is_served_after_graceful_shutdown_begins() -> None:
    peer = Peer()
    await peer.send(GET + GET)
    assert await peer.connection.next_request() is not None
    peer.connection.finish()
    await peer.connection.respond(200, [], b"")
    assert b"Connection: close\r\n" in await peer.received()
    assert await peer.connection.next_request() is None


# -- the reaper


@asynccontextmanager
async def guarded(peer: Peer, handler: Callable[[], Awaitable[None]]) -> AsyncIterator[trio.Event]:
    """Serve the peer with `handler` under a reaper. The yielded event is set when the connection is closed."""
    ended = trio.Event()
    reaper = Reaper()

    async def serve() -> None:
        with reaper.guard(peer.connection):
            while await peer.connection.next_request() is not None:
                await handler()
        await peer.connection.aclose()
        ended.set()

    async with trio.open_nursery() as nursery:
        await nursery.start(reaper.run)
        nursery.start_soon(serve)
        yield ended
        nursery.cancel_scope.cancel()


async def test_the_reaper_does_not_keep_a_connection_that_timed_out(
    autojump_clock: MockClock, nursery: trio.Nursery
) -> None:
    reaper, peer = Reaper(), Peer()
    await nursery.start(reaper.run)
    with reaper.guard(peer.connection):
        await peer.connection.next_request()
    connection = weakref.ref(peer.connection)
    del peer
    await trio.sleep(1)
    gc.collect()
    assert connection() is None


async def test_slow_headers_and_idle_connections_time_out(autojump_clock: MockClock) -> None:
    peer = Peer(Limits(head_seconds=10, idle_seconds=60))

    async def answer() -> None:
        await peer.connection.respond(200, [], b"")

    async with guarded(peer, answer) as ended:
        await trio.sleep(9)
        await peer.send(GET)
        await trio.sleep(59)
        assert not ended.is_set()
        assert peer.connection.phase is Phase.IDLE
        await trio.sleep(2)
        assert ended.is_set()

    for sent in (b"", b"GET / HT"):
        peer = Peer(Limits(head_seconds=10, idle_seconds=60))
        async with guarded(peer, answer) as ended:
            if sent:
                await peer.send(sent)
            await trio.sleep(9)
            assert not ended.is_set()
            await trio.sleep(2)
            assert ended.is_set()


@pytest.mark.parametrize("waits", [False, True], ids=["idle", "request pending"])
async def test_the_idle_timeout_is_enforced_without_polling_connections(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock, *, waits: bool
) -> None:
    looks = 0
    phase = ServerConnection.phase.fget

    def counted(connection: ServerConnection) -> Phase:
        nonlocal looks
        looks += 1
        return phase(connection)

    monkeypatch.setattr(ServerConnection, "phase", property(counted))
    peer = Peer(Limits(idle_seconds=60))

    async def handle() -> None:
        if waits:
            await trio.sleep(100)
        await peer.connection.respond(200, [], b"")

    async with guarded(peer, handle) as ended:
        await peer.send(GET)
        await trio.sleep(1)
        before = looks
        await trio.sleep(58)
        assert looks == before > 0
        await trio.sleep(100)
        assert ended.is_set() != waits, "the idle timeout must be measured from the response, not from the request"
        await trio.sleep(4)
        assert ended.is_set()


async def test_connections_that_time_out_together_are_closed_in_bounded_batches(autojump_clock: MockClock) -> None:
    ended_in: Counter[int] = Counter()  # closes per event loop iteration
    turn = 0

    class Turns(trio.abc.Instrument):
        def before_io_wait(self, timeout: float) -> None:
            nonlocal turn
            turn += 1

    reaper = Reaper()

    async def idle() -> None:
        with reaper.guard(Peer().connection) as scope:
            await trio.sleep_forever()
        assert scope.cancelled_caught
        ended_in[turn] += 1

    async with trio.open_nursery() as nursery:
        await nursery.start(reaper.run)
        trio.lowlevel.add_instrument(Turns())
        async with trio.open_nursery() as connections:
            for _ in range(10 * CALLS_PER_ITERATION):
                connections.start_soon(idle)
        nursery.cancel_scope.cancel()
    assert ended_in.total() == 10 * CALLS_PER_ITERATION
    assert max(ended_in.values()) == CALLS_PER_ITERATION


async def test_a_disconnect_cancels_the_pending_request(autojump_clock: MockClock) -> None:
    peer = Peer()
    async with guarded(peer, trio.sleep_forever) as ended:
        await peer.send(GET)
        await trio.sleep(600)
        assert not ended.is_set()
        await peer.close()
        await trio.sleep(1)
        assert ended.is_set()


async def test_requests_received_during_a_slow_request_are_served_afterwards(autojump_clock: MockClock) -> None:
    peer = Peer()

    async def slow() -> None:
        await trio.sleep(5)
        await peer.connection.respond(200, [], b"")

    async with guarded(peer, slow) as ended:
        for _ in range(3):
            await peer.send(GET)
            await trio.sleep(2)
        await trio.sleep(20)
        assert await peer.received() == expected(b"") * 3
        assert not ended.is_set()


async def test_an_upload_can_be_refused_after_a_slow_request(autojump_clock: MockClock) -> None:
    """Closing reads what the client still sends, so the task that watched for a disconnect must have stopped."""
    peer = Peer()

    async def slow() -> None:
        await trio.sleep(5)
        await peer.connection.respond(200, [], b"")

    async with guarded(peer, slow) as ended:
        await peer.send(GET + b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 10000000\r\n\r\n")
        await ended.wait()
    assert await peer.received() == expected(b"") + expected(b"", b"Connection: close\r\n")


async def test_closing_stops_a_disconnect_watcher_whose_buffer_is_full(autojump_clock: MockClock) -> None:
    peer = Peer()
    await peer.send(GET)
    assert await peer.connection.next_request() is not None
    await peer.send(GET * 5000)
    async with trio.open_nursery() as nursery:
        peer.connection.watch_disconnect(nursery, trio.CancelScope())
        await trio.sleep(1)
        await peer.connection.aclose()
        await trio.sleep(1)
        assert not nursery.child_tasks


async def test_slow_pipelined_requests_share_one_limit_on_reading_ahead(autojump_clock: MockClock) -> None:
    peer = Peer()

    async def slow() -> None:
        await trio.sleep(1)
        await peer.connection.respond(200, [], b"")

    async with guarded(peer, slow):
        await peer.send(GET * 30_000)
        await trio.sleep(10.5)
        _, buffered = await peer.connection.hijack()
    assert len(buffered) <= 128 << 10


@pytest.mark.parametrize("following", [GET, b"\r\n"], ids=["pipelined request", "line end"])
async def test_the_header_timeout_does_not_apply_while_a_response_is_sent(
    autojump_clock: MockClock, following: bytes
) -> None:
    peer = Peer()
    theirs, peer.stream = lockstep_stream_pair()
    peer.connection = ServerConnection(theirs, date=DATE)
    async with guarded(peer, lambda: peer.connection.respond(200, [], b"body")) as ended:
        await peer.send(b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\n\r\nx" + following)
        await trio.sleep(60)
        assert not ended.is_set()
        assert await peer.received() == expected(b"body")


class Unhurried(trio.abc.Stream):
    """A stream that returns data even if the reader was just cancelled, as any stream may."""

    def __init__(self, stream: trio.abc.Stream) -> None:
        self._stream = stream

    async def receive_some(self, max_bytes: int | None = None) -> bytes | bytearray:
        await trio.lowlevel.checkpoint()
        with trio.CancelScope(shield=True):
            return await self._stream.receive_some(max_bytes)

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        await self._stream.send_all(data)

    async def wait_send_all_might_not_block(self) -> None:
        await self._stream.wait_send_all_might_not_block()

    async def aclose(self) -> None:
        await self._stream.aclose()


async def test_a_request_read_while_the_disconnect_watcher_is_being_cancelled_is_not_lost() -> None:
    """The task that watches for disconnects reads the request just as it is cancelled."""
    theirs, ours = memory_stream_pair()
    connection = ServerConnection(Unhurried(theirs), date=DATE)
    await ours.send_all(GET)
    assert await connection.next_request() is not None

    async def send_one_and_end() -> None:
        await ours.send_all(GET)
        await trio.testing.wait_all_tasks_blocked()
        await ours.send_eof()

    async with trio.open_nursery() as nursery:
        connection.watch_disconnect(nursery, nursery.cancel_scope)
        await trio.testing.wait_all_tasks_blocked()
        await connection.respond(200, [], b"")
        nursery.start_soon(send_one_and_end)
        assert await connection.next_request() is not None


async def test_a_body_read_while_the_disconnect_watcher_is_being_cancelled_is_not_lost(
    autojump_clock: MockClock,
) -> None:
    theirs, ours = memory_stream_pair()
    connection = ServerConnection(Unhurried(theirs), date=DATE)
    await ours.send_all(GET + b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 4\r\n\r\n")
    assert await connection.next_request() is not None

    async def send_body() -> None:
        await trio.sleep(1)
        await ours.send_all(b"body")

    async with trio.open_nursery() as nursery:
        connection.watch_disconnect(nursery, nursery.cancel_scope)
        await trio.testing.wait_all_tasks_blocked()
        await connection.respond(200, [], b"")
        nursery.start_soon(send_body)
        assert await connection.next_request() is not None
        assert await connection.read_body(4) == b"body"


async def test_a_slow_body_times_out(autojump_clock: MockClock) -> None:
    peer = Peer(Limits(head_seconds=10, body_bytes_per_second_min=1024))
    await peer.send(b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 100000\r\n\r\n")
    assert await peer.connection.next_request() is not None

    async def drip() -> None:
        while True:
            await peer.send(b"x")
            await trio.sleep(1)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(drip)
        start = trio.current_time()
        with pytest.raises(BadRequest) as caught:
            await peer.connection.read_body(100_000)
        assert caught.value.status == 408
        assert trio.current_time() - start < 12
        nursery.cancel_scope.cancel()
