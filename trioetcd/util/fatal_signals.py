"""Lets a signal stop a command, and lets the command remove its temporary files first."""

import os
import signal
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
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


def removed_if_killed(path: Path) -> AbstractContextManager[None]:
    """Remove `path` if a signal that the command does not handle kills the process during the block."""
    return if_killed(lambda: path.unlink(missing_ok=True))


@contextmanager
def if_killed(action: Callable[[], object]) -> Iterator[None]:
    """Call `action` before a signal that the command does not handle kills the process during the block.

    Unlike `exit_on_signals`, this is safe in an event loop, because it raises no exception at an arbitrary point.
    """

    def act(number: int, frame: object) -> None:
        try:
            action()
        finally:
            _die(number, frame)

    unhandled = [one for one in _FATAL if signal.getsignal(one) in (signal.SIG_DFL, _die)]
    try:
        previous = {one: signal.signal(one, act) for one in unhandled}
    except ValueError:  # only the main thread can set handlers
        previous = {}
    try:
        yield
    finally:
        for one, handler in previous.items():
            signal.signal(one, handler)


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
