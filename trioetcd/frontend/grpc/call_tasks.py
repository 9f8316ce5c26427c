"""The calls of a gRPC connection that need a task."""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import trio

from trioetcd.net.http2 import Stream, StreamOwner
from trioetcd.net.sockets import pace
from trioetcd.scheduling.fairness.flows import TASK_COST, Flow, current_flow
from trioetcd.scheduling.waiters import Signal


class CallTasks:
    """Starts and counts the tasks of one connection."""

    def __init__(self, flow: Flow, report_error: Callable[[Exception], None]) -> None:
        self.flow: Final = flow
        self._report_error = report_error
        self.nursery: trio.Nursery | None = None  # the connection's, while it accepts tasks
        self.count = 0  # running, or scheduled to start
        self.ended = Signal()

    def start(self, function: Callable[[], Awaitable[None]], *, paced: bool = False) -> None:
        """Start a task that is canceled when the connection closes. `paced` tasks are started a few at a time."""
        self.count += 1
        self.flow.charge(TASK_COST)
        if paced:
            pace(partial(self._spawn, function))
        else:
            self._spawn(function)

    def _spawn(self, function: Callable[[], Awaitable[None]]) -> None:
        if self.nursery is not None:
            self.nursery.start_soon(self._run, function, name=function)

    async def _run(self, function: Callable[[], Awaitable[None]]) -> None:
        current_flow.set(self.flow)  # the context is a copy of whichever task started this one
        try:
            await function()
        except Exception as error:
            self._report_error(error)
            raise
        self.count -= 1
        self.ended.set()


class TaskCall(StreamOwner):
    """A call that runs in its own task, inside `scope`."""

    __slots__ = ("_drained", "scope")

    def __init__(self) -> None:
        self.scope = trio.CancelScope()
        self._drained = Signal()

    async def wait_drained(self, stream: Stream) -> None:
        """Wait until flow control has let all of the stream's data pass."""
        while stream.unsent_bytes:
            await self._drained.wait()

    def drained(self) -> None:
        self._drained.set()

    def abandon(self) -> None:
        self.scope.cancel()
