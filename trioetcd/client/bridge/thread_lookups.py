"""Resolves host names without Trio's cache of idle threads.

That cache belongs to the process, and Trio empties it in a hook of `os.fork`. uWSGI forks without running such hooks,
so a worker would pass its lookups to a thread that only its parent has.
"""

import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

import trio


class ThreadPerLookup(trio.abc.HostnameResolver):
    """`net.sockets.resolver` bounds the number of lookups, and so of threads."""

    async def getaddrinfo(self, *args: Any, **kwargs: Any) -> Any:
        return await _in_new_thread(partial(socket.getaddrinfo, *args, **kwargs))

    async def getnameinfo(self, *args: Any, **kwargs: Any) -> Any:
        return await _in_new_thread(partial(socket.getnameinfo, *args, **kwargs))


async def _in_new_thread(function: Callable[[], object]) -> object:
    """Cancellation abandons the thread."""
    token, done = trio.lowlevel.current_trio_token(), trio.Event()
    outcomes: list[object] = []

    def run() -> None:
        try:
            outcomes.append(function())
        except Exception as error:  # noqa: BLE001 # raised in the waiting task
            outcomes.append(error)
        with suppress(trio.RunFinishedError):  # the client was closed
            token.run_sync_soon(done.set)

    threading.Thread(target=run, name="trioetcd lookup", daemon=True).start()
    await done.wait()
    if isinstance(outcomes[0], Exception):
        raise outcomes[0]
    return outcomes[0]
