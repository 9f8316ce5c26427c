"""The fallback transport: sends messages with POST /raft while no stream is open."""

from __future__ import annotations

from typing import Final

from trioetcd.peer.errors import PeerFailure
from trioetcd.peer.framing import FRAME_BYTES_TARGET, encode_frame
from trioetcd.peer.link import Link
from trioetcd.peer.mailbox import Mailbox
from trioetcd.peer.status import Outage

WORKERS: Final = 4
PIPELINE_QUEUE_CAPACITY: Final = 64


class Pipeline:
    """A message queue and the workers that post from it. There are no retries, because Raft resends lost messages."""

    def __init__(self, *, link: Link) -> None:
        self.mailbox = Mailbox(capacity=PIPELINE_QUEUE_CAPACITY)
        self._link = link
        self._outage: Outage | None = None

    async def run_worker(self) -> None:
        """Post batches until cancelled. Workers run concurrently, so batches may be reordered."""
        while True:
            batch = await self.mailbox.take(bytes_target=FRAME_BYTES_TARGET)
            if not batch:
                continue
            body = encode_frame(batch)
            try:
                await self._link.post("/raft", body)
            except PeerFailure as failure:
                self._failed(failure, len(batch))
            else:
                self._outage = None
                self._link.counters.sent_bytes += len(body)

    def _failed(self, failure: PeerFailure, count: int) -> None:
        self._outage = self._outage or Outage()
        if self._outage.should_log(str(failure)):
            self._link.log.warning("failed to post messages to a peer; dropping them", reason=str(failure))
        self._link.lost(count)
