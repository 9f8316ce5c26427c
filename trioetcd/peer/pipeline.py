"""The fallback transport: sends messages with POST /raft while no stream is open.

Concurrent posts overtake each other, and on a slow link a small one always overtakes a large one. The receiver drops a
proposal or an append that arrives out of order, so those are posted by a single worker. All other messages are small
and valid in any order. They have their own workers, so that heartbeats and votes never wait behind entries.
"""

from typing import Final

import trio

from trioetcd.peer.errors import PeerFailure
from trioetcd.peer.framing import FRAME_BYTES_TARGET, encode_frame
from trioetcd.peer.link import Link
from trioetcd.peer.mailbox import Mailbox
from trioetcd.peer.status import Outage
from trioetcd.raft.types import Message, MessageType

WORKERS: Final = 4
PIPELINE_QUEUE_CAPACITY: Final = 64
_ORDERED_QUEUE_CAPACITY: Final = WORKERS * PIPELINE_QUEUE_CAPACITY  # one worker empties it less often
_ORDERED: Final = frozenset({MessageType.PROP, MessageType.APP})


class Pipeline:
    """Message queues and the workers that post from them. There are no retries: Raft resends lost messages."""

    def __init__(self, *, link: Link) -> None:
        self._ordered = Mailbox(capacity=_ORDERED_QUEUE_CAPACITY)
        self._unordered = Mailbox(capacity=PIPELINE_QUEUE_CAPACITY)
        self._link = link
        self._outage: Outage | None = None

    def put(self, message: Message) -> bool:
        """Queue a message, or drop it and return False if its queue is full."""
        return (self._ordered if message.type in _ORDERED else self._unordered).put(message)

    def drop_appends(self) -> int:
        """Drop the queued appends and return their count."""
        return self._ordered.drop_appends()

    async def run(self) -> None:
        """Post batches until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._post_from, self._ordered)
            for _ in range(WORKERS):
                nursery.start_soon(self._post_from, self._unordered)

    async def _post_from(self, mailbox: Mailbox) -> None:
        while True:
            batch = await mailbox.take(bytes_target=FRAME_BYTES_TARGET)
            if not batch:
                continue
            body = encode_frame(batch)
            try:
                await self._link.post("/raft", body)
            except PeerFailure as failure:
                # Entries that queued up behind a failed post would reach the peer late, and after a gap.
                self._failed(failure, len(batch) + (mailbox.clear() if mailbox is self._ordered else 0))
            else:
                self._outage = None
                self._link.counters.sent_bytes += len(body)

    def _failed(self, failure: PeerFailure, count: int) -> None:
        self._outage = self._outage or Outage()
        if self._outage.should_log(str(failure)):
            self._link.log.warning("failed to post messages to a peer; dropping them", reason=str(failure))
        self._link.lost(count)
