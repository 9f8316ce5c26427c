"""Inline requests, which start as soon as they are read and complete without the connection's task.

Each request must either get exactly one response, in order, or be abandoned exactly once. None may stay counted as in
flight.
"""

import select
import socket
import struct
from collections.abc import AsyncIterator, Iterator
from contextlib import closing

import pytest
import trio
from trio.testing import MockClock, memory_stream_pair, wait_all_tasks_blocked

from tests.net.http11.inline_rig import DATE, HEAD, Rig, ends, ok, post, start
from trioetcd.net.http11 import Limits, Phase, ServerConnection
from trioetcd.net.sockets import EpollReader

pytestmark = pytest.mark.skipif(not hasattr(select, "epoll"), reason="this system has no epoll")

LARGE = 4 << 20
"""Larger than any socket buffer."""


@pytest.fixture
async def reader(nursery: trio.Nursery) -> AsyncIterator[EpollReader]:
    shared = EpollReader.create()
    assert shared is not None
    with closing(shared):
        await nursery.start(shared.run)
        yield shared
        nursery.cancel_scope.cancel()


@pytest.fixture
def open_rigs() -> Iterator[list[Rig]]:
    rigs: list[Rig] = []
    yield rigs
    for rig in rigs:
        rig.peer.close()


@pytest.fixture
async def rig(reader: EpollReader, nursery: trio.Nursery, open_rigs: list[Rig]) -> Rig:
    rig = await start(reader, nursery)
    open_rigs.append(rig)
    return rig


# -- requests that span several event loop iterations


@pytest.mark.parametrize("is_late", [False, True])
async def test_the_connection_task_serves_a_request_handed_off_by_the_inline_fast_path(
    rig: Rig, *, is_late: bool
) -> None:
    for _ in range(2):
        if is_late:
            call = await rig.begin_one()
            assert await rig.received() == b""
            call.give_back()
            assert await rig.received() == ok(b"long:slow")
        else:
            assert await rig.exchange(post(b"back")) == ok(b"long:back")
        assert rig.reader.calls.count == 0
        assert await rig.exchange(post(b"now")) == ok(b"now")
    assert rig.connection.requests_served == 5


@pytest.mark.parametrize("ends_first", [False, True])
async def test_a_request_handed_off_to_the_connection_task_is_served_after_a_half_close(
    rig: Rig, *, ends_first: bool
) -> None:
    call = await rig.begin_one()
    if ends_first:
        rig.peer.shutdown(socket.SHUT_WR)
        await wait_all_tasks_blocked()
    call.give_back()
    rig.peer.shutdown(socket.SHUT_WR)
    assert await rig.received() == ok(b"long:slow")
    assert await ends(rig)


async def test_later_requests_wait_for_a_request_handed_off_to_the_connection_task(rig: Rig) -> None:
    rig.handling = trio.Event()
    rig.send(post(b"back"))
    await wait_all_tasks_blocked()
    rig.send(post(b"now"))
    assert await rig.received() == b""
    rig.handling.set()
    assert await rig.received() == ok(b"long:back") + ok(b"now")


# -- the common case


async def test_an_immediate_response_on_the_inline_fast_path_does_not_wake_the_connection_task(rig: Rig) -> None:
    rig.handling = trio.Event()  # block the connection's task
    for _ in range(3):
        assert await rig.exchange(post(b"now")) == ok(b"now")
    assert rig.inline_bodies == [b"now"] * 3
    assert rig.connection.phase is Phase.IDLE
    assert rig.connection.requests_served == 4
    assert rig.reader.calls.count == 0


async def test_another_task_can_respond_to_a_pending_request(rig: Rig) -> None:
    call = await rig.begin_one()
    assert await rig.received() == b""
    assert rig.connection.phase is Phase.BUSY
    assert rig.reader.calls.count == 1
    call.answer(b"result")
    assert await rig.received() == ok(b"result")
    assert rig.connection.phase is Phase.IDLE
    assert rig.reader.calls.count == 0
    assert call.abandoned == 0


async def test_a_request_declined_by_the_inline_fast_path_is_served_normally_and_counted_once(rig: Rig) -> None:
    assert await rig.exchange(post(b"long")) == ok(b"long:long")
    assert rig.connection.requests_served == 2
    assert await rig.exchange(post(b"now")) == ok(b"now")


@pytest.mark.parametrize(
    ("request_bytes", "extra"),
    [
        (post(b"now", b"Connection: close"), b"Connection: close\r\n"),
        (post(b"now", version=b"1.0"), b""),
        (post(b"now", b"Connection: keep-alive", version=b"1.0"), b"Connection: keep-alive\r\n"),
    ],
)
async def test_http_1_0_and_connection_close_requests_bypass_the_inline_fast_path(
    reader: EpollReader, nursery: trio.Nursery, open_rigs: list[Rig], request_bytes: bytes, extra: bytes
) -> None:
    for _ in range(2):  # the second connection sends headers that were seen before
        rig = await start(reader, nursery)
        open_rigs.append(rig)
        assert await rig.exchange(request_bytes) == ok(b"long:now", extra)
        assert await ends(rig) is (b"keep-alive" not in extra)


async def test_the_inline_fast_path_requires_an_epoll_reader() -> None:
    theirs, ours = memory_stream_pair()
    connection = ServerConnection(theirs, date=DATE)
    for _ in range(2):
        await ours.send_all(post(b"now"))
        request = await connection.next_request(
            lambda *_: pytest.fail("the inline handler was called without an epoll reader")
        )
        assert request is not None
        await connection.respond_prepared(HEAD, b"")


async def test_an_exception_on_the_inline_fast_path_is_raised_in_the_connection_task(rig: Rig) -> None:
    """The exception propagates like one from a handler, and does not crash the reader shared by all connections."""
    rig.send(post(b"broken-"))
    assert await ends(rig)
    assert isinstance(rig.error, ValueError)


# -- input that arrives before the response


async def test_pipelined_requests_wait_for_the_pending_response_and_stay_in_order(rig: Rig) -> None:
    call = await rig.begin_one()
    for body in (b"abc", b"four", b"now"):
        rig.send(post(body))
        assert await rig.received() == b""
    rig.send(post(b"x" * 11)[:-5])
    assert await rig.received() == b""
    call.answer()
    assert await rig.received() == b"".join([ok(b"slow"), ok(b"long:abc"), ok(b"long:four"), ok(b"long:now")])
    assert await rig.exchange(b"x" * 5) == ok(b"long:" + b"x" * 11)
    assert await rig.exchange(post(b"now")) == ok(b"now")
    assert rig.inline_bodies == [b"slow", b"now"]


@pytest.mark.parametrize("answered_first", [True, False])
async def test_a_request_that_arrives_in_the_same_loop_iteration_as_the_previous_response_is_served(
    rig: Rig, reader: EpollReader, nursery: trio.Nursery, open_rigs: list[Rig], *, answered_first: bool
) -> None:
    """The next request may wake the task, which then runs after the response has been sent."""
    call = await rig.begin_one()
    other = await start(reader, nursery)
    open_rigs.append(other)
    other.on_begin = call.answer
    for one in (other, rig) if answered_first else (rig, other):  # read in this order, in one iteration
        one.send(post(b"now"))
    second = ok(b"now") if answered_first else ok(b"long:now")
    assert await rig.received() == ok(b"slow") + second
    assert await other.received() == ok(b"now")
    assert await rig.exchange(post(b"now")) == ok(b"now")


async def test_an_invalid_pipelined_request_gets_400_after_the_pending_response(rig: Rig) -> None:
    call = await rig.begin_one()
    assert await rig.exchange(b"rub bish\r\n\r\n") == b""
    call.answer()
    received = await rig.received()
    assert received.startswith(ok(b"slow") + b"HTTP/1.1 400 Bad Request: illegal request line\r\n")
    assert await ends(rig)


async def test_a_disconnect_after_a_pipelined_request_is_detected(rig: Rig, autojump_clock: MockClock) -> None:
    """The task does not read while it waits for the response, so another task must detect the disconnect."""
    call = await rig.begin_one()
    rig.send(post(b"now"))
    await trio.sleep(60)
    assert not rig.ended.is_set()
    rig.peer.close()
    await trio.sleep(1)
    assert await ends(rig)
    assert call.abandoned == 1


async def test_pipelined_requests_read_while_checking_for_a_disconnect_are_served(
    rig: Rig, autojump_clock: MockClock
) -> None:
    call = await rig.begin_one()
    for body in (b"abc", b"now"):
        rig.send(post(body))
        await trio.sleep(60)
    call.answer()
    assert await rig.received() == ok(b"slow") + ok(b"long:abc") + ok(b"long:now")
    assert await rig.exchange(post(b"now")) == ok(b"now")


async def test_a_request_that_fills_the_read_buffer_is_served(rig: Rig, autojump_clock: MockClock) -> None:
    """Edge-triggered epoll does not report data that is left over after a read fills the buffer."""
    size = 65_536 - len(post(b"." * 65_000)) + 65_000
    assert len(post(b"now" + b"." * (size - 3))) == 65_536
    long, now, slow = (start + b"." * (size - len(start)) for start in (b"long", b"now", b"slow"))
    assert await rig.exchange(post(long)) == ok(b"long:" + long)
    assert await rig.exchange(post(long) + post(b"now")) == ok(b"long:" + long) + ok(b"now")
    assert await rig.exchange(post(now) + post(b"now")) == ok(now) + ok(b"now")
    assert await rig.exchange(post(slow) + post(b"now")) == b""
    await trio.sleep(60)
    rig.calls[0].answer()
    assert await rig.received() == ok(slow) + ok(b"long:now")
    assert await rig.exchange(post(b"now")) == ok(b"now")
    assert rig.reader.calls.count == 0


# -- batched responses


async def test_responses_on_several_connections_are_buffered_and_then_flushed_together(
    reader: EpollReader, nursery: trio.Nursery, open_rigs: list[Rig]
) -> None:
    """Responses are sent even though the connections are blocked waiting for input."""
    open_rigs += [await start(reader, nursery) for _ in range(3)]
    calls = [await rig.begin_one() for rig in open_rigs]
    for call in calls:
        call.answer()
    assert [bool(rig.stream.unsent) for rig in open_rigs] == [True, True, True]
    for rig in open_rigs:
        assert await rig.received() == ok(b"slow")


# -- closing by the client


@pytest.mark.parametrize("body", [b"now", b"four", b"long"])
async def test_a_request_that_arrives_with_eof_is_served(rig: Rig, body: bytes) -> None:
    rig.send(post(body))
    rig.peer.shutdown(socket.SHUT_WR)
    await wait_all_tasks_blocked()
    for call in rig.calls:
        call.answer()
    assert await rig.received() == ok(b"long:long" if body == b"long" else body)
    assert await ends(rig)
    assert [call.abandoned for call in rig.calls] == [0] * len(rig.calls)


async def test_a_pending_request_still_gets_a_response_shortly_after_the_client_half_closes(
    rig: Rig, autojump_clock: MockClock
) -> None:
    call = await rig.begin_one()
    rig.peer.shutdown(socket.SHUT_WR)
    await trio.sleep(0.2)
    assert not rig.ended.is_set()
    call.answer()
    assert await rig.received() == ok(b"slow")
    assert await ends(rig)
    assert call.abandoned == 0


async def test_a_request_still_pending_after_the_half_close_grace_period_is_abandoned(
    rig: Rig, autojump_clock: MockClock
) -> None:
    call = await rig.begin_one()
    rig.peer.shutdown(socket.SHUT_WR)
    await trio.sleep(0.3)
    assert await ends(rig)
    assert call.abandoned == 1
    assert await rig.received() == b""


async def test_a_pending_request_is_abandoned_after_a_tcp_reset(
    reader: EpollReader, nursery: trio.Nursery, open_rigs: list[Rig], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(socket, "socketpair", tcp_pair)
    rig = await start(reader, nursery)
    open_rigs.append(rig)
    call = await rig.begin_one()
    rig.peer.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    rig.peer.close()
    with trio.fail_after(5):
        await rig.ended.wait()
    assert await ends(rig)
    assert isinstance(rig.error, trio.BrokenResourceError)
    assert call.abandoned == 1


def tcp_pair() -> tuple[socket.socket, socket.socket]:
    with socket.create_server(("127.0.0.1", 0)) as server:
        theirs = socket.create_connection(server.getsockname())
        ours, _ = server.accept()
    return ours, theirs


async def test_responding_after_the_client_disconnects_does_not_raise(rig: Rig) -> None:
    call = await rig.begin_one()
    rig.peer.close()
    call.answer()  # before the server notices the close
    assert await ends(rig)
    assert call.abandoned == 0


# -- closing by the server


async def test_cancelling_the_connection_task_abandons_the_pending_request_exactly_once(rig: Rig) -> None:
    call = await rig.begin_one()
    rig.scope.cancel()
    assert await ends(rig)
    assert call.abandoned == 1
    await rig.connection.aclose()
    assert call.abandoned == 1


async def test_cancellation_abandons_the_pending_request_once_if_a_pipelined_request_is_queued(rig: Rig) -> None:
    call = await rig.begin_one()
    rig.send(post(b"now"))
    await wait_all_tasks_blocked()
    rig.scope.cancel()
    assert await ends(rig)
    assert call.abandoned == 1


async def test_a_response_sent_just_after_the_connection_task_is_cancelled_is_delivered(rig: Rig) -> None:
    call = await rig.begin_one()
    rig.scope.cancel()
    call.answer()
    assert await rig.received() == ok(b"slow")
    assert await ends(rig)
    assert call.abandoned == 0


@pytest.mark.parametrize("pipelined", [b"", post(b"now")])
async def test_graceful_shutdown_closes_the_connection_after_the_pending_response(rig: Rig, pipelined: bytes) -> None:
    call = await rig.begin_one()
    rig.connection.finish()
    rig.send(pipelined)
    await wait_all_tasks_blocked()
    assert not rig.ended.is_set()
    call.answer()
    assert await rig.received() == ok(b"slow", b"Connection: close\r\n")
    assert await ends(rig)


async def test_no_request_starts_after_graceful_shutdown_begins(rig: Rig) -> None:
    rig.connection.finish()
    assert await rig.exchange(post(b"now")) == b""
    assert await ends(rig)


# -- a client that does not read


@pytest.mark.parametrize("at_once", [True, False])
async def test_a_large_response_is_sent_as_the_client_reads(rig: Rig, at_once: bool) -> None:
    body = bytes(range(256)) * (LARGE // 256)
    rig.now_body = body
    rig.send(post(b"now" if at_once else b"slow"))
    await wait_all_tasks_blocked()
    for call in rig.calls:
        call.answer(body)
    assert rig.connection.phase is Phase.IDLE
    assert rig.stream.unsent
    assert await rig.read_until(len(ok(body))) == ok(body)
    assert not rig.stream.unsent


async def test_a_response_is_buffered_and_sent_later_if_the_socket_buffer_is_full(rig: Rig) -> None:
    call = await rig.begin_one()
    filled = rig.fill()
    call.answer(b"result")
    await wait_all_tasks_blocked()
    assert rig.stream.unsent
    assert await rig.read_until(filled + len(ok(b"result"))) == b"f" * filled + ok(b"result")


async def test_no_request_starts_until_the_client_reads_the_previous_large_response(rig: Rig) -> None:
    """Otherwise responses would pile up for a client that does not read."""
    call = await rig.begin_one()
    call.answer(b"l" * LARGE)
    for _ in range(50):
        rig.send(post(b"now"))
        await wait_all_tasks_blocked()
    assert rig.inline_bodies == [b"slow"]
    expected = ok(b"l" * LARGE) + ok(b"long:now") * 50
    assert await rig.read_until(len(expected)) == expected
    assert await rig.exchange(post(b"now")) == ok(b"now")


@pytest.mark.parametrize("ending", ["the client ends its side", "finish"])
async def test_a_large_response_is_not_truncated_by_a_half_close_or_graceful_shutdown(
    rig: Rig, autojump_clock: MockClock, ending: str
) -> None:
    """Closing waits a limited time for the client to read the response."""
    call = await rig.begin_one()
    if ending == "finish":
        rig.connection.finish()
    call.answer(b"l" * LARGE)
    if ending != "finish":
        rig.peer.shutdown(socket.SHUT_WR)
    await trio.sleep(60)
    assert not rig.served.is_set()
    expected = ok(b"l" * LARGE, b"Connection: close\r\n" if ending == "finish" else b"")
    assert await rig.read_until(len(expected)) == expected
    assert await ends(rig)


@pytest.mark.parametrize("gives_up", ["the client", "the server"])
async def test_the_connection_closes_if_the_client_never_reads_the_response(
    rig: Rig, autojump_clock: MockClock, gives_up: str
) -> None:
    call = await rig.begin_one()
    call.answer(b"l" * LARGE)
    rig.peer.shutdown(socket.SHUT_WR)
    await trio.sleep(60)
    if gives_up == "the client":
        rig.peer.close()
    await trio.sleep(1 if gives_up == "the client" else 300)
    assert await ends(rig)


# -- deadlines


async def test_the_idle_timeout_applies_after_a_request_on_the_inline_fast_path(
    reader: EpollReader, nursery: trio.Nursery, open_rigs: list[Rig], autojump_clock: MockClock
) -> None:
    rig = await start(reader, nursery, Limits(head_seconds=10, idle_seconds=60))
    open_rigs.append(rig)
    for _ in range(4):
        await trio.sleep(50)
        assert await rig.exchange(post(b"now")) == ok(b"now")
    await trio.sleep(59)
    assert not rig.ended.is_set()
    await trio.sleep(2)
    assert await ends(rig)


async def test_the_header_read_timeout_applies_after_a_request_on_the_inline_fast_path(
    reader: EpollReader, nursery: trio.Nursery, open_rigs: list[Rig], autojump_clock: MockClock
) -> None:
    rig = await start(reader, nursery, Limits(head_seconds=10, idle_seconds=60))
    open_rigs.append(rig)
    assert await rig.exchange(post(b"now")) == ok(b"now")
    rig.send(b"POST /")
    await trio.sleep(9)
    assert not rig.ended.is_set()
    await trio.sleep(2)
    assert await ends(rig)


async def test_a_pending_request_prevents_the_idle_timeout(
    reader: EpollReader, nursery: trio.Nursery, open_rigs: list[Rig], autojump_clock: MockClock
) -> None:
    rig = await start(reader, nursery, Limits(head_seconds=10, idle_seconds=60))
    open_rigs.append(rig)
    call = await rig.begin_one()
    await trio.sleep(600)
    call.answer()
    assert await rig.received() == ok(b"slow")


async def test_requests_on_the_inline_fast_path_reset_the_idle_timeout(
    reader: EpollReader, nursery: trio.Nursery, open_rigs: list[Rig], autojump_clock: MockClock
) -> None:
    rig = await start(reader, nursery, Limits(head_seconds=10, idle_seconds=60))
    open_rigs.append(rig)
    await rig.exchange(post(b"long.1"))
    for _ in range(20):
        assert await rig.exchange(post(b"now..1")) == ok(b"now..1")
        await trio.sleep(10)
    assert len(rig.inline_bodies) == 20
    assert not rig.ended.is_set()
    await trio.sleep(121)  # activity is noticed only when the timeout expires, which restarts it
    assert await ends(rig)


async def test_graceful_shutdown_disables_the_inline_fast_path_even_for_cached_headers(rig: Rig) -> None:
    await rig.exchange(post(b"long.1"))
    assert await rig.exchange(post(b"now..1")) == ok(b"now..1")
    rig.connection.finish()
    assert await rig.exchange(post(b"now..2")) == b""
    assert rig.inline_bodies == [b"now..1"]


async def test_a_handler_and_a_background_task_can_both_wait_for_the_client_to_disconnect(
    rig: Rig, autojump_clock: MockClock
) -> None:
    """A watch waits for a disconnect late if it first waits for an election. Only one task may wait on a socket."""
    rig.handling = trio.Event()
    rig.send(post(b"long"))
    await trio.sleep(60)
    with trio.move_on_after(1) as scope:
        await rig.connection.wait_disconnect()
    assert scope.cancelled_caught
    rig.handling.set()
    assert await rig.received() == ok(b"long:long")
    assert await rig.exchange(post(b"now")) == ok(b"now")


async def test_a_concurrent_read_on_the_socket_raises_busy_resource_error(rig: Rig) -> None:
    with pytest.raises(trio.BusyResourceError), trio.fail_after(5):
        await rig.stream.receive_some()
    assert await rig.exchange(post(b"now")) == ok(b"now")
