"""A replica of the program that can crash, freeze and restart. `runs` has the mechanism."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from contextvars import copy_context
from typing import Any, Final

from trioetcd.log import Logger
from trioetcd.testing.aio.loop import Task, VirtualLoop
from trioetcd.testing.aio.runs import OWNER, Cause, Run
from trioetcd.testing.network import MemoryNetwork

_CLIENT_LAG_SECONDS: Final = 0.005
"""Python's switch interval, for which the program's thread keeps the GIL after a thaw."""


class Process:
    """A replica of the program, as returned by `AioVirtualEtcd.spawn`.

    It consists of its function, and of all tasks, timers, calls in threads and clients that descend from it. It ends
    when the function returns, and its other tasks are then cancelled, as in `asyncio.run`. If the function raises an
    error, the test fails immediately.

    Processes share one interpreter. Module globals survive a restart, a crash does not release a shared `asyncio.Lock`,
    and a blocking call stops all processes. A process stops only at an `await`, so never inside a call in a thread.

    Attributes:
        name: identifies the process in the log of faults.
    """

    def __init__(
        self, main: Callable[[], Awaitable[object]], name: str, loop: VirtualLoop, network: MemoryNetwork, log: Logger
    ) -> None:
        self.name = name
        self._main, self._loop, self._network, self._log = main, loop, network, log
        self._context = copy_context()
        self._trap: Callable[[Cause], None] | None = None  # for `random_faults`, as is the next one
        self._faults = 0
        self._start("spawn")

    @property
    def is_running(self) -> bool:
        """False while the process is frozen or crashed, and after its function has returned."""
        return not self._run.is_stopped and not self._task.done()

    def freeze(self) -> None:
        """Stop the process, as SIGSTOP does. Its connections stay open, but its leases are not renewed."""
        self._note("freeze")
        self._run.freeze()

    def thaw(self) -> None:
        """Undo `freeze`. Overdue timers fire first, and then its clients report the leases that it has lost."""
        self._thaw(_CLIENT_LAG_SECONDS)

    def crash(self) -> None:
        """End the process, as SIGKILL does. Its connections break, and its leases stay until they expire.

        Its `finally` blocks do not run until the test has ended, and then reach neither the cluster nor `to_thread`.
        """
        self._note("crash")
        self._run.crash()

    def restart(self) -> None:
        """Call the function again, in a new process with the same name. If the old one still exists, it crashes."""
        if not self._run.has_crashed and not all(task.done() for task in self._run.tasks):
            self._note("crash")
        self._run.crash()  # one that has ended may still have timers, or be frozen
        self._start("restart")

    @property
    def _holds_lease(self) -> bool:
        return self._run.holds_lease

    def _thaw(self, client_lag_seconds: float) -> None:
        if self._run.is_stopped and not self._run.has_crashed:
            self._note("thaw")
            self._run.thaw(client_lag_seconds)

    def _note(self, fault: str) -> None:
        if not self._loop.is_own_thread or self._loop.is_closed():
            raise RuntimeError(f"call {fault}() during the test, and in its own thread")
        self._faults += 1
        self._log.info(fault, process=self.name)

    def _start(self, fault: str) -> None:
        self._note(fault)
        self._run = run = Run(self.name, self._loop, self._loop.guest, self._network)
        run.before_step = self._before_step
        self._loop.runs.append(run)
        # The program's task factory may be eager, and `random_faults` calls this from Trio.
        self._task = Task(self._live(run), loop=self._loop, name=self.name, context=run.context(self._context))
        run.add_task(self._task)

    def _before_step(self, cause: Cause) -> None:
        if self._trap is not None:
            self._trap(cause)

    async def _live(self, run: Run) -> None:
        try:
            await self._main()
        except (asyncio.CancelledError, GeneratorExit, KeyboardInterrupt):
            raise
        except BaseException as error:  # also SystemExit, and the errors of `pytest.fail`
            if self._loop.is_ending:
                raise
            if not run.has_crashed:
                error.add_note(f"This error ended the process {self.name!r}.")
                self._loop.fail(error)
        finally:
            if not self._loop.is_ending:  # a second cancellation would abort their cleanup
                for task in sorted(run.tasks, key=hash):
                    if task is not asyncio.current_task(self._loop):
                        task.cancel()


@contextmanager
def separate_task_lists(virtual: VirtualLoop) -> Iterator[None]:
    """Make `asyncio.all_tasks` return those of the caller's process, because programs cancel them when they stop."""
    original = asyncio.all_tasks

    def all_tasks(loop: asyncio.AbstractEventLoop | None = None) -> set[asyncio.Task[Any]]:
        if (run := OWNER.get()) is not None:
            return {task for task in original(loop) if task in run.tasks or task.get_loop() is not virtual}
        return {task for task in original(loop) if not any(task in one.tasks for one in virtual.runs)}

    vars(asyncio)["all_tasks"] = all_tasks
    try:
        yield
    finally:
        vars(asyncio)["all_tasks"] = original
