"""Fails HTTP/1.1 calls whose server is frozen or partitioned.

HTTP/1.1 has no ping, so a slow call triggers a probe on another connection. If the probe also times out, the pending
calls fail as if their connections had broken.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Final

import trio

from trioetcd.client.blocks import Tasks
from trioetcd.client.transport import ServerSilent

_SILENCE_SECONDS: Final = 5.0


class SilenceWatch:
    """Tracks the pending calls to one server, and probes it with `is_alive` when they are slow."""

    def __init__(self, is_alive: Callable[[], Awaitable[bool]], tasks: Tasks) -> None:
        self._is_alive = is_alive
        self._tasks = tasks
        self._since: dict[trio.CancelScope, float] = {}
        self._is_running = False

    @contextmanager
    def wait(self) -> Iterator[None]:
        """Cancel the block and raise `ServerSilent` if the server becomes unresponsive."""
        with trio.CancelScope() as scope:
            self._since[scope] = trio.current_time()
            if not self._is_running and not self._tasks.is_over:
                self._is_running = True
                self._tasks.start_soon(self._run)
            try:
                yield
            finally:
                del self._since[scope]
        if scope.cancelled_caught:
            raise ServerSilent("the server accepts connections but does not respond")

    async def _run(self) -> None:
        """Check the pending calls periodically until none remain."""
        try:
            while self._since:
                await trio.sleep(_SILENCE_SECONDS)
                begun = trio.current_time() - _SILENCE_SECONDS
                waiting = [scope for scope, since in self._since.items() if since <= begun]
                if waiting and not await self._is_alive():
                    for scope in waiting:
                        scope.cancel()
        finally:
            self._is_running = False
