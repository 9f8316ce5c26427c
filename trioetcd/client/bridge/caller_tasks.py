"""The task, if any, in which a program calls the blocking client."""

from __future__ import annotations

import math
import sys
from contextvars import Context
from typing import Any, Final
from weakref import WeakSet

import trio

_KEPT: Final[WeakSet[object]] = WeakSet()


def is_in_task() -> bool:
    return trio.lowlevel.in_trio_task() or _asyncio_task() is not None


def keep_task() -> None:
    """Keep the current asyncio task alive until it is done, or its loop is closed or dropped.

    asyncio refers to tasks weakly, so the collector would end the blocks of a task that waits forever. The reference
    belongs to a timer that never fires. If the client had it, a task whose loop is gone would keep its locks for good.
    """
    if (task := _asyncio_task()) is not None and task not in _KEPT:
        context = Context()  # a copy of the task's context would keep its values alive
        timer = task.get_loop().call_later(math.inf, _KEPT.discard, task, context=context)
        task.add_done_callback(lambda _: timer.cancel(), context=context)
        _KEPT.add(task)


def _asyncio_task() -> Any:
    asyncio: Any = sys.modules.get("asyncio")  # the import is slow, and a program that runs its loop has done it
    if not hasattr(asyncio, "current_task"):  # it has not been imported, or another thread is still importing it
        return None
    try:
        return asyncio.current_task()
    except RuntimeError:  # no loop is running
        return None
