"""Drops compacted history from the index in slices, so that requests are served in between."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import trio

from trioetcd.node.parking import Signal
from trioetcd.storage.machine import StateMachine

PAUSE_SECONDS: Final = 0.002  # as long as a slice takes; with etcd's 10 ms, removal hardly keeps up with puts


class Compactor:
    def __init__(self, *, machine: StateMachine, clock: Callable[[], float], observe: Callable[[float], None]) -> None:
        """`observe` is told the seconds that each compaction took."""
        self._machine = machine
        self._clock = clock
        self._observe = observe
        self._scheduled = Signal()
        self._waiters = trio.lowlevel.ParkingLot()

    def wake(self) -> None:
        """A compaction was applied, or the state was replaced."""
        self._scheduled.set()

    async def wait_compacted(self, revision: int) -> None:
        """Wait until the history before `revision` has left the index, the quota and any later snapshot."""
        self.wake()
        while self._machine.store.compaction.finished_revision < revision:
            await self._waiters.park()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Remove until cancelled; a removal cut short goes on after the next start."""
        task_status.started()
        self.wake()
        while True:
            await self._scheduled.wait()
            started, is_pending = self._clock(), self._machine.store.compaction.is_pending
            while self._step():  # it paces work, it waits for nothing
                self._waiters.unpark_all()  # a stream of new compactions may keep this loop running
                await trio.sleep(PAUSE_SECONDS)
            if is_pending:
                self._observe(self._clock() - started)
            self._waiters.unpark_all()

    def _step(self) -> bool:
        """Hash a slice of the keys, or remove one; return whether more remains."""
        store = self._machine.store
        return store.compaction_hashes.step() or store.compaction.step()
