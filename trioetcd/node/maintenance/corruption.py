"""Detects data inconsistency by comparing key hashes across members (etcd's server/etcdserver/corrupt.go).

The startup check compares this member with its peers before it serves anything. The periodic check runs on the leader
and raises a CORRUPT alarm for the member that differs, which blocks writes until an operator disarms it.

Members that are down, lagging or compacted to a different revision cannot be compared.
"""

from __future__ import annotations

from typing import Final

import trio

from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError
from trioetcd.config import StartRefused, how_to_replace
from trioetcd.log import Logger
from trioetcd.node.consensus.proposals import Proposals
from trioetcd.node.consensus.reads import LinearizableReads
from trioetcd.node.leadership import Leadership
from trioetcd.node.maintenance.hashing import hash_keys
from trioetcd.node.protocols import HashSource, PeerHash
from trioetcd.storage.internal_ops import AlarmRaised
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.mvcc.hash import HashKv
from trioetcd.storage.requests import RaftRequest

_CORRUPT: Final = int(m.AlarmType.CORRUPT)


async def fetch_peer_hashes(
    machine: StateMachine, member_id: int, source: HashSource, revision: int
) -> dict[int, PeerHash]:
    """Return peer hashes keyed by member ID, omitting peers that do not respond."""
    found = {}
    for member in machine.members.members():
        if member.id != member_id and (peer := await source.fetch(member.peer_urls, revision)) is not None:
            found[member.id] = peer
    return found


async def refuse_corrupt_start(*, machine: StateMachine, member_id: int, source: HashSource, log: Logger) -> None:
    """Raise `StartRefused` if any peer has a different hash at this member's revision."""
    own = await hash_keys(machine, 0)
    peers = await fetch_peer_hashes(machine, member_id, source, own.revision)
    different = [f"{one:x}" for one, peer in peers.items() if _contradicts(own, peer)]
    log.info(
        "compared key hashes with the other members", revision=own.revision, members=len(peers), different=different
    )
    if different:
        raise StartRefused(
            f"member {member_id:x} found data inconsistency with peers: its keys at revision {own.revision} differ "
            f"from those of {', '.join(different)}; identify the corrupt member; then, {how_to_replace('MEMBER')}"
        )


def _contradicts(own: HashKv, peer: PeerHash) -> bool:
    return peer.compact_revision == own.compact_revision and peer.hash != own.hash


class CorruptionCheck:
    """The leader's periodic hash comparison. With `after_compactions`, it runs only after a new compaction."""

    def __init__(
        self,
        *,
        machine: StateMachine,
        leadership: Leadership,
        reads: LinearizableReads,
        proposals: Proposals,
        source: HashSource,
        interval_seconds: float,
        log: Logger,
        after_compactions: bool = False,
    ) -> None:
        self._after_compactions = after_compactions
        self._compacted = machine.store.compact_revision  # as of the last check
        self._machine = machine
        self._leadership = leadership
        self._reads = reads
        self._proposals = proposals
        self._source = source
        self._interval_seconds = interval_seconds
        self._log = log

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Check periodically while this member is the leader, until cancelled."""
        task_status.started()
        while True:
            await trio.sleep(self._interval_seconds)
            if self._leadership.is_leader and self._is_due:
                self._compacted = self._machine.store.compact_revision
                try:
                    await self.check()
                except ApiError as error:
                    self._log.warning("failed to complete the corruption check", error=error.message)

    @property
    def _is_due(self) -> bool:
        return not self._after_compactions or self._machine.store.compact_revision != self._compacted

    async def check(self) -> None:
        """Compare hashes and activate the alarm for the first member that differs. May raise `ApiError`."""
        own_id = self._leadership.member_id
        own = await hash_keys(self._machine, 0)
        peers = await fetch_peer_hashes(self._machine, own_id, self._source, own.revision)
        await self._reads.wait_linearizable()
        # After the linearizable read, no healthy peer can have reported a higher revision.
        revision, compacted = self._machine.store.revision, self._machine.store.compact_revision
        for member_id, peer in peers.items():
            if peer.revision > revision or peer.compact_revision > compacted or _contradicts(own, peer):
                self._log.error(
                    "detected inconsistent keys on a member", member_id=f"{member_id:x}", revision=own.revision
                )
                await self._raise_alarm(member_id)
                return

    async def _raise_alarm(self, member_id: int) -> None:
        if not self._machine.alarms.is_raised(member_id, _CORRUPT):
            await self._proposals.submit(RaftRequest(AlarmRaised(member_id=member_id, alarm=_CORRUPT)), bounded=False)
