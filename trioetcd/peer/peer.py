"""One peer: which way a message takes to it, and the tasks of its connections."""

from __future__ import annotations

import math
from collections.abc import Callable
from contextlib import aclosing
from typing import Final

import trio

from trioetcd.node.protocols import PeerStatus
from trioetcd.peer.guarded import GuardedStream
from trioetcd.peer.link import Link
from trioetcd.peer.pipeline import WORKERS, Pipeline
from trioetcd.peer.prober import Prober
from trioetcd.peer.snapshot import SnapshotSender, SnapshotSlots
from trioetcd.peer.stream import StreamKind, StreamReader, StreamWriter
from trioetcd.raft.types import APP, SNAP, Message

_APPEND: Final = StreamKind.APPEND  # as Python takes its time to find a member of an enumeration
_MESSAGE: Final = StreamKind.MESSAGE


class Peer:
    """Another member; or, with `is_member=False`, one that this member has not heard of yet but has to answer.

    To the latter there is a pipeline and a snapshot sender, no more, until the log makes it a member.
    """

    def __init__(self, *, link: Link, slots: SnapshotSlots, wall_clock: Callable[[], float], is_member: bool) -> None:
        self.link = link
        self.is_member = is_member
        self._writers: dict[StreamKind, StreamWriter] = {}
        self._pipeline = Pipeline(link=link)
        self._snapshots = SnapshotSender(link=link, slots=slots)
        self._prober = Prober(link=link, wall_clock=wall_clock)
        self._scope = trio.CancelScope()

    def send(self, message: Message, due: list[StreamWriter]) -> bool:
        """Queue a message on an open stream, or else the pipeline; False when it was dropped, as the queue is full.

        A stream that is to be flushed at once is added to `due`. Messages that may wait leave with the next urgent one,
        at the latest by `send_older`.
        """
        if message.type is SNAP:
            return self._send_snapshot(message)
        writers, writer = self._writers, None
        if message.type is APP:
            self.link.counters.sent_appends += 1
            writer = writers.get(_APPEND)
        writer = writer or writers.get(_MESSAGE)
        if not (writer or self._pipeline).mailbox.put(message):
            self.link.counters.dropped_messages += 1
            return False
        if writer is None:
            return True
        if not message.may_wait:
            if not writer.is_due:
                writer.is_due = True
                due.append(writer)
        elif writer.waits_since == math.inf:
            writer.waits_since = trio.current_time()
        return True

    @property
    def waits_since(self) -> float:
        """Since when the oldest delayed message waits; infinite when there is none."""
        return min((writer.waits_since for writer in self._writers.values()), default=math.inf)

    def send_older(self, moment: float) -> None:
        """Flush messages that have waited since `moment` or longer."""
        for writer in self._writers.values():
            if writer.waits_since <= moment:
                writer.send_now()

    def _send_snapshot(self, message: Message) -> bool:
        if not self._snapshots.mailbox.put(message):
            self.link.counters.dropped_messages += 1
            self.link.handler.report_snapshot(self.link.peer_id, ok=False)
        return True

    async def serve_stream(self, kind: StreamKind, stream: GuardedStream) -> None:
        """Write to a stream that the peer dialled, until it ends. A newer one of its kind takes its place."""
        writer = StreamWriter(link=self.link)
        if (older := self._writers.get(kind)) is not None:
            older.stop()
        self._writers[kind] = writer
        try:
            await writer.run(stream)
        finally:
            if self._writers.get(kind) is writer:
                del self._writers[kind]

    async def run(self) -> None:
        """Keep the connections until `stop` is called, or the task is cancelled."""
        with self._scope:
            async with aclosing(self.link), trio.open_nursery() as nursery:
                for _ in range(WORKERS):
                    nursery.start_soon(self._pipeline.run_worker)
                nursery.start_soon(self._snapshots.run)
                if self.is_member:
                    for kind in StreamKind:
                        nursery.start_soon(StreamReader(link=self.link, kind=kind).run)
                    nursery.start_soon(self._prober.run)

    def stop(self) -> None:
        """Drop the peer and everything that is queued for it."""
        self._scope.cancel()
        for writer in self._writers.values():
            writer.stop()

    def status(self) -> PeerStatus:
        """Return the state of the connection."""
        link = self.link
        return PeerStatus(
            id=link.peer_id,
            active=link.activity.is_active,
            active_since=link.activity.active_since,
            version=link.version,
            rtt_seconds=link.rtt_seconds,
            clock_difference_seconds=link.clock_difference_seconds,
            newest_request=link.newest_request,
        )
