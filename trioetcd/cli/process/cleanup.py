"""Lets a command that keeps data in temporary files remove them when a signal stops it."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

_SIGNALS: Final = [one for one in signal.Signals if one.name in ("SIGTERM", "SIGINT", "SIGHUP", "SIGQUIT")]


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
