"""Background tasks that catch up lagging watchers and send progress notifications."""

from __future__ import annotations

from random import Random

import trio

from trioetcd.node.background.compaction import Compactor
from trioetcd.parking import Signal
from trioetcd.slicing.scheduling import run_slices
from trioetcd.storage.engine import EngineClosed
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.mvcc.watch_hub import CatchUpListener

_JITTER = 0.1  # as in etcd, so that members do not all notify simultaneously


class WatchResync(CatchUpListener):
    """Replays stored events to unsynced watchers."""

    def __init__(self, *, machine: StateMachine) -> None:
        self._hub = machine.watch_hub
        self._work = Signal()
        self._hub.set_listener(self)

    def note_lagging_watcher(self) -> None:
        self._work.set()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Replay events in slices whenever a lagging watcher can accept more, until cancelled."""
        self._work.set()
        task_status.started()
        while True:
            await self._work.wait()
            while await self._catch_up():
                await trio.lowlevel.checkpoint()

    async def _catch_up(self) -> bool:
        try:
            return await run_slices(self._hub.catch_up_slices(), has_priority=True)
        except EngineClosed:
            return True  # a snapshot replaced the store, so retry on the new one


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
