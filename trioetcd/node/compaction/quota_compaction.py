"""`--compact-when-full`: the leader discards the oldest history before the quota stops writes.

A client cannot always do this itself. kube-apiserver writes a key before each compaction, so once the NOSPACE alarm
refuses that write, it never compacts again. Compactions are allowed during the alarm, and every release applies them
alike.

At 90% of the quota, the leader compacts down to 75%. If live data leaves little space for history, it frees less, so
that the newer half of the history stays for watchers and paged lists.
"""

from __future__ import annotations

from typing import Final

import trio

from trioetcd.api import messages as m
from trioetcd.log import Logger
from trioetcd.node.compaction.auto_compaction import expire_history, may_compact
from trioetcd.node.consensus.proposals import Proposals
from trioetcd.node.leadership import Leadership
from trioetcd.node.space.quota import DISARM_PERCENT, Quota
from trioetcd.scheduling import routine
from trioetcd.scheduling.slicing.runner import run_slices
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.mvcc.usage import measure_history

START_PERCENT: Final = DISARM_PERCENT
"""Any higher, and an alarm could stay active at a usage that starts no compaction."""
TARGET_PERCENT: Final = 75
LIVE_PERCENT_MAX: Final = 88
"""With more live data than this, a compaction would cost nearly all history and leave almost no space for writes."""
POLL_SECONDS: Final = 0.2
RETRY_SECONDS: Final = 5.0
RETRY_FACTOR: Final = 10  # a store that stays full spends at most a tenth of its time on measuring


class QuotaCompactor:
    """Compacts by the leader's own usage and quota."""

    def __init__(
        self, *, machine: StateMachine, quota: Quota, leadership: Leadership, proposals: Proposals, log: Logger
    ) -> None:
        self._machine = machine
        self._quota = quota
        self._leadership = leadership
        self._proposals = proposals
        self._log = log
        self._has_warned = False

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Poll the usage until cancelled."""
        task_status.started()
        while True:
            await routine.sleep(POLL_SECONDS)
            started, limit_bytes = trio.current_time(), self._quota.limit_bytes
            if limit_bytes is not None and self._is_due(limit_bytes) and not await self._compact(limit_bytes):
                await trio.sleep(max(RETRY_SECONDS, RETRY_FACTOR * (trio.current_time() - started)))

    def _is_due(self, limit_bytes: int) -> bool:
        machine = self._machine
        if not may_compact(machine, self._leadership) or machine.store.compaction.is_pending:
            return False  # during a compaction, the usage still includes what it will free
        # A large write raises the alarm at a lower usage, and its retries need space too.
        percent = TARGET_PERCENT if machine.alarms.raised_by_members(m.AlarmType.NOSPACE) else START_PERCENT
        return 100 * machine.used_bytes > percent * limit_bytes

    async def _compact(self, limit_bytes: int) -> bool:
        """Return False if it is useless to check again soon."""
        machine = self._machine
        store, compacted, used_bytes = machine.store, machine.store.compact_revision, machine.used_bytes
        history = await run_slices(measure_history(store), has_priority=True)
        if machine.store is not store or store.compact_revision != compacted or not self._is_due(limit_bytes):
            return True
        live_bytes = used_bytes - history.size_bytes
        sizes = {"size_bytes": used_bytes, "history_bytes": history.size_bytes, "quota_size_bytes": limit_bytes}
        if 100 * live_bytes > LIVE_PERCENT_MAX * limit_bytes:
            if not self._has_warned:
                self._log.warning(
                    "live data fills the quota, so a compaction would not free enough: delete keys, or raise "
                    "--quota-backend-bytes",
                    **sizes,
                )
            self._has_warned = True
            return False
        self._has_warned = False
        target_bytes = max(TARGET_PERCENT * limit_bytes // 100, (live_bytes + START_PERCENT * limit_bytes // 100) // 2)
        if used_bytes <= target_bytes:
            return False
        revision, freed_bytes = history.find_revision(used_bytes - target_bytes)
        if not await expire_history(self._proposals, revision, self._log):
            return False
        self._log.warning(
            "the database was nearly full: compacted the oldest history",
            revision=revision,
            freed_bytes=freed_bytes,
            **sizes,
        )
        return True
