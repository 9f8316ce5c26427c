"""Background tasks that catch up lagging watchers and send progress notifications."""

from __future__ import annotations

from random import Random

import trio

from trioetcd.node.parking import Signal
from trioetcd.node.slicing import run_slices
from trioetcd.storage.engine import EngineClosed
from trioetcd.storage.machine import StateMachine

_JITTER = 0.1  # as in etcd, so that members do not all notify simultaneously


class WatchResync:
    """Replays stored events to unsynced watchers."""

    def __init__(self, *, machine: StateMachine) -> None:
        self._hub = machine.watch_hub
        self._work = Signal()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Replay events in slices whenever a lagging watcher can accept more, until cancelled."""
        self._hub.wake = self._work.set
        self._work.set()
        task_status.started()
        while True:
            await self._work.wait()
            while await self._catch_up():
                await trio.lowlevel.checkpoint()

    async def _catch_up(self) -> bool:
        try:
            return await run_slices(self._hub.catch_up_steps())
        except EngineClosed:
            return True  # a snapshot replaced the store, so retry on the new one


class ProgressNotifier:
    """Sends periodic progress notifications to idle watchers, with up to 10% jitter."""

    def __init__(self, *, machine: StateMachine, interval_seconds: float, random: Random) -> None:
        self._hub = machine.watch_hub
        self._interval_seconds = interval_seconds
        self._random = random

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Notify until cancelled."""
        task_status.started()
        while True:
            await trio.sleep(self._interval_seconds * (1 + _JITTER * self._random.random()))
            await run_slices(self._hub.notify_progress())
