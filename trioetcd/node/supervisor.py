"""Decides what an exception in one of a member's tasks means.

    role        storage failure     any other OSError     a bug                  runs after a storage failure
    RAFT        stops the member    stops the member      stops the member       yes, until leadership is handed over
    ESSENTIAL   stops the member    stops the member      stops the member       no
    ADVISORY    stops the member    logged, restarted     logged, restarted      no

A storage failure has the same consequence wherever it is found. The task that found it may have left the state half
changed, so all tasks that read or change the state are cancelled immediately. That closes the client and metrics ports,
which fails every health check. A leader then hands over leadership, and the member raises the first failure.
"""

import errno
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from enum import Enum, auto
from functools import partial
from pathlib import Path
from typing import Final

import trio

from trioetcd.config.layout import Layout
from trioetcd.log import Logger, Throttle
from trioetcd.node.errors import STORAGE_FAILURES, is_fatal
from trioetcd.storage.disk.filesystem import NO_DESCRIPTOR_ERRNOS, NO_SPACE_ERRNOS, DiskFailure
from trioetcd.storage.engine import EngineClosed
from trioetcd.storage.unloaded import StoreUnloaded
from trioetcd.util.error_groups import leaves

type Run = Callable[..., Awaitable[None]]
"""A component's `run` method, suitable for `nursery.start`."""

RESTART_SECONDS: Final = 1.0
_LOG_INTERVAL_SECONDS: Final = 60.0
_FILE_ERRNOS: Final = frozenset(
    {
        *(*NO_SPACE_ERRNOS, *NO_DESCRIPTOR_ERRNOS),
        *(errno.EIO, errno.EROFS, errno.EACCES, errno.EPERM, errno.ENOENT, errno.ENOTDIR, errno.ESTALE),
    }
)


class TaskRole(Enum):
    RAFT = auto()
    """An essential task that a leadership transfer needs."""
    ESSENTIAL = auto()
    """The member cannot keep its guarantees without this task."""
    ADVISORY = auto()
    """A monitor or a cleanup. Its `run` can be interrupted at any `await`, and called again."""


class Supervisor:
    """Runs a member's tasks. Unless `contains_defects` is true, a bug in an advisory task stops the member too."""

    def __init__(self, *, data_dir: Path, contains_defects: bool, log: Logger) -> None:
        self.failure: Exception | None = None
        self._data_dir = data_dir
        self._contains_defects = contains_defects
        self._log = log
        self._throttle = Throttle(interval_seconds=_LOG_INTERVAL_SECONDS, clock=trio.current_time)
        self._failed = trio.Event()
        self._scopes: list[trio.CancelScope] = []  # of the tasks that a failure cancels

    @asynccontextmanager
    async def supervising(self, hand_over: Callable[[], Awaitable[None]]) -> AsyncIterator[None]:
        """After a storage failure, call `hand_over`, cancel the block, and raise the failure in an exception group."""

        async def stop_after_failure() -> None:
            await self._failed.wait()
            await hand_over()
            block.cancel()

        block = trio.CancelScope()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(stop_after_failure)
            with block:
                yield
            if self.failure is not None:
                raise self.failure
            nursery.cancel_scope.cancel()

    def fail(self, failure: Exception) -> None:
        """Stop the member because of a storage failure. Later failures are usually consequences of the first."""
        if self.failure is not None:
            self._log.debug("another task failed while the member was stopping", error=str(failure))
            return
        self.failure = failure
        for scope in self._scopes:
            scope.cancel()
        self._failed.set()

    def report(self, error: Exception) -> None:
        """Stop the member now if `error` contains a storage failure. The caller still raises it.

        An exception reaches its supervised task only after the tasks beside it have finished their cleanup, and some of
        that waits for a quorum until the member stops.
        """
        for cause in leaves(error):
            if isinstance(cause, STORAGE_FAILURES):
                self.fail(cause)

    async def start(self, nursery: trio.Nursery, role: TaskRole, run: Run, *args: object) -> None:
        """Like `nursery.start`."""
        await nursery.start(self._run, role, partial(run, *args), name=_name_of(run))

    def start_soon(self, nursery: trio.Nursery, role: TaskRole, run: Run, *args: object) -> None:
        """Like `nursery.start_soon`."""
        nursery.start_soon(self._run, role, lambda task_status: run(*args), name=_name_of(run))  # noqa: ARG005 # unused

    async def _run(
        self, role: TaskRole, run: Run, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        status = _StartedOnce(task_status)
        with trio.CancelScope() as scope:
            if role is not TaskRole.RAFT:
                self._scopes.append(scope)
                if self.failure is not None:
                    scope.cancel()
            while True:
                try:
                    await run(task_status=status)
                    return
                except Exception as error:
                    if not self._handle(role, error):
                        raise
                except BaseExceptionGroup as group:  # a nursery in which a task failed while it was being cancelled
                    errors, cancellation = group.split(Exception)
                    if errors is None or cancellation is None or not self._handle(role, errors):
                        raise
                    raise cancellation from None
                if self.failure is not None:
                    break
                status.started()
                await trio.sleep(RESTART_SECONDS)
        await trio.sleep_forever()  # keeps `nursery.start` from continuing the startup

    def _handle(self, role: TaskRole, error: Exception) -> bool:
        """Log an error or record it as the member's failure. Return False if it must propagate instead."""
        causes, task = list(leaves(error)), trio.lowlevel.current_task().name
        if role is TaskRole.ADVISORY and not is_fatal(error):
            is_bug = not all(isinstance(cause, OSError | EngineClosed | StoreUnloaded) for cause in causes)
            if is_bug and not self._contains_defects:
                return False
            if (held_back := self._throttle.admit((task, type(causes[0]).__qualname__))) is not None:
                log = self._log.bind(task=task.removeprefix("trioetcd."), held_back=held_back)
                if is_bug:
                    log.error("a background task failed unexpectedly; retrying", exc_info=error)
                else:
                    log.warning("a background task failed; retrying", error=str(causes[0]))
            return True
        failures = [failure for cause in causes if (failure := self._as_storage_failure(cause)) is not None]
        if len(failures) < len(causes) and not (self._contains_defects and (failures or self.failure)):
            return False
        for failure in failures or causes:
            self.fail(failure)
        return True

    def _as_storage_failure(self, error: Exception) -> Exception | None:
        if isinstance(error, OSError) and error.errno in _FILE_ERRNOS:
            failure = DiskFailure(Path(str(error.filename or Layout(self._data_dir).member)), "accessing", error)
            failure.__cause__ = error
            return failure
        return error if isinstance(error, STORAGE_FAILURES) else None


class _StartedOnce(trio.TaskStatus[None]):
    """A task status that a restarted task can use again."""

    def __init__(self, status: trio.TaskStatus[None]) -> None:
        self._status = status

    def started(self, value: None = None) -> None:
        status, self._status = self._status, trio.TASK_STATUS_IGNORED
        status.started(value)


def _name_of(run: Run) -> Run:
    """Return the function that Trio derives a task's name from."""
    return run.func if isinstance(run, partial) else run
