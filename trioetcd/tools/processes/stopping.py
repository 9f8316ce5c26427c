"""Stops a tree of processes: SIGTERM once, a grace period, and then SIGKILL until none is left."""

import os
import signal
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final, Protocol

import trio

from trioetcd.tools.processes.descendants import Process

_POLL_SECONDS: Final = 0.1
_KILL_SECONDS: Final = 5.0
_KILL: Final[int] = getattr(signal, "SIGKILL", signal.SIGTERM)  # Windows has none, and kills on SIGTERM


class Tree(Protocol):
    """One of the sets of processes in `descendants.py`."""

    async def running(self) -> list[Process]: ...


async def stop(tree: Tree, grace_seconds: float, *, is_signaled: bool = False) -> None:
    """Return once all processes have exited, or cannot be killed. `is_signaled` skips SIGTERM."""
    if not is_signaled:
        await terminate(tree)
    if await wait_exited(tree, grace_seconds):
        await kill(tree)


async def terminate(tree: Tree, needs_signal: Callable[[Process], bool] = lambda _: True) -> list[Process]:
    """Send SIGTERM, and return its recipients. Do so only once, because later processes may be the cleanup."""
    recipients = [*filter(needs_signal, await tree.running())]
    for one in recipients:
        _send(one, signal.SIGTERM)
    return recipients


async def wait_exited(tree: Tree, seconds: float) -> list[Process]:
    """Return the processes that still run after `seconds`."""
    deadline = trio.current_time() + seconds
    while (left := await tree.running()) and trio.current_time() < deadline:  # noqa: ASYNC110 # no event exists
        await trio.sleep(_POLL_SECONDS)
    return left


async def kill(tree: Tree) -> None:
    """Repeat until none is left, because a process can fork between the search and the signal."""
    deadline = trio.current_time() + _KILL_SECONDS
    while left := await tree.running():
        if not sum(_send(one, _KILL) for one in left) or trio.current_time() > deadline:
            notify(f"Warning: cannot kill processes {format_ids(left)}")
            return
        await trio.sleep(_POLL_SECONDS)


def _send(process: Process, number: int) -> bool:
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
        sys.stderr.write(f"{message}\n")


def format_ids(processes: Sequence[Process]) -> str:
    return " ".join(str(one.pid) for one in processes)
