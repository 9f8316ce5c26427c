"""Lets the engine follow large deletions, while the applier goes on with the next entries.

A large deletion is applied at once, in memory: so the applied index moves, and all that is read from then on, on this
member, is the state after it, as with any other entry. Only the work is left that nobody waits for: tombstones in index
and engine. It takes half of the processor.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import trio

from trioetcd.node.environment import RunBlocking
from trioetcd.node.parking import Signal
from trioetcd.storage.machine import StateMachine

PENDING_MAX: Final = 200
"""Deletions that may wait to be finished, as every look at a key goes through them all."""


class WriteBehind:
    """Runs `StateMachine.write_behind`."""

    def __init__(
        self,
        *,
        machine: StateMachine,
        run_blocking: RunBlocking,
        clock: Callable[[], float],
        note_written: Callable[[], None],
    ) -> None:
        """`note_written` is called when the engine has everything again."""
        self._machine = machine
        self._run_blocking = run_blocking
        self._clock = clock
        self._note_written = note_written
        self._wanted = Signal()
        self._is_urgent = False  # nothing else is to be done before it ends
        self._step_ended: trio.Event | None = None  # while somebody waits for it

    def begin(self) -> None:
        """A large entry is applied, or a part of it."""
        self._wanted.set()

    async def wait_room(self) -> None:
        """Return once another large entry may be applied."""
        while len(self._machine.store.pending_deletions) >= PENDING_MAX:
            await self._wait_step()

    async def wait_written(self) -> None:
        """Return once the engine has everything that is applied; nothing may be applied meanwhile."""
        self._is_urgent = True
        while self._machine.is_behind:
            await self._wait_step()
        self._is_urgent = False

    async def _wait_step(self) -> None:
        self._step_ended = trio.Event()
        await self._step_ended.wait()

    def _end_step(self) -> None:
        if self._step_ended is not None:
            self._step_ended.set()
            self._step_ended = None

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Write until cancelled. An error of the engine ends it, and with it the member."""
        task_status.started()
        while True:
            await self._wanted.wait()
            while self._machine.is_behind:
                await self._write()
                self._end_step()
                self._note_written()

    async def _write(self) -> None:
        resumed = self._clock()
        for work in self._machine.write_behind():
            self._end_step()
            if work is not None:
                await self._run_blocking(work)
            else:
                await trio.sleep(0 if self._is_urgent else self._clock() - resumed)
            resumed = self._clock()
