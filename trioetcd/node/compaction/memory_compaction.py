"""`--compact-when-full`: the leader discards the oldest history before its index exhausts its memory.

`MemoryStatus.is_full` decides when. The estimate falls with each compaction although the process rarely shrinks, so the
next one is due only after new history has filled the freed memory.

The leader compacts down to 75% of its limit, and of its memory quota. If that would take more than the older half of
the history, it frees only that half, and repeats this while the member is still full.
"""

from __future__ import annotations

from typing import Final

import trio

from trioetcd.log import Logger
from trioetcd.node.compaction.auto_compaction import expire_history, may_compact
from trioetcd.node.compaction.quota_compaction import RETRY_FACTOR, RETRY_SECONDS
from trioetcd.node.compaction.write_pace import WritePace
from trioetcd.node.consensus.proposals import Proposals
from trioetcd.node.leadership import Leadership
from trioetcd.node.space.memory_monitor import MemoryMonitor
from trioetcd.node.space.memory_quota import MemoryQuota
from trioetcd.scheduling import routine
from trioetcd.scheduling.slicing.runner import run_slices
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.mvcc.usage import index_costs, measure_history

TARGET_SHARE: Final = 0.75
POLL_SECONDS: Final = 0.5


class MemoryCompactor:
    """Compacts by the leader's own index and memory limit."""

    def __init__(
        self,
        *,
        machine: StateMachine,
        memory: MemoryMonitor,
        quota: MemoryQuota,
        leadership: Leadership,
        proposals: Proposals,
        log: Logger,
    ) -> None:
        self._machine = machine
        self._memory = memory
        self._quota = quota
        self._leadership = leadership
        self._proposals = proposals
        self._log = log

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Poll the estimate until cancelled."""
        task_status.started()
        while True:
            await routine.sleep(POLL_SECONDS)
            started = trio.current_time()
            if await self._is_due() and not await self._compact():
                await trio.sleep(max(RETRY_SECONDS, RETRY_FACTOR * (trio.current_time() - started)))

    async def _is_due(self) -> bool:
        if not (self._may_compact() and self._memory.status().may_be_full):
            return False
        await self._memory.measure()
        return self._may_compact() and self._memory.status().is_full

    def _may_compact(self) -> bool:
        """During a compaction, the estimate still includes what it will free."""
        return may_compact(self._machine, self._leadership) and not self._machine.store.compaction.is_pending

    async def _compact(self) -> bool:
        """Return False if it is useless to check again soon."""
        store = self._machine.store
        compacted = store.compact_revision
        slices = WritePace(store.counts).merge(measure_history(store, costs=index_costs))
        history = await run_slices(slices, has_priority=True)
        if not await self._is_due() or self._machine.store is not store or store.compact_revision != compacted:
            return True
        # The measurement omits the history that has been written since it began.
        status = self._memory.status()._replace(history_bytes=history.size_bytes)
        if not status.is_full:
            return store.revision > history.last
        assert status.limit_bytes is not None
        excess_bytes = max(
            status.required_bytes - int(TARGET_SHARE * status.limit_bytes),
            self._quota.retained_bytes() - int(TARGET_SHARE * self._quota.quota_bytes),
        )
        revision, freed_bytes = history.find_revision(min(excess_bytes, history.size_bytes // 2))
        if not await expire_history(self._proposals, revision, self._log):
            return False
        self._log.warning(
            "memory was nearly full: compacted the oldest history",
            revision=revision,
            freed_bytes=freed_bytes,
            **status._asdict(),
        )
        return True
