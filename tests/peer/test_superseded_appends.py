"""A snapshot replaces the appends that wait for its follower, and no other message."""

import pytest
import trio

from trioetcd.raft.types import Entry, Message, MessageType

FILLER = Message(MessageType.APP, 2, 1, term=1, entries=(Entry(1, 1, data=bytes(600_000)),))
"""Larger than the socket buffers, so that later messages wait."""
PROPOSAL = Message(MessageType.PROP, 2, 1, term=1, entries=(Entry(0, 0, data=b"forwarded"),))


class RefusesStreams:
    """Breaks the requests for streams whose path starts with `path`."""

    def __init__(self, dialer, path: bytes) -> None:
        self._dialer, self._path = dialer, path

    async def dial(self, url: str):
        stream = await self._dialer.dial(url)
        send = stream.send_nowait
        stream.send_nowait = lambda data: send(bytes(data).replace(self._path, self._path.upper()))
        return stream


@pytest.mark.parametrize(
    "refused",
    [b"/nothing", b"/raft/stream/append", b"/raft/stream"],
    ids=["append stream", "message stream", "pipeline"],
)
async def test_a_snapshot_drops_the_appends_that_wait_for_the(autojump_clock, cluster, make, refused) -> None:
    one = await cluster.add(1, peers=[1, 2])
    two = await cluster.add(2, peers=[1, 2], dialer=RefusesStreams(cluster.network.host("m2"), refused))
    await trio.sleep(1)
    cluster.network.limit_bandwidth("m1", "m2", 1_000_000)
    one.transport.send([FILLER])
    await trio.sleep(0.01)
    one.transport.send([make.app(1), PROPOSAL, make.app(2), make.beat(3), make.commit(4), make.snap(), make.app(5)])
    await trio.sleep(3)
    appends = [message for message in two.handler.received if message.type is MessageType.APP]
    assert [message.index for message in appends] == [FILLER.index, 5]
    assert PROPOSAL in two.handler.received
    assert make.beat(3) in two.handler.received
    assert (one.handler.snapshots, one.handler.unreachable) == ([(2, True)], [])
    [counters] = one.transport.counters()
    assert (counters.dropped_messages, counters.sent_failures) == (3, 0)
