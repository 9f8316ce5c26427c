"""Background tasks that catch up lagging watchers and send progress notifications."""

from random import Random

import trio

from trioetcd.node.compaction.compactor import Compactor
from trioetcd.scheduling.slicing.runner import run_slices
from trioetcd.scheduling.waiters import Signal
from trioetcd.storage.engine import EngineClosed
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.mvcc.unsynced import LANES
from trioetcd.storage.mvcc.watch_hub import CatchUpListener
from trioetcd.storage.mvcc.watcher import Receiver
from trioetcd.storage.unloaded import StoreUnloaded

_JITTER = 0.1  # as in etcd, so that members do not all notify simultaneously
REFUSAL_INTERVAL_SECONDS = 0.1
"""How often a stream's watchers are canceled as compacted, as in etcd. Some clients retry at the same revision."""


class WatchCatchUp(CatchUpListener):
    """Replays stored events to unsynced watchers, with a task for each lane (`unsynced.py`).

    The lanes' slices alternate, because they wait for the same lock.
    """

    def __init__(self, *, machine: StateMachine) -> None:
        self._hub = machine.watch_hub
        self._work = {lane: Signal() for lane in LANES}
        self._refused: set[Receiver] = set()  # the streams that had such a cancellation in the current interval
        self._has_refused = Signal()
        self._hub.set_listener(self)

    def note_lagging_watcher(self) -> None:
        for lane, work in self._work.items():
            if self._hub.may_have_watchers(lane):
                work.set()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Replay events in slices whenever a lagging watcher can accept more, until cancelled."""
        async with trio.open_nursery() as nursery:
            for lane in LANES:
                nursery.start_soon(self._run_lane, lane)
            task_status.started()
            while True:
                await self._has_refused.wait()
                if self._refused:
                    await trio.sleep(REFUSAL_INTERVAL_SECONDS)
                    self._refused.clear()
                    self.note_lagging_watcher()

    async def _run_lane(self, lane: range) -> None:
        while True:
            while self._hub.may_have_watchers(lane) and await self._catch_up(lane):
                await trio.lowlevel.checkpoint()
            await self._work[lane].wait()

    async def _catch_up(self, lane: range) -> bool:
        if self._hub.store.is_unloaded:
            return False  # the hub wakes this task for the store that replaces it
        try:
            return await run_slices(self._hub.catch_up_slices(lane=lane, refused=self._refused), has_priority=True)
        except EngineClosed, StoreUnloaded:
            return True  # a snapshot replaced the store, so retry on the new one
        finally:
            if self._refused:
                self._has_refused.set()


class ProgressNotifier:
    """Sends progress notifications: periodically to idle watchers, and after each compaction.

    etcd only sends the periodic ones. Until the next of those, a quiet watch could not resume after a compaction.
    """

    def __init__(self, *, machine: StateMachine, compactor: Compactor, interval_seconds: float, random: Random) -> None:
        self._machine = machine
        self._compactor = compactor
        self._interval_seconds = interval_seconds
        self._random = random

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Notify until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._follow_compactions)
            task_status.started()
            while True:
                await trio.sleep(self._interval_seconds * (1 + _JITTER * self._random.random()))
                await run_slices(self._machine.watch_hub.notify_progress(), has_priority=True)

    async def _follow_compactions(self) -> None:
        revision = 0
        while True:
            await self._compactor.wait_compacted(revision + 1)
            revision = self._machine.store.compaction.finished_revision
            await run_slices(self._machine.watch_hub.notify_progress(only_idle=False), has_priority=True)
