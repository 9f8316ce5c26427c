"""Sockets that share one epoll instance never miss incoming data, whatever the timing."""

import select
import socket
import tracemalloc
from collections.abc import AsyncIterator, Iterator
from contextlib import closing
from itertools import count

import pytest
import trio
import trio.testing
from trio.testing import wait_all_tasks_blocked

from trioetcd.net.sockets import BusyPoll, EpollReader, LeanSocketStream, epoll_reader
from trioetcd.net.sockets.epoll_reader import ITERATION_SECONDS

pytestmark = pytest.mark.skipif(not hasattr(select, "epoll"), reason="this system has no epoll")


@pytest.fixture
async def reader(nursery: trio.Nursery) -> AsyncIterator[EpollReader]:
    shared = EpollReader.create(busy_poll=BusyPoll(stopwatch=lambda: 0.0))
    assert shared is not None
    with closing(shared):
        await nursery.start(shared.run)
        yield shared
        nursery.cancel_scope.cancel()


@pytest.fixture
def sockets() -> Iterator[tuple[socket.socket, socket.socket]]:
    ours, theirs = socket.socketpair()
    with ours, theirs:
        ours.setblocking(False)
        yield ours, theirs


@pytest.fixture
def stream(reader: EpollReader, sockets: tuple[socket.socket, socket.socket]) -> LeanSocketStream:
    return LeanSocketStream(sockets[0], reader=reader)


@pytest.fixture
def peer(sockets: tuple[socket.socket, socket.socket]) -> socket.socket:
    return sockets[1]


async def test_data_wakes_the_reader(stream: LeanSocketStream, peer: socket.socket, nursery: trio.Nursery) -> None:
    received: list[bytes] = []

    async def read() -> None:
        received.append(await stream.receive_some())

    nursery.start_soon(read)
    await wait_all_tasks_blocked()
    assert received == []
    peer.sendall(b"hello")
    with trio.fail_after(5):
        while not received:
            await trio.lowlevel.checkpoint()
    assert received == [b"hello"]


async def test_data_that_arrives_between_reads_is_returned_by_the_next_read(
    stream: LeanSocketStream, peer: socket.socket
) -> None:
    with trio.fail_after(5):
        for word in (b"one", b"two", b"three"):
            peer.sendall(word)
            await wait_all_tasks_blocked()
            assert await stream.receive_some() == word


async def test_data_larger_than_the_buffer_is_read_without_another_epoll_event(
    stream: LeanSocketStream, peer: socket.socket
) -> None:
    peer.sendall(b"x" * 100)
    with trio.fail_after(5):
        pieces = [await stream.receive_some(30) for _ in range(4)]
    assert [len(piece) for piece in pieces] == [30, 30, 30, 10]


async def test_eof_that_arrives_with_the_last_data_is_detected(stream: LeanSocketStream, peer: socket.socket) -> None:
    peer.sendall(b"last words")
    peer.shutdown(socket.SHUT_WR)
    with trio.fail_after(5):
        assert await stream.receive_some() == b"last words"
        assert await stream.receive_some() == b""
        assert await stream.receive_some() == b""


async def test_eof_without_data_wakes_the_reader(
    stream: LeanSocketStream, peer: socket.socket, nursery: trio.Nursery
) -> None:
    async def leave() -> None:
        await wait_all_tasks_blocked()
        peer.close()

    nursery.start_soon(leave)
    with trio.fail_after(5):
        assert await stream.receive_some() == b""


async def test_a_cancelled_wait_loses_no_data(stream: LeanSocketStream, peer: socket.socket) -> None:
    with trio.move_on_after(0.01) as scope:
        await stream.receive_some()
    assert scope.cancelled_caught
    peer.sendall(b"still here")
    with trio.fail_after(5):
        assert await stream.receive_some() == b"still here"


async def test_closing_the_stream_makes_a_blocked_read_raise_closed_resource_error(
    stream: LeanSocketStream, nursery: trio.Nursery
) -> None:
    async def close() -> None:
        await wait_all_tasks_blocked()
        await stream.aclose()

    nursery.start_soon(close)
    with trio.fail_after(5), pytest.raises(trio.ClosedResourceError):
        await stream.receive_some()


async def test_a_reused_file_descriptor_does_not_inherit_readiness_from_the_closed_socket(reader: EpollReader) -> None:
    """A closed socket's readiness must not carry over to a new socket with the same descriptor."""
    for _ in range(3):
        ours, theirs = socket.socketpair()
        ours.setblocking(False)
        stream = LeanSocketStream(ours, reader=reader)
        theirs.sendall(b"word")
        theirs.close()
        await wait_all_tasks_blocked()
        await stream.aclose()
    ours, theirs = socket.socketpair()
    with theirs:
        ours.setblocking(False)
        stream = LeanSocketStream(ours, reader=reader)
        with trio.move_on_after(0.01) as scope:
            await stream.receive_some()
        assert scope.cancelled_caught
        await stream.aclose()


async def test_many_sockets_are_read_concurrently(reader: EpollReader) -> None:
    pairs = [socket.socketpair() for _ in range(300)]
    received: list[bytes] = []

    async def read(ours: socket.socket) -> None:
        ours.setblocking(False)
        stream = LeanSocketStream(ours, reader=reader)
        received.append(await stream.receive_some())
        await stream.aclose()

    with trio.fail_after(10):
        async with trio.open_nursery() as readers:
            for ours, _ in pairs:
                readers.start_soon(read, ours)
            await wait_all_tasks_blocked()
            for number, (_, theirs) in enumerate(pairs):
                theirs.sendall(b"%d" % number)
    assert sorted(received) == sorted(b"%d" % number for number in range(len(pairs)))
    for _, theirs in pairs:
        theirs.close()


async def test_many_simultaneous_disconnects_do_not_delay_a_request_on_another_socket(
    reader: EpollReader, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(epoll_reader, "_EVENTS_MAX", 4)
    served = trio.Event()

    class Receiver:
        def data_received(self, data: bytes) -> bool:
            if data:
                served.set()
            return True

    connections = pairs(reader, 100)
    async with trio.open_nursery() as nursery:
        for stream, _ in connections:
            nursery.start_soon(stream.receive_inline, Receiver())
        await wait_all_tasks_blocked()
        *leaving, (_, asking) = connections
        for _, theirs in leaving:
            theirs.close()
        asking.sendall(b"request")
        for _ in range(3):  # Trio detects readiness in the first iteration, and runs ready tasks in any order
            await trio.lowlevel.checkpoint()
        assert served.is_set()
    asking.close()
    for stream, _ in connections:
        await stream.aclose()


@pytest.mark.parametrize("is_waiting", [True, False])
async def test_data_after_a_tcp_out_of_band_byte_is_read(
    reader: EpollReader, nursery: trio.Nursery, *, is_waiting: bool
) -> None:
    """A read stops before urgent data, and epoll reports no further edge."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        peer = socket.create_connection(listener.getsockname())
        ours, _ = listener.accept()
    ours.setblocking(False)
    stream = LeanSocketStream(ours, reader=reader)
    received = bytearray()
    done = trio.Event()

    class Receiver:
        def data_received(self, data: bytes) -> bool:
            received.extend(data)
            if len(received) == 11:
                done.set()
            return done.is_set()

    def send() -> None:
        peer.send(b"before")
        peer.send(b"!", socket.MSG_OOB)
        peer.send(b"after")

    if is_waiting:
        nursery.start_soon(stream.receive_inline, Receiver())
        await wait_all_tasks_blocked()
        send()
    else:
        send()
        await wait_all_tasks_blocked()
        nursery.start_soon(stream.receive_inline, Receiver())
    with peer, trio.fail_after(5):
        await done.wait()
        assert received == b"beforeafter"
        await stream.aclose()


# -- batched responses


@pytest.fixture
def gathering(monkeypatch: pytest.MonkeyPatch) -> None:
    """Force response batching, as if many connections were active."""
    monkeypatch.setattr(EpollReader, "is_gathering", lambda _: True)


async def test_responses_are_batched_while_at_least_three_connections_are_busy(
    reader: EpollReader, autojump_clock: trio.testing.MockClock
) -> None:
    connections = pairs(reader, 3)
    assert reader.is_gathering()
    with trio.move_on_after(1):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(connections[0][0].receive_some)
            await wait_all_tasks_blocked()
            assert not reader.is_gathering(), "a connection that is waiting for its client must not count as busy"
            connections[0][1].sendall(b"request")
            await trio.sleep(0.5)
            assert reader.is_gathering()
    for stream, theirs in connections:
        await stream.aclose()
        theirs.close()
    assert not reader.is_gathering()


def pairs(reader: EpollReader, count: int) -> list[tuple[LeanSocketStream, socket.socket]]:
    found = []
    for _ in range(count):
        ours, theirs = socket.socketpair()
        ours.setblocking(False)
        theirs.settimeout(5)
        found.append((LeanSocketStream(ours, reader=reader), theirs))
    return found


@pytest.mark.usefixtures("gathering")
async def test_batched_responses_are_sent_in_the_next_loop_iteration(reader: EpollReader) -> None:
    connections = pairs(reader, 3)
    for number, (stream, theirs) in enumerate(connections):
        answer = b"answer %d" % number
        assert stream.send_soon(answer) == len(answer)
        theirs.setblocking(False)
        with pytest.raises(BlockingIOError):
            theirs.recv(100)
    await wait_all_tasks_blocked()
    for number, (stream, theirs) in enumerate(connections):
        assert theirs.recv(100) == b"answer %d" % number
        await stream.aclose()
        theirs.close()


class Answering:
    """Responds to each request from its own buffer, and logs what had already been sent at that point."""

    def __init__(self, stream: LeanSocketStream, log: list[str]) -> None:
        self._stream = stream
        self._log = log

    def data_received(self, data: bytes) -> bool:
        self._stream.flush_soon(self)
        self._log.append("answered")
        return not data

    def flush(self) -> bool:
        self._log.append("left")
        return True

    async def finish_sending(self) -> None:
        raise AssertionError("finish_sending was called although no data was left to send")


@pytest.mark.parametrize(("clients", "expected"), [(1, ["left", "answered"]), (3, ["answered"] * 3 + ["left"] * 3)])
async def test_a_single_response_is_sent_immediately_but_simultaneous_responses_are_batched(
    reader: EpollReader, clients: int, expected: list[str]
) -> None:
    log: list[str] = []
    connections = pairs(reader, clients)
    async with trio.open_nursery() as serving:
        for stream, _ in connections:
            serving.start_soon(stream.receive_inline, Answering(stream, log))
        await wait_all_tasks_blocked()
        for _, theirs in connections:
            theirs.sendall(b"?")
        await wait_all_tasks_blocked()
        serving.cancel_scope.cancel()
    assert log == expected
    for stream, theirs in connections:
        await stream.aclose()
        theirs.close()


@pytest.mark.usefixtures("gathering")
async def test_responses_on_one_connection_stay_in_order(reader: EpollReader) -> None:
    ((stream, theirs),) = pairs(reader, 1)
    for piece in (b"one ", b"two ", b"three"):
        assert stream.send_soon(piece) == len(piece)
    await wait_all_tasks_blocked()
    assert theirs.recv(100) == b"one two three"
    await stream.aclose()
    theirs.close()


@pytest.mark.usefixtures("gathering")
async def test_closing_flushes_batched_data(reader: EpollReader) -> None:
    ((stream, theirs),) = pairs(reader, 1)
    stream.send_soon(b"last words")
    await stream.aclose()
    assert theirs.recv(100) == b"last words"
    assert theirs.recv(100) == b""
    theirs.close()


@pytest.mark.usefixtures("gathering")
async def test_a_slow_client_receives_all_data(reader: EpollReader) -> None:
    ((stream, theirs),) = pairs(reader, 1)
    filler = 0
    while (sent := stream.send_nowait(b"f" * 4096)) == 4096:
        filler += sent
    filler += sent
    assert stream.send_soon(b"answer" * 100) == 600  # buffered, because the socket is full
    await wait_all_tasks_blocked()

    def read_all() -> bytes:
        received = b""
        while len(received) < filler + 600 + 5:
            received += theirs.recv(65536)
        return received

    async with trio.open_nursery() as nursery:
        nursery.start_soon(stream.send_all, b"after")
        received = await trio.to_thread.run_sync(read_all)
    assert received == b"f" * filler + b"answer" * 100 + b"after"
    await stream.aclose()
    theirs.close()


@pytest.mark.usefixtures("gathering")
async def test_sending_to_a_disconnected_client_does_not_raise(reader: EpollReader) -> None:
    (gone, theirs), (stream, other) = pairs(reader, 2)
    theirs.close()
    gone.send_soon(b"to nobody")
    stream.send_soon(b"to somebody")
    await wait_all_tasks_blocked()
    assert other.recv(100) == b"to somebody"
    assert await gone.receive_some() == b""
    await gone.aclose()
    await stream.aclose()
    other.close()


@pytest.mark.usefixtures("gathering")
async def test_closing_a_connection_with_a_full_send_buffer_can_be_cancelled(reader: EpollReader) -> None:
    ((stream, theirs),) = pairs(reader, 1)
    while stream.send_nowait(b"f" * 4096):
        pass
    stream.send_soon(b"never read")
    await wait_all_tasks_blocked()
    with trio.move_on_after(0.01) as scope:
        await stream.aclose()
    assert scope.cancelled_caught
    with pytest.raises(trio.ClosedResourceError):
        await stream.receive_some()
    theirs.close()


async def test_a_read_cancelled_before_it_blocks_loses_no_data(stream: LeanSocketStream, peer: socket.socket) -> None:
    peer.sendall(b"a request")
    await wait_all_tasks_blocked()  # epoll reported the edge while no task was waiting
    with trio.CancelScope() as scope:
        scope.cancel()
        await stream.receive_some()
    assert scope.cancelled_caught
    with trio.fail_after(5):
        assert await stream.receive_some() == b"a request"


@pytest.mark.usefixtures("gathering")
async def test_batched_data_is_sent_before_eof(reader: EpollReader) -> None:
    """A server that rejects a request body closes the connection immediately after responding."""
    ((stream, theirs),) = pairs(reader, 1)
    stream.send_soon(b"last words")
    await stream.send_eof()
    assert theirs.recv(100) == b"last words"
    assert theirs.recv(100) == b""
    await stream.aclose()
    theirs.close()


def read_exactly(peer: socket.socket, size: int) -> None:
    while size:
        received = peer.recv(size)
        assert received, f"the connection closed with {size} bytes still expected"
        size -= len(received)


@pytest.mark.usefixtures("gathering")
async def test_a_send_succeeds_while_a_background_flush_is_waiting_for_the_same_socket(reader: EpollReader) -> None:
    """Part of a response is pending. The client reads, and the next response refills the socket in that iteration."""
    ((stream, theirs),) = pairs(reader, 1)
    filler = 0
    while sent := stream.send_nowait(b"f" * 4096):
        filler += sent
    stream.send_soon(b"answer" * 100)
    await wait_all_tasks_blocked()  # a task waits for the socket
    received = theirs.recv(filler)
    large = b"l" * (4 << 20)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(trio.to_thread.run_sync, read_exactly, theirs, filler - len(received) + 600 + len(large))
        sent = stream.send_soon(large)
        await stream.send_all(large[sent:])
    await stream.aclose()
    theirs.close()


async def test_the_unsent_part_of_a_large_response_is_not_recopied_on_each_send(reader: EpollReader) -> None:
    ((stream, theirs),) = pairs(reader, 1)
    size = 4 << 20
    stream.send_or_buffer(b"l" * size)
    left = size
    tracemalloc.start()
    while left > 1 << 20:
        left -= len(theirs.recv(65_536))
        stream.flush()
    _, peak_bytes = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert peak_bytes < 1 << 20
    async with trio.open_nursery() as nursery:
        nursery.start_soon(trio.to_thread.run_sync, read_exactly, theirs, left)
        await stream.finish_sending()
    await stream.aclose()
    theirs.close()


async def test_data_stays_in_order_when_the_socket_send_buffer_is_full(reader: EpollReader) -> None:
    ((stream, theirs),) = pairs(reader, 1)
    filled = 0
    while sent := stream.send_nowait(b"f" * 4096):
        filled += sent
    for piece in (b"one ", b"two ", b"three"):
        stream.send_or_buffer(piece)
    received = b""
    while len(received) < filled + len(b"one two three"):
        received += theirs.recv(65_536)
        await wait_all_tasks_blocked()
    assert received == b"f" * filled + b"one two three"
    await stream.aclose()
    theirs.close()


class Brisk:
    """A client that sends `requests` requests back to back, and a task that competes for the event loop."""

    def __init__(self, reader: EpollReader, *, requests: int) -> None:
        ((self.stream, self._theirs),) = pairs(reader, 1)
        self._left = requests
        self._begun = trio.Event()
        self.served = 0
        self.served_between_turns_max = 0

    def data_received(self, data: bytes) -> bool:
        self._begun.set()
        self.served += len(data)  # one byte each
        self._left -= len(data)
        if self._left > 0:
            self._theirs.sendall(b"?")
        return self._left <= 0

    async def run(self) -> None:
        """Serve all requests while another task runs as often as it can."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._count)
            self._theirs.sendall(b"?")
            with trio.fail_after(5):
                await self.stream.receive_inline(self)
            nursery.cancel_scope.cancel()
        self._theirs.close()
        await self.stream.aclose()

    async def _count(self) -> None:
        await self._begun.wait()
        seen = self.served
        while True:
            await trio.lowlevel.checkpoint()
            self.served_between_turns_max = max(self.served_between_turns_max, self.served - seen)
            seen = self.served


async def test_busy_polling_serves_several_requests_from_one_client_per_loop_iteration() -> None:
    moments = count()
    requests_a_turn = 4
    reader = EpollReader.create(
        busy_poll=BusyPoll(stopwatch=lambda: 0.0), stopwatch=lambda: next(moments) * 0.3 * ITERATION_SECONDS
    )
    assert reader is not None
    with closing(reader):
        async with trio.open_nursery() as nursery:
            await nursery.start(reader.run)
            brisk = Brisk(reader, requests=100)
            await brisk.run()
            nursery.cancel_scope.cancel()
    assert brisk.served == 100
    # Ready tasks run in any order, so one task can run twice between two runs of another.
    assert 2 < brisk.served_between_turns_max <= 2 * requests_a_turn, (
        "busy polling must serve several requests per loop iteration without starving other tasks"
    )


async def test_busy_polling_is_skipped_while_a_request_is_pending(reader: EpollReader) -> None:
    reader.calls.count += 1
    brisk = Brisk(reader, requests=100)
    await brisk.run()
    assert brisk.served_between_turns_max <= 2  # see above


async def test_busy_polling_for_one_client_does_not_starve_a_second_client(reader: EpollReader) -> None:
    """The second client is not delayed while the reader busy-polls for the first."""
    brisk, other = Brisk(reader, requests=100), Brisk(reader, requests=100)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(brisk.run)
        nursery.start_soon(other.run)
    assert brisk.served == other.served == 100


@pytest.mark.parametrize("is_shared", [True, False])
async def test_a_hang_up_is_detected_while_no_task_is_reading(reader: EpollReader, *, is_shared: bool) -> None:
    ours, theirs = socket.socketpair()
    ours.setblocking(False)
    async with LeanSocketStream(ours, reader=reader if is_shared else None) as stream:
        assert not stream.has_hung_up()
        theirs.send(b"a")
        await wait_all_tasks_blocked()
        assert not stream.has_hung_up()
        assert await stream.receive_some() == b"a"
        theirs.close()
        await wait_all_tasks_blocked()
        assert stream.has_hung_up()
