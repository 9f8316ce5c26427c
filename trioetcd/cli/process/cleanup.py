"""Lets a signal stop a command, and lets the command clean up first."""

from __future__ import annotations

import os
import signal
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from typing import Final

_SIGNALS: Final = [one for one in signal.Signals if one.name in ("SIGTERM", "SIGINT", "SIGHUP", "SIGQUIT")]
_FATAL: Final = [one for one in _SIGNALS if one is not signal.SIGINT]  # which raises KeyboardInterrupt


def obey_signals_as_first_process() -> None:
    """The kernel discards a signal to a container's first process, unless that process handles or blocks it.

    The image therefore starts the program with SIGTERM blocked (`contrib/docker/launch`), and it is delivered here.
    """
    if os.getpid() == 1:
        for one in _FATAL:
            if signal.getsignal(one) == signal.SIG_DFL:
                signal.signal(one, _die)
    if hasattr(signal, "pthread_sigmask"):
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])


def keep_exit_codes() -> None:
    """Undo an inherited SIG_IGN for SIGCHLD. With it, every child seems to have exited with 0."""
    if hasattr(signal, "SIGCHLD") and signal.getsignal(signal.SIGCHLD) == signal.SIG_IGN:
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)


def _die(number: int, _: object) -> None:
    """Take the signal's default action, or exit with the code that a shell would report for it."""
    signal.signal(number, signal.SIG_DFL)
    signal.raise_signal(number)
    os._exit(128 + number)


def before_killed(action: Callable[[], object]) -> AbstractContextManager[None]:
    """Call `action` if a signal that the command does not handle kills the process during the block.

    Unlike `exit_on_signals`, this is safe in an event loop, because it raises no exception at an arbitrary point.
    """

    def act(number: int, frame: object) -> None:
        with deferring_signals():
            try:
                action()
            finally:
                _die(number, frame)

    return _handling([one for one in _FATAL if signal.getsignal(one) in (signal.SIG_DFL, _die)], act)


@contextmanager
def deferring_signals() -> Iterator[None]:
    """Deliver the signals that stop a command only after the block. `interrupts.py` also uses SIGALRM for Ctrl-C."""
    numbers = [*_SIGNALS, *(one for one in signal.Signals if one.name == "SIGALRM")]
    received: set[int] = set()
    try:
        with _handling(numbers, lambda number, _: received.add(number)):
            yield
    finally:
        for number in received:
            signal.raise_signal(number)


@contextmanager
def _handling(numbers: Sequence[int], handler: Callable[[int, object], None]) -> Iterator[None]:
    try:
        previous = {one: signal.signal(one, handler) for one in numbers}
    except ValueError:  # only the main thread can set handlers
        previous = {}
    try:
        yield
    finally:
        for one, former in previous.items():
            signal.signal(one, former)


@contextmanager
def exit_on_signals() -> Iterator[None]:
    """Raise `SystemExit` on the first signal, so that cleanup runs. Later signals are ignored."""

    def stop(number: int, _: object) -> None:
        for one in previous:
            signal.signal(one, signal.SIG_IGN)
        raise SystemExit(128 + number)

    previous = {one: handler for one in _SIGNALS if (handler := signal.getsignal(one)) != signal.SIG_IGN}  # for nohup
    try:
        for one in previous:
            signal.signal(one, stop)
        yield
    finally:
        for one, handler in previous.items():
            signal.signal(one, handler)
