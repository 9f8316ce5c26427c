"""Delivers Ctrl-C to a command's event loop at a checkpoint, unless the command is blocked outside the loop.

By default, Trio raises `KeyboardInterrupt` in whichever code is running. In a context manager that is opening or
closing a nursery or a cancel scope, that ends in a traceback or a hang. Trio's own alternative,
`restrict_keyboard_interrupt_to_checkpoints`, never interrupts a command that waits for its input or for a full pipe.
"""

from __future__ import annotations

import inspect
import signal
import sys
import threading
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Final

import trio

_BLOCKED_SECONDS: Final = 0.25
"""A command that reaches no checkpoint within this time is interrupted where it is."""


def run_interruptibly(function: Callable[[], Awaitable[None]]) -> None:
    """Like `trio.run`, but Ctrl-C is raised in the main task at its next checkpoint."""

    async def run() -> None:
        with _deferred_interrupts():
            await function()

    trio.run(run)


@contextmanager
def _deferred_interrupts() -> Iterator[None]:
    on_interrupt = signal.getsignal(signal.SIGINT)
    is_main_thread = threading.current_thread() is threading.main_thread()
    if sys.platform == "win32" or not is_main_thread or not callable(on_interrupt):
        yield
        return
    token, on_alarm = trio.lowlevel.current_trio_token(), signal.getsignal(signal.SIGALRM)
    is_pending = False

    def defer(_number: int, _frame: FrameType | None) -> None:
        nonlocal is_pending
        if not is_pending:
            is_pending = True
            signal.signal(signal.SIGALRM, lambda _number, frame: deliver(frame))
            signal.setitimer(signal.ITIMER_REAL, _BLOCKED_SECONDS)
            token.run_sync_soon(lambda: deliver(inspect.currentframe()))

    def deliver(frame: FrameType | None) -> None:
        """Trio's handler notifies the main task if `frame` belongs to the loop itself, and raises otherwise."""
        nonlocal is_pending
        if is_pending:
            is_pending = False
            signal.setitimer(signal.ITIMER_REAL, 0)
            signal.signal(signal.SIGALRM, on_alarm)
            on_interrupt(signal.SIGINT, frame)

    signal.signal(signal.SIGINT, defer)
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, on_interrupt)
        deliver(inspect.currentframe())
