"""A stream to a peer whose socket is full, breaks, or does not support non-blocking writes."""

import pytest
import trio
import trio.testing

from trioetcd.peer.framing import decode_frame
from trioetcd.peer.guarded import GuardedStream
from trioetcd.peer.headers import PeerIdentity, write_headers
from trioetcd.peer.stream import HEARTBEAT_SECONDS, StreamWriter
from trioetcd.peer.websocket import run_client_stream
from trioetcd.raft.types import Entry, Message, MessageType

LARGE_BYTES = 600_000
HEADERS = write_headers(PeerIdentity(2, 0xC1, "3.5.1", "3.0.0"), to=1)


def large(index: int) -> Message:
    """Larger than the socket buffers, both here and with the kernel's defaults."""
    return Message(MessageType.APP, 2, 1, term=1, index=index, entries=(Entry(1, index + 1, data=bytes(LARGE_BYTES)),))


def indexes(messages) -> list[int]:
    return [message.index for message in messages]


class Reader:
    """The receiving end of a stream that bypasses the cluster's network."""

    def __init__(self) -> None:
        self.received: list[Message] = []
        self.frames = 0

    async def run(self, stream: trio.abc.Stream, *, pause_seconds: float = 0.0) -> None:
        async def use(frames) -> None:
            while True:
                self.received += [one for frame in await frames.receive() for one in decode_frame(frame)]
                self.frames += 1
                await trio.sleep(pause_seconds)

        guarded = GuardedStream(stream, receive_seconds=100, send_seconds=5)
        await run_client_stream(guarded, host="m1", target="/raft/stream/append/2", headers=HEADERS, use=use)


async def test_messages_queue_in_order_after_a_partial_write(autojump_clock, cluster, make) -> None:
    one, two = await cluster.pair()
    cluster.network.partition("m1", "m2")
    sent = [large(1), make.app(2), make.app(3), large(4), make.app(5)]
    for message in sent:
        one.transport.send([message])
        await trio.sleep(HEARTBEAT_SECONDS / 4)  # a heartbeat is due in between
    cluster.network.heal()
    assert indexes(await two.handler.wait_received(len(sent))) == indexes(sent)
    assert one.handler.unreachable == []
    one.transport.send([make.app(6)])
    await trio.testing.wait_all_tasks_blocked()
    assert two.handler.received[len(sent) :] == [make.app(6)], (
        "the stream must deliver new messages after its backlog has drained"
    )


async def test_a_message_queued_behind_a_partially_written_heartbeat_is_delivered(
    autojump_clock, cluster, make
) -> None:
    """The socket accepted part of a heartbeat, and the task is waiting to send the rest."""
    one, two = await cluster.pair()
    writer = one.transport.peer(2)._writers
    [append] = [stream for kind, stream in writer.items() if kind.value == "append"]
    cluster.network.partition("m1", "m2")
    pipe = append._frames._stream._send_stream._sends
    pipe.data += bytes(256 * 1024 - 2)  # space for two bytes
    append._woken.set()
    await trio.testing.wait_all_tasks_blocked()
    del pipe.data[: 256 * 1024 - 2]  # there is space again, but the task has not noticed yet
    one.transport.send([make.app(1)])
    cluster.network.heal()
    assert await two.handler.wait_received(1) == [make.app(1)]
    assert one.is_active(2)


async def test_a_broken_stream_reports_the_peer_unreachable_asynchronously_and_only_once(
    autojump_clock, cluster, make
) -> None:
    one, _ = await cluster.pair()
    cluster.network.drop_connections("m1", "m2")
    one.transport.send([large(1), large(2), make.app(3)])
    one.transport.send([make.app(4)])
    assert one.handler.unreachable == []
    await trio.testing.wait_all_tasks_blocked()
    assert one.handler.unreachable == [2]
    [counters] = one.transport.counters()
    assert counters.dropped_messages == 4
    assert counters.sent_failures == 1


async def test_a_replaced_stream_drops_its_backlog_and_reports_the_peer_unreachable_once(
    autojump_clock, cluster, make
) -> None:
    one, two = await cluster.pair()
    cluster.network.partition("m1", "m2")
    one.transport.send([large(1), make.app(2)])
    await trio.testing.wait_all_tasks_blocked()
    got = []

    async def use(frames) -> None:
        assert one.handler.unreachable == [2]
        one.transport.send([make.app(3), make.app(4)])
        got.extend([one for frame in await frames.receive() for one in decode_frame(frame)])

    stream = GuardedStream(await cluster.network.host("elsewhere").dial(one.url), receive_seconds=9, send_seconds=9)
    await run_client_stream(stream, host="m1", target="/raft/stream/append/2", headers=HEADERS, use=use)
    assert got == [make.app(3), make.app(4)]
    [counters] = one.transport.counters()
    assert counters.dropped_messages == 2
    assert two.handler.received == []


@pytest.fixture
async def link(cluster):
    one = await cluster.add(1, peers=[1, 2])
    return one.transport.peer(2).link


async def test_queued_messages_are_sent_after_the_websocket_upgrade(autojump_clock, link, nursery, make) -> None:
    writer, reader = StreamWriter(link=link), Reader()
    ours, theirs = trio.testing.memory_stream_pair()
    assert writer.mailbox.put(make.app(1))
    writer.send_now()
    assert len(writer.mailbox) == 1
    nursery.start_soon(writer.run, GuardedStream(ours, receive_seconds=100, send_seconds=5))
    await trio.testing.wait_all_tasks_blocked()
    assert writer.mailbox.put(make.app(2))
    writer.send_now()
    nursery.start_soon(reader.run, theirs)
    await trio.testing.wait_all_tasks_blocked()
    assert reader.received == [make.app(1), make.app(2)]
    assert reader.frames == 1


async def test_message_order_is_preserved_on_a_stream_that_supports_only_blocking_sends(
    autojump_clock, link, nursery, make
) -> None:
    """As with TLS, nothing is sent in the event loop iteration that produced it."""
    writer, reader = StreamWriter(link=link), Reader()
    ours, theirs = trio.testing.lockstep_stream_pair()  # each send waits for the receiver
    nursery.start_soon(writer.run, GuardedStream(ours, receive_seconds=100, send_seconds=5))
    nursery.start_soon(lambda: reader.run(theirs, pause_seconds=HEARTBEAT_SECONDS / 3))
    await trio.testing.wait_all_tasks_blocked()
    sent = [large(0), *map(make.app, range(1, 20))]
    for message in sent:
        assert writer.mailbox.put(message)
        writer.send_now()
        await trio.sleep(HEARTBEAT_SECONDS / 4)
    await trio.sleep(20 * HEARTBEAT_SECONDS)
    assert indexes(reader.received) == indexes(sent)
    assert reader.frames > len(sent) // 2


async def test_a_60_mb_message_is_delivered_intact(autojump_clock, cluster) -> None:
    one, two = await cluster.pair()
    message = Message(MessageType.APP, 2, 1, term=1, index=1, entries=(Entry(1, 2, data=bytes(60_000_000)),))
    one.transport.send([message])
    [received] = await two.handler.wait_received(1)
    assert received.entries[0].data == message.entries[0].data
    assert one.handler.unreachable == []
