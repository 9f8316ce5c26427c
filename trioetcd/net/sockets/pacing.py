"""Spreads bursts of callbacks over several event loop iterations.

If thousands of connections closed in one iteration, their cleanup would delay every other request. Code that wakes or
cancels many tasks therefore uses `pace`, which runs a few callbacks per iteration in FIFO order.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

import trio

CALLS_PER_ITERATION: Final = 16
"""Callbacks per event loop iteration. Each wakes a task with about 0.2 ms of work."""

_paced: Final[trio.lowlevel.RunVar[deque[Callable[[], object]]]] = trio.lowlevel.RunVar("paced calls")


def pace(call: Callable[[], object]) -> None:
    """Schedule `call` for a later event loop iteration. It must not raise."""
    try:
        calls = _paced.get()
    except LookupError:
        calls = deque()
        _paced.set(calls)
    calls.append(call)
    if len(calls) == 1:
        trio.lowlevel.current_trio_token().run_sync_soon(_call_some, calls)


def _call_some(calls: deque[Callable[[], object]]) -> None:
    for _ in range(min(len(calls), CALLS_PER_ITERATION)):
        calls[0]()
        calls.popleft()  # pop last, so that a nested `pace` does not schedule this function twice
    if calls:
        try:
            trio.lowlevel.current_trio_token().run_sync_soon(_call_some, calls)
        except trio.RunFinishedError:
            calls.clear()  # all tasks have exited


async def wait_paced() -> None:
    """Wait until all previously scheduled callbacks have run."""
    made = trio.Event()
    pace(made.set)
    await made.wait()
