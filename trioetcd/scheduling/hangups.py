"""Tells a task whether the client that it serves has hung up.

A client that gives up on a write closes its connection and may send a newer write to another member. Proposing the old
write after that could overwrite the newer one. Canceling the task at EOF would be simpler, but a client that only
half-closes, as `nc` does, looks the same and still expects its response. So a write is always proposed if that can
happen immediately, and the code that would repeat it, or propose it after a delay, checks for a hang-up first.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

import trio

HELD_SECONDS: Final = 0.05
"""A write that has waited this long, usually for a leader, counts as delayed."""

_client: Final[ContextVar[tuple[trio.lowlevel.Task, Callable[[], bool]]]] = ContextVar("client")


@contextmanager
def serving_client(has_hung_up: Callable[[], bool]) -> Iterator[None]:
    """Attribute the current task's writes to a client. Tasks that it starts are not affected."""
    with _client.set((trio.lowlevel.current_task(), has_hung_up)):
        yield


def client_has_hung_up(task: trio.lowlevel.Task) -> bool:
    """Return True if `task` serves a client that has closed its connection, or at least the sending side."""
    client = task.context.get(_client)
    return client is not None and client[0] is task and client[1]()
