"""Makes a restored cluster continue above the revisions of the data that it has replaced.

A restore leaves one gap (`storage/mvcc/gaps.py`), which is too short if the former cluster had itself been restored or
forced. Each member knows only its own former data, and all must restore the same state. So a member merely stores a
*floor*, and the cluster skips further gaps through its log.

A member may have lost its former data, or missed a force. Before it first serves, it therefore takes the highest floor
of all members that respond. A member that starts later with a higher floor causes the skip then.
"""

from contextlib import suppress

import trio

from trioetcd.api.errors import ApiError
from trioetcd.log import Logger
from trioetcd.node.consensus.proposals import Proposals
from trioetcd.node.consensus.reads import LinearizableReads
from trioetcd.node.identity.statement import StatementSource
from trioetcd.node.leadership import Leadership
from trioetcd.storage.internal_ops import RevisionsSkipped
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.requests import RaftRequest


class RevisionFloor:
    """Must be constructed before any entry is applied, because a leader's snapshot replaces the stored floor."""

    def __init__(
        self,
        *,
        machine: StateMachine,
        leadership: Leadership,
        reads: LinearizableReads,
        proposals: Proposals,
        source: StatementSource,
        election_timeout_seconds: float,
        log: Logger,
    ) -> None:
        self._machine = machine
        self._leadership = leadership
        self._reads = reads
        self._proposals = proposals
        self._source = source
        self._election_timeout_seconds = election_timeout_seconds
        self._log = log
        own = machine.members.get(leadership.member_id)
        self._floor = 0 if own is None or own.client_urls else machine.lineage.record.floor

    async def reach(self) -> None:
        """Return once the cluster's revision is at the floor. Only the first start after a restore has to wait."""
        if not self._floor:
            return
        await self._catch_up()  # the members of the quorum are now running
        async with trio.open_nursery() as nursery:
            for member in self._machine.members.members():
                for url in () if member.id == self._leadership.member_id else member.peer_urls:
                    nursery.start_soon(self._ask, url)
        # Members that propose at once would each add a gap. That is harmless, but some programs keep 32 bits.
        if self._machine.store.revision < self._floor and not self._leadership.is_leader:
            await trio.sleep(self._election_timeout_seconds)
        while await self._catch_up() < self._floor:
            self._log.info("skipping the revisions that were used before the restore", floor=self._floor)
            with suppress(ApiError):  # the next round shows whether it was applied
                await self._proposals.submit(RaftRequest(RevisionsSkipped()), bounded=False)

    async def _ask(self, url: str) -> None:
        other = await self._source.fetch(url)
        if other is not None and other.lineage.seed == self._machine.lineage.record.seed:
            self._floor = max(self._floor, other.lineage.floor)

    async def _catch_up(self) -> int:
        """Wait for a quorum, and return the current revision."""
        while True:
            with suppress(ApiError):
                await self._reads.wait_linearizable()
                return self._machine.store.revision
            await trio.sleep(self._election_timeout_seconds / 10)
