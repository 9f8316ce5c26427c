"""Automatic compaction of old history, on etcd's schedule (server/etcdserver/api/v3compactor).

    periodic   Once per period, or hourly if the period is longer, compact to the revision of one period ago.
               The revision is sampled ten times between compactions.
    revision   Every five minutes, compact to the current revision minus the retention.

Only the leader compacts, but every member samples revisions so that a new leader can continue the schedule.
"""

from __future__ import annotations

from collections import deque
from typing import Final

import trio

from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.config.auto_compaction import AutoCompaction, PeriodicCompaction
from trioetcd.log import Logger
from trioetcd.node.consensus.proposals import Proposals
from trioetcd.node.leadership import Leadership
from trioetcd.storage.internal_ops import HistoryExpired
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.requests import RaftRequest

REVISION_POLL_SECONDS: Final = 300.0
INTERVAL_SECONDS_MAX: Final = 3600.0
POLLS_PER_INTERVAL: Final = 10


class AutoCompactor:
    """Compacts history by age or revision count while this member is the leader."""

    def __init__(
        self,
        *,
        what: AutoCompaction,
        machine: StateMachine,
        leadership: Leadership,
        proposals: Proposals,
        log: Logger,
    ) -> None:
        self._policy = what
        self._machine = machine
        self._leadership = leadership
        self._proposals = proposals
        self._log = log
        self._compacted = 0  # the last revision compacted by this task

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Compact on schedule until cancelled."""
        task_status.started()
        if isinstance(self._policy, PeriodicCompaction):
            await self._run_periodic(self._policy.period_seconds)
        else:
            await self._run_by_revision(self._policy.revisions)

    async def _run_periodic(self, period_seconds: float) -> None:
        interval_seconds = min(period_seconds, INTERVAL_SECONDS_MAX)
        sample_seconds = interval_seconds / POLLS_PER_INTERVAL
        samples_per_period = round(period_seconds / sample_seconds)
        noted = deque([self._machine.store.revision], maxlen=samples_per_period + 1)
        samples_until_due = samples_per_period
        while True:
            await trio.sleep(sample_seconds)
            samples_until_due -= 1
            if samples_until_due <= 0 and self._leadership.is_leader and await self._compact(noted[0]):
                samples_until_due = POLLS_PER_INTERVAL
            noted.append(self._machine.store.revision)

    async def _run_by_revision(self, revisions: int) -> None:
        while True:
            await trio.sleep(REVISION_POLL_SECONDS)
            if self._leadership.is_leader:
                await self._compact(self._machine.store.revision - revisions)

    async def _compact(self, revision: int) -> bool:
        """Compact history before `revision`. Return False if the next check should try again."""
        if revision <= self._compacted or self._machine.standby.active:  # a standby copies the compactions
            return False
        try:
            await self._proposals.submit(RaftRequest(HistoryExpired(revision=revision)), bounded=False)
        except ApiError as error:
            if error != ApiError.of(ErrorKind.COMPACTED):
                self._log.warning("failed auto compaction", revision=revision, error=error.message)
                return False
        self._compacted = revision
        self._log.info("completed auto compaction", revision=revision)
        return True
