"""Two cheap ways for a task to wait: one reschedule, no channel.

A value through a memory channel costs 6.5 microseconds and two wake-ups; a parked task costs one. At 20,000 requests
a second that is the difference, so the hot paths use these and nothing else does.
"""

from __future__ import annotations

from typing import Protocol

import outcome
import trio


class Signal:
    """A level-triggered wake-up: any number of tasks `set` it, one task waits for it."""

    __slots__ = ("_waiting", "is_set")

    def __init__(self) -> None:
        self.is_set = False  # a wait would return at once if it were; changed by the methods alone
        self._waiting: trio.lowlevel.Task | None = None

    def set(self) -> None:
        """Wake the waiting task, or let its next wait return at once."""
        self.is_set = True
        if self._waiting is not None:
            trio.lowlevel.reschedule(self._waiting)
            self._waiting = None

    async def wait(self) -> None:
        """Return once the signal is set, and clear it. One task at a time; a checkpoint; cancellation loses nothing."""
        if self.is_set:
            await trio.lowlevel.checkpoint()
        else:
            assert self._waiting is None, "a Signal has one waiting task"
            self._waiting = trio.lowlevel.current_task()
            await trio.lowlevel.wait_task_rescheduled(self._abort)
        self.is_set = False

    def _abort(self, _: object) -> trio.lowlevel.Abort:
        self._waiting = None
        return trio.lowlevel.Abort.SUCCEEDED


class Waiter(Protocol):
    """Receives one value: a parked task, or a callback that continues an inline call."""

    @property
    def is_waiting(self) -> bool:
        """True if the value is still wanted."""
        ...

    def wake(self, value: object) -> None:
        """Hand the value over, if it is still wanted."""
        ...

    def fail(self, error: Exception) -> None:
        """Hand over an error in its place."""
        ...

    def note_slow(self, seconds: float) -> None:
        """Hear, before the value comes, that it took so long; called only when that was too long."""
        ...


class Parked:
    """One task that waits for one value, which is handed over at most once, perhaps before the wait. A `Waiter`."""

    __slots__ = ("_early", "_task", "is_waiting")

    def __init__(self) -> None:
        self._task: trio.lowlevel.Task | None = None
        self._early: outcome.Outcome[object] | None = None
        self.is_waiting = True

    async def wait(self) -> object:
        """Park the current task until `wake` or `fail`. Cancellation unparks it; a later `wake` then does nothing."""
        if self._early is not None:
            await trio.lowlevel.checkpoint()
            return self._early.unwrap()
        self._task = trio.lowlevel.current_task()
        return await trio.lowlevel.wait_task_rescheduled(self._abort)

    def wake(self, value: object) -> None:
        """Hand the value over, unless the task no longer waits."""
        self._end(outcome.Value(value))

    def fail(self, error: Exception) -> None:
        """Raise `error` in the task, unless it no longer waits."""
        self._end(outcome.Error(error))

    def note_slow(self, seconds: float) -> None:
        """Do nothing: who has a task is timed there."""

    def _end(self, result: outcome.Outcome[object]) -> None:
        if not self.is_waiting:
            return
        self.is_waiting = False
        if self._task is None:
            self._early = result
        else:
            trio.lowlevel.reschedule(self._task, result)

    def _abort(self, _: object) -> trio.lowlevel.Abort:
        self.is_waiting = False
        return trio.lowlevel.Abort.SUCCEEDED


async def cancel_at(event: trio.Event, scope: trio.CancelScope) -> None:
    """Cancel `scope` once `event` is set."""
    await event.wait()
    scope.cancel()
