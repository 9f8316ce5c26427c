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
from trioetcd.storage.mvcc.watcher import Receiver

_JITTER = 0.1  # as in etcd, so that members do not all notify simultaneously
REFUSAL_INTERVAL_SECONDS = 0.1
"""How often a stream's watchers are canceled as compacted, as in etcd. Some clients retry at the same revision."""


class WatchCatchUp(CatchUpListener):
    """Replays stored events to unsynced watchers."""

    def __init__(self, *, machine: StateMachine) -> None:
        self._hub = machine.watch_hub
        self._work = Signal()
        self._refused: set[Receiver] = set()  # the streams that had such a cancellation in the current interval
        self._interval_end = 0.0
        self._hub.set_listener(self)

    def note_lagging_watcher(self) -> None:
        self._work.set()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Replay events in slices whenever a lagging watcher can accept more, until cancelled."""
        self._work.set()
        task_status.started()
        while True:
            if self._refused:
                with trio.move_on_at(self._interval_end):
                    await self._work.wait()
            else:
                await self._work.wait()
            while await self._catch_up():
                await trio.lowlevel.checkpoint()

    async def _catch_up(self) -> bool:
        if self._refused and self._interval_end <= trio.current_time():
            self._refused.clear()
        is_new_interval = not self._refused
        try:
            return await run_slices(self._hub.catch_up_slices(refused=self._refused), has_priority=True)
        except EngineClosed:
            return True  # a snapshot replaced the store, so retry on the new one
        finally:
            if is_new_interval and self._refused:
                self._interval_end = trio.current_time() + REFUSAL_INTERVAL_SECONDS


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
