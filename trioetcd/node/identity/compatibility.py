"""Lets a restored cluster keep the members that an earlier release restored.

Those members have no seed (`storage/identity/lineage.py`). They are accepted while they run that release, because it
makes no claims. Once upgraded, they would look like members that were never restored, and the upgrade would split the
cluster. So a member with a seed compares key hashes while they are connected. If all match, it announces that the seed
is optional. Different seeds, origins and logs still contradict each other.
"""

from __future__ import annotations

from typing import Final

import trio

from trioetcd.api.errors import ApiError
from trioetcd.log import Logger
from trioetcd.node.consensus.proposals import Proposals
from trioetcd.node.consensus.reads import LinearizableReads
from trioetcd.node.identity.conflicts import HOW_TO_CHOOSE
from trioetcd.node.leadership import Leadership
from trioetcd.node.maintenance.corruption import collect_hashes, compare_members
from trioetcd.node.protocols import HashSource, Transport
from trioetcd.storage.identity.compatibility import encode_change
from trioetcd.storage.identity.lineage import LineageChange
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.requests import RaftRequest
from trioetcd.util.delays import DoublingDelay

_POLL_SECONDS: Final = 1.0
_PAUSE_SECONDS_MIN: Final = 5.0
_PAUSE_SECONDS_MAX: Final = 3600.0
"""Each comparison scans every member's database, so the pause after one doubles between these limits."""


class SeedCheck:
    def __init__(
        self,
        *,
        machine: StateMachine,
        transport: Transport,
        leadership: Leadership,
        reads: LinearizableReads,
        proposals: Proposals,
        source: HashSource,
        log: Logger,
    ) -> None:
        self._machine = machine
        self._transport = transport
        self._leadership = leadership
        self._reads = reads
        self._proposals = proposals
        self._source = source
        self._log = log

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Compare hashes whenever that is needed and possible, until cancelled."""
        task_status.started()
        pause = DoublingDelay(_PAUSE_SECONDS_MIN, _PAUSE_SECONDS_MAX)
        while True:
            await trio.sleep(_POLL_SECONDS)
            if self._is_due():
                try:
                    await self._check()
                except ApiError as error:
                    self._log.info("failed to compare the restored data; retrying", error=error.message)
                await trio.sleep(pause.next_seconds())

    def _is_due(self) -> bool:
        record = self._machine.lineage.record
        if not record.seed or record.is_seed_optional or not self._leadership.has_leader:
            return False
        # A peer that has responded to a probe without a claim runs an earlier release.
        peers = self._transport.status().peers
        are_connected = all(one.active and one.rtt_seconds is not None for one in peers)
        return are_connected and any(one.claim is None for one in peers)

    async def _check(self) -> None:
        hashes = await collect_hashes(self._machine, self._leadership.member_id, self._source, self._log)
        found = await compare_members(self._machine, self._leadership.member_id, hashes, self._reads, self._log)
        if not found.is_complete or len(set(found.states.values())) > 1:
            self._log.warning(
                "members of an earlier release may have been restored from other data",
                hashes=found.describe(),
                remedy=f"if this repeats, {HOW_TO_CHOOSE}",
            )
            return
        change = LineageChange(self._leadership.term, is_seed_optional=True)
        await self._proposals.submit(RaftRequest(encode_change(change)), bounded=False)
        if self._machine.lineage.record.is_seed_optional:  # an election would have voided the change
            self._log.info("the members of an earlier release have the same restored data", revision=found.revision)
