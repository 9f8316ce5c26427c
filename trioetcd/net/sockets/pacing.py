"""Spreads bursts of callbacks over several event loop iterations.

If thousands of connections closed in one iteration, their cleanup would delay every other request. Code that wakes or
cancels many tasks therefore uses `pace`, which runs a few callbacks per iteration in FIFO order.
"""

from collections import deque
from collections.abc import Callable
from typing import Final

import trio

CALLS_PER_ITERATION: Final = 16
"""Callbacks per event loop iteration. Each wakes a task with about 0.2 ms of work."""


class _Pacer:
    def __init__(self) -> None:
        self.calls: deque[Callable[[], object]] = deque()
        self.allowance = CALLS_PER_ITERATION  # renewed only by `call_some`, so it never covers more than one iteration

    def call_some(self) -> None:
        self.allowance = CALLS_PER_ITERATION
        while self.calls and self.allowance:
            self.allowance -= 1
            self.calls[0]()
            self.calls.popleft()  # pop last, so that a nested `pace` does not schedule this function twice
        if self.calls:
            try:
                trio.lowlevel.current_trio_token().run_sync_soon(self.call_some)
            except trio.RunFinishedError:
                self.calls.clear()  # all tasks have exited


_pacer: Final[trio.lowlevel.RunVar[_Pacer]] = trio.lowlevel.RunVar("pacer")


def pace(call: Callable[[], object]) -> None:
    """Run `call` now, or in a later event loop iteration if many others came first. It must not raise."""
    try:
        pacer = _pacer.get()
    except LookupError:
        _pacer.set(pacer := _Pacer())
    if pacer.allowance and not pacer.calls:
        pacer.allowance -= 1
        call()
        return
    pacer.calls.append(call)
    if len(pacer.calls) == 1:
        trio.lowlevel.current_trio_token().run_sync_soon(pacer.call_some)


async def wait_paced() -> None:
    """Wait until all previously scheduled callbacks have run."""
    made = trio.Event()
    pace(made.set)
    await made.wait()
