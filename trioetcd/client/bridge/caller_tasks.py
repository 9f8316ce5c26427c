"""The task, if any, in which a program calls the blocking client."""

import sys
from contextvars import Context
from typing import Any, Final
from weakref import WeakSet

import trio

_KEPT: Final[WeakSet[object]] = WeakSet()
_TIMER_SECONDS: Final = 86_400
"""Some event loops, such as Qt's, refuse a delay of more than 24 days."""


def is_in_task() -> bool:
    return trio.lowlevel.in_trio_task() or _asyncio_task() is not None


def keep_task() -> None:
    """Keep the current asyncio task alive until it is done, or its loop is closed or dropped.

    asyncio refers to tasks weakly, so the collector would end the blocks of a task that waits forever. The reference
    belongs to a timer of the loop. If the client had it, a task whose loop is gone would keep its locks for good.
    """
    if (task := _asyncio_task()) is not None and task not in _KEPT:
        _Keeper(task)
        _KEPT.add(task)


class _Keeper:
    """Its callbacks get an empty context, because a copy of the task's would keep its values alive."""

    def __init__(self, task: Any) -> None:
        self._task = task
        self._start_timer()
        task.add_done_callback(lambda _: self._timer.cancel(), context=Context())

    def _start_timer(self) -> None:
        self._timer = self._task.get_loop().call_later(_TIMER_SECONDS, self._start_timer, context=Context())


def _asyncio_task() -> Any:
    asyncio: Any = sys.modules.get("asyncio")  # the import is slow, and a program that runs its loop has done it
    if not hasattr(asyncio, "current_task"):  # it has not been imported, or another thread is still importing it
        return None
    try:
        return asyncio.current_task()
    except RuntimeError:  # no loop is running
        return None
