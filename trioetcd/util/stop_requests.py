"""Receives the signals that stop a command, and counts a SIGTERM that is delivered twice as one.

`timeout`, `make` and `uv run` forward a SIGTERM that may also have reached their whole process group. The repeat can
arrive after the command has stopped listening, while it releases a lease or flushes its log. It is therefore dropped by
a signal handler that outlives the receiver. SIG_IGN would be inherited by children, and would never expire.
"""

import atexit
import signal
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from time import monotonic
from types import FrameType
from typing import Final

import trio

REPEAT_SECONDS: Final = 1.0


@dataclass(slots=True)
class _Window:
    """The time after the first SIGTERM. Nested receivers share one."""

    opened_at: float | None = None
    receivers: int = 0

    def is_open(self) -> bool:
        return self.opened_at is not None and monotonic() - self.opened_at < REPEAT_SECONDS


@dataclass(frozen=True, slots=True)
class _Filter:
    """A SIGTERM handler that passes everything but a repeat on to `handler`."""

    window: _Window
    handler: Callable[[int, FrameType | None], object] | int | None

    def __call__(self, number: int, frame: FrameType | None) -> None:
        if self.window.is_open():
            return
        if self.window.opened_at is None:
            self.window.opened_at = monotonic()
        if callable(self.handler):
            self.handler(number, frame)
        else:
            signal.signal(number, self.handler)
            signal.raise_signal(number)


@contextmanager
def open_stop_requests(*others: int) -> Iterator[AsyncIterator[int]]:
    """Like `trio.open_signal_receiver` for SIGTERM, SIGINT and `others`, but without repeats of the first SIGTERM."""
    previous = signal.getsignal(signal.SIGTERM)
    if isinstance(previous, _Filter) and not previous.window.receivers:  # from an earlier command in this process
        previous = previous.handler
    outer = previous if isinstance(previous, _Filter) else _Filter(_Window(), previous)
    window = outer.window
    signal.signal(signal.SIGTERM, outer)  # Trio restores this handler, so there is no moment without a filter
    window.receivers += 1
    try:
        with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT, *others) as signals:
            signal.signal(signal.SIGTERM, _Filter(window, signal.getsignal(signal.SIGTERM)))
            yield signals
    finally:
        window.receivers -= 1
        if not window.is_open():
            signal.signal(signal.SIGTERM, previous)


@atexit.register
def _keep_exit_code() -> None:
    """The interpreter removes its signal handlers before it has finished exiting."""
    if isinstance(handler := signal.getsignal(signal.SIGTERM), _Filter) and handler.window.is_open():
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
