"""Signals a tree of processes, and waits until they have exited."""

import os
import signal
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

import click
import trio

from trioetcd.cli.process.descendants import Descendants, Process, Survivors

_POLL_SECONDS: Final = 0.1
_KILL: Final[int] = getattr(signal, "SIGKILL", signal.SIGTERM)  # Windows has none, and kills on SIGTERM


async def wait_exited(tree: Descendants | Survivors, seconds: float) -> list[Process]:
    """Return the processes that still run after `seconds`."""
    deadline = trio.current_time() + seconds
    while (left := await tree.running()) and trio.current_time() < deadline:  # noqa: ASYNC110 # no event exists
        await trio.sleep(_POLL_SECONDS)
    return left


async def kill(tree: Descendants | Survivors, seconds: float) -> None:
    """Repeat for up to `seconds` until none is left, because a process can fork between the search and the signal."""
    deadline = trio.current_time() + seconds
    while left := await tree.running():
        if not sum(send(one, _KILL) for one in left) or trio.current_time() > deadline:
            notify(f"Warning: cannot kill processes {format_ids(left)}")
            return
        await trio.sleep(_POLL_SECONDS)


def send(process: Process, number: int) -> bool:
    """Return False if the process belongs to another user, as under sudo."""
    try:
        os.kill(process.pid, number)
    except PermissionError:
        return False
    except ProcessLookupError:  # it has exited since the search
        pass
    return True


def notify(message: str) -> None:
    with suppress(OSError):  # the signal may have ended the terminal, or the reader of a pipe
        click.echo(message, err=True)


def format_ids(processes: Sequence[Process]) -> str:
    return " ".join(str(one.pid) for one in processes)
