"""Delivers Ctrl-C to a command's event loop at a checkpoint, unless the command is blocked outside the loop.

By default, Trio raises `KeyboardInterrupt` in whichever code is running. In a context manager that is opening or
closing a nursery or a cancel scope, that ends in a traceback or a hang. Trio's own alternative,
`restrict_keyboard_interrupt_to_checkpoints`, never interrupts a command that waits for its input or for a full pipe.
"""

import inspect
import signal
import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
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


def raise_if_interrupted() -> None:
    """Call this after reading input. Ctrl-C also kills the producer of a pipeline, which looks like the input's end."""
    if isinstance(handler := signal.getsignal(signal.SIGINT), _DeferringHandler):
        handler.deliver(inspect.currentframe())


class _DeferringHandler:
    """Handles SIGINT by calling Trio's handler later, either from the event loop or from a timer."""

    def __init__(self, trio_handler: Callable[[int, FrameType | None], object]) -> None:
        self._trio_handler = trio_handler
        self._token = trio.lowlevel.current_trio_token()
        self._is_pending = False

    def __call__(self, _number: int, _frame: FrameType | None) -> None:
        if not self._is_pending:
            self._is_pending = True
            signal.signal(signal.SIGALRM, lambda _number, frame: self.deliver(frame))
            signal.setitimer(signal.ITIMER_REAL, _BLOCKED_SECONDS)
            self._token.run_sync_soon(lambda: self.deliver(inspect.currentframe()))

    def deliver(self, frame: FrameType | None) -> None:
        """Trio's handler notifies the main task if `frame` belongs to the loop itself, and raises otherwise."""
        if self._is_pending:
            signal.setitimer(signal.ITIMER_REAL, 0)
            self._is_pending = False
            self._trio_handler(signal.SIGINT, frame)


@contextmanager
def _deferred_interrupts() -> Iterator[None]:
    on_interrupt = signal.getsignal(signal.SIGINT)
    handler = None
    if sys.platform != "win32" and callable(on_interrupt):
        with suppress(ValueError):  # only the main thread can set handlers, and only it is interrupted
            signal.signal(signal.SIGINT, deferring := _DeferringHandler(on_interrupt))
            handler = deferring
    if handler is None:
        yield
        return
    on_alarm = signal.getsignal(signal.SIGALRM)
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, on_interrupt)
        try:
            handler.deliver(inspect.currentframe())
        finally:
            signal.signal(signal.SIGALRM, on_alarm)
