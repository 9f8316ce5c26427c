"""Lightweight wait primitives for hot paths. Each costs one task wake-up, whereas a memory channel costs two."""

from typing import Protocol

import outcome
import trio

from trioetcd.scheduling.fairness.flows import Flow, current_flow
from trioetcd.scheduling.hangups import client_has_hung_up


class Signal:
    """A level-triggered wake-up: any number of tasks `set` it, one task waits for it."""

    __slots__ = ("_waiting", "is_set")

    def __init__(self) -> None:
        self.is_set = False  # read-only outside this class
        self._waiting: trio.lowlevel.Task | None = None

    def set(self) -> None:
        """Wake the waiting task, or make the next `wait` return immediately."""
        self.is_set = True
        if self._waiting is not None:
            trio.lowlevel.reschedule(self._waiting)
            self._waiting = None

    async def wait(self) -> None:
        """Wait for the signal and clear it. Only one task may wait. Always a checkpoint, and safe to cancel."""
        if self.is_set:
            await trio.lowlevel.checkpoint()
        else:
            assert self._waiting is None, "only one task may wait on a Signal"
            self._waiting = trio.lowlevel.current_task()
            await trio.lowlevel.wait_task_rescheduled(self._abort)
        self.is_set = False

    def _abort(self, _: object) -> trio.lowlevel.Abort:
        self._waiting = None
        return trio.lowlevel.Abort.SUCCEEDED


class Waiter(Protocol):
    """The recipient of one result: a task's `Parked`, or a `UnaryCall` (`frontend/unary_calls.py`)."""

    __slots__ = ()

    is_waiting: bool
    """Whether the caller is still waiting for a result."""
    flow: Flow
    """The caller's connection."""

    def has_hung_up(self) -> bool:
        """Return True if the client may be gone, so that its write must not be repeated (`scheduling/hangups.py`)."""
        ...

    def wake(self, value: object) -> None:
        """Deliver the result if the caller is still waiting."""
        ...

    def fail(self, error: Exception) -> None:
        """Deliver an error if the caller is still waiting."""
        ...


class Parked(Waiter):
    """Blocks a task. The result is delivered at most once, and may arrive before `wait` is called."""

    __slots__ = ("_early", "_task", "flow", "is_waiting")

    def __init__(self) -> None:
        self._task: trio.lowlevel.Task | None = None
        self._early: outcome.Outcome[object] | None = None
        self.is_waiting = True
        self.flow = current_flow.get()

    async def wait(self) -> object:
        """Park the current task until `wake` or `fail`. Cancellation unparks it; a later `wake` then does nothing."""
        if self._early is not None:
            await trio.lowlevel.checkpoint()
            return self._early.unwrap()
        self._task = trio.lowlevel.current_task()
        return await trio.lowlevel.wait_task_rescheduled(self._abort)

    def has_hung_up(self) -> bool:
        return self._task is not None and client_has_hung_up(self._task)

    def wake(self, value: object) -> None:
        self._end(outcome.Value(value))

    def fail(self, error: Exception) -> None:
        self._end(outcome.Error(error))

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
