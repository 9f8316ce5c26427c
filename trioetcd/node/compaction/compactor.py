"""Removes compacted history from the index in slices, without blocking requests."""

from collections.abc import Callable
from typing import Final

import trio

from trioetcd.log import Logger
from trioetcd.metrics import Durations
from trioetcd.node.compaction.write_pace import WritePace
from trioetcd.scheduling.waiters import Signal
from trioetcd.storage.machine import StateMachine

PAUSE_SECONDS: Final = 0.002  # about one slice's duration; etcd's 10 ms would barely keep up with puts


class Compactor:
    def __init__(
        self,
        *,
        machine: StateMachine,
        durations: Durations,
        wall_seconds: Callable[[], float],
        log: Logger,
        is_urgent: Callable[[], bool],
        is_memory_short: Callable[[], bool] = lambda: False,
    ) -> None:
        self._machine = machine
        self._durations = durations
        self._wall_seconds = wall_seconds
        self._log = log
        self._is_urgent = is_urgent
        self._is_memory_short = is_memory_short
        self._started = 0.0  # of the compaction in progress
        self.last_finished_at = 0.0  # Unix time
        self._scheduled = Signal()
        self._waiters = trio.lowlevel.ParkingLot()

    def wake(self) -> None:
        """Check for work after a compaction is applied or a snapshot is installed."""
        self._scheduled.set()

    async def wait_compacted(self, revision: int) -> None:
        """Wait until the history before `revision` has left the index, the quota usage and any new snapshot."""
        self.wake()
        while self._machine.store.compaction.finished_revision < revision:
            await self._waiters.park()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run compactions until cancelled. An interrupted compaction resumes after a restart."""
        task_status.started()
        self.wake()
        while True:
            await self._scheduled.wait()
            self._started = self._durations.clock()
            pace = WritePace(self._machine.counts)
            while self._run_slices(pace.take_slices()):
                self._waiters.unpark_all()  # a stream of new compactions may keep this loop running
                await trio.sleep(PAUSE_SECONDS)
            self._waiters.unpark_all()

    def _run_slices(self, count: int) -> bool:
        return all(self._run_slice() for _ in range(count if self._is_memory_short() else 1))

    def _run_slice(self) -> bool:
        """Hash or compact one slice of keys, and return whether more work remains."""
        store, durations = self._machine.store, self._durations
        if store.is_unloaded:
            return False  # the applier wakes this task for the store that replaces it
        started, finished = durations.clock(), store.compaction.finished_revision
        if store.compaction_hashes.run_slice(store.compaction.target()):
            durations.compaction_db_pause.observe(durations.clock() - started)
            return True
        if not store.compaction.is_pending:
            return False
        with durations.compaction_index_pause.timing(durations.clock):
            has_more = store.compaction.run_slice(is_urgent=self._is_urgent())
        if store.compaction.finished_revision > finished:
            self._report(store.compaction.finished_revision)
        return has_more

    def _report(self, revision: int) -> None:
        now = self._durations.clock()
        took, self._started = now - self._started, now
        self._durations.compaction.observe(took)
        self.last_finished_at = self._wall_seconds()
        # Deployment scripts wait for this exact message.
        self._log.info("finished scheduled compaction", compact_revision=revision, took=f"{took:.3f}s")
