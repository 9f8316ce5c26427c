"""The peer transport: routes Raft messages and keeps connections in sync with the membership."""

import math
from collections.abc import Callable, Collection, Sequence
from typing import Final

import trio

from trioetcd.log import Logger, Throttle
from trioetcd.node.background.file_descriptors import IDLE_PEER_CONNECTIONS_MAX
from trioetcd.node.environment import Dialer
from trioetcd.node.protocols import PeerInfo, TransportStatus
from trioetcd.peer.headers import PeerHeaders, PeerIdentity
from trioetcd.peer.inbox import Inbox
from trioetcd.peer.link import Link
from trioetcd.peer.peer import Peer
from trioetcd.peer.protocols import RaftHandler
from trioetcd.peer.snapshot import SnapshotSlots
from trioetcd.peer.status import PeerCounters
from trioetcd.peer.stream import StreamWriter
from trioetcd.peer.timeouts import DEFAULT_TIMEOUTS, PeerTimeouts
from trioetcd.raft.types import Message
from trioetcd.scheduling.waiters import Signal

LOG_INTERVAL_SECONDS: Final = 10.0
"""Minimum interval between log messages about the same peer error."""

DELAY_SECONDS: Final = 0.01
"""Maximum delay for non-urgent messages.

A read waits this long if the follower that confirmed the previous read stops responding. A shorter delay would often
wake the other follower unnecessarily.
"""

REMOTES_MAX: Final = 64
"""Maximum number of peers that are not yet in the local member list."""


class Transport:
    """Sends messages to the other members. Implements `node.protocols.Transport`.

    `wall_clock` returns Unix time and is used to measure clock drift. No connections are opened before `run`, but
    `reconcile` may be called at any time.
    """

    def __init__(
        self,
        *,
        local: PeerIdentity,
        handler: RaftHandler,
        dialer: Dialer,
        wall_clock: Callable[[], float],
        log: Logger,
        timeouts: PeerTimeouts = DEFAULT_TIMEOUTS,
    ) -> None:
        self.local = local
        self.timeouts = timeouts
        self.throttle = Throttle(interval_seconds=LOG_INTERVAL_SECONDS, clock=trio.current_time)
        self.inbox = Inbox(local_id=local.member_id, handler=handler, log=log, throttle=self.throttle)
        self._handler = handler
        self._dialer = dialer
        self._wall_clock = wall_clock
        self._log = log
        self._slots = SnapshotSlots()
        self._peers: dict[int, Peer] = {}
        self._nursery: trio.Nursery | None = None
        self._has_delayed = Signal()

    def send(self, messages: Sequence[Message]) -> None:
        """Queue messages and flush the urgent ones without blocking.

        Messages are dropped if the peer is unknown or its queue is full. A peer with a full queue is reported as
        unreachable once per call.
        """
        full: set[int] = set()
        due: list[StreamWriter] = []
        for message in messages:
            peer = self._peers.get(message.to)
            if peer is None:
                self._log_unknown(message)
            elif not peer.send(message, due):
                full.add(message.to)
            elif message.may_wait:
                self._has_delayed.set()
        for writer in due:
            writer.send_now()
        for member_id in full:
            self._log_full(member_id)
            self._handler.report_unreachable(member_id)

    def reconcile(self, peers: Sequence[PeerInfo], removed: Collection[int]) -> None:
        """Update the connections to match the membership. `peers` are the other members, `removed` the former ones."""
        wanted = {info.id: info for info in peers if info.id != self.local.member_id}
        for member_id, peer in list(self._peers.items()):
            if member_id in removed or (peer.is_member and member_id not in wanted):
                self._drop(member_id)
        for member_id, info in wanted.items():
            known = self._peers.get(member_id)
            if known is not None and known.is_member:
                known.link.update_urls(info.urls)
                continue
            if known is not None:
                self._drop(member_id)
            self._add(member_id, info.urls, is_member=True)
        for member_id in wanted:
            self._peers[member_id].link.idle.capacity = max(IDLE_PEER_CONNECTIONS_MAX // len(wanted), 1)

    def note_sender(self, headers: PeerHeaders) -> None:
        """Record the version and peer URLs from a validated request."""
        peer = self._peers.get(headers.from_)
        if peer is not None:
            peer.link.version = headers.version_text
            if not peer.is_member:
                peer.link.update_urls(headers.peer_urls)
        elif headers.peer_urls and headers.from_ != self.local.member_id:
            self._add_remote(headers.from_, headers.peer_urls)

    def peer(self, member_id: int) -> Peer | None:
        """Return the peer with this ID, or None if it is not a member."""
        peer = self._peers.get(member_id)
        return peer if peer is not None and peer.is_member else None

    def status(self) -> TransportStatus:
        """Return the connection status of each peer."""
        return TransportStatus(tuple(peer.status() for peer in self._peers.values() if peer.is_member))

    def received_bytes(self, member_id: int) -> int:
        """Return how much this member has received from a peer, or 0 if that is not a member."""
        return 0 if (peer := self.peer(member_id)) is None else peer.link.counters.received_bytes

    def counters(self) -> tuple[PeerCounters, ...]:
        """Return a copy of each peer's traffic counters."""
        return tuple(peer.link.counters.copy() for peer in self._peers.values())

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run the connections until cancelled, then close them all immediately."""
        async with trio.open_nursery() as self._nursery:
            try:
                for peer in self._peers.values():
                    self._nursery.start_soon(peer.run, name=f"peer {peer.link.peer_id:x}")
                task_status.started()
                await self._flush_delayed()
            finally:
                self._nursery = None  # other tasks can run between its closing and the end of the block

    async def _flush_delayed(self) -> None:
        """Flush non-urgent messages after `DELAY_SECONDS`, so a slower follower confirms many reads in one batch."""
        while True:
            await self._has_delayed.wait()
            while (since := min((peer.waits_since for peer in self._peers.values()), default=math.inf)) < math.inf:
                await trio.sleep_until(since + DELAY_SECONDS)
                due = max(since, trio.current_time() - DELAY_SECONDS)
                for peer in self._peers.values():
                    peer.send_older(due)

    def _add_remote(self, member_id: int, urls: Sequence[str]) -> None:
        remotes = sum(not peer.is_member for peer in self._peers.values())
        if remotes < REMOTES_MAX:
            self._log.info(
                "received a request from a member that is not yet known", peer_id=f"{member_id:x}", urls=urls
            )
            self._add(member_id, urls, is_member=False)

    def _add(self, member_id: int, urls: Sequence[str], *, is_member: bool) -> None:
        link = Link(
            peer_id=member_id,
            urls=urls,
            local=self.local,
            handler=self._handler,
            inbox=self.inbox,
            dialer=self._dialer,
            timeouts=self.timeouts,
            log=self._log,
            throttle=self.throttle,
        )
        peer = Peer(link=link, slots=self._slots, wall_clock=self._wall_clock, is_member=is_member)
        self._peers[member_id] = peer
        if self._nursery is not None:
            self._nursery.start_soon(peer.run, name=f"peer {member_id:x}")
        self._log.info("added a peer", peer_id=f"{member_id:x}", urls=list(urls), is_member=is_member)

    def _drop(self, member_id: int) -> None:
        self._peers.pop(member_id).stop()
        self._log.info("dropped a peer", peer_id=f"{member_id:x}")

    def _log_unknown(self, message: Message) -> None:
        if (held_back := self.throttle.admit(("unknown", message.to))) is not None:
            self._log.info("dropped a message for an unknown peer", peer_id=f"{message.to:x}", held_back=held_back)

    def _log_full(self, member_id: int) -> None:
        if (held_back := self.throttle.admit(("full", member_id))) is not None:
            self._log.warning(
                "dropped messages for a peer: its queue is full",
                peer_id=f"{member_id:x}",
                held_back=held_back,
                remedy="check that peer's disk and network; nothing is lost, because Raft sends the data again",
            )
