"""Deadlines and departures of many connections, watched by one task instead of a cancel scope a request."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from itertools import takewhile
from typing import Final

import trio

from trioetcd.http11.server import Phase, ServerConnection
from trioetcd.sockets import pace

_SWEEP_SECONDS: Final = 0.25


class Reaper:
    """Ends connections whose client is too slow with a head, idle for too long, or gone while its request waits.

    It looks at connections each `sweep_seconds`, so a limit is kept to within one sweep. A request that is still with
    its handler at the second look gets a task that notices when the client closes: requests that are answered at once
    never pay for it. A connection that is idle or waits so is left alone until its time is over or something happens
    to it, so thousands of them cost nothing.
    """

    def __init__(self, *, sweep_seconds: float = _SWEEP_SECONDS) -> None:
        self._sweep_seconds = sweep_seconds
        self._active: set[_Guard] = set()
        self._idle: dict[_Guard, float] = {}  # when the time of each is over, the first one first
        self._work = trio.Event()

    @contextmanager
    def guard(self, connection: ServerConnection) -> Iterator[trio.CancelScope]:
        """Watch a connection for the length of the block, which is cancelled when the connection must end."""
        with trio.CancelScope() as scope:
            guard = _Guard(connection, scope)
            self._look_at(guard)
            try:
                yield scope
            finally:
                self._active.discard(guard)
                self._idle.pop(guard, None)

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Sweep while there is something to look at, until cancelled."""
        async with trio.open_nursery() as nursery:
            task_status.started()
            while True:
                if not self._active and not self._idle:
                    self._work = trio.Event()
                    await self._work.wait()
                await trio.sleep(self._sweep_seconds)
                for guard in self._sweep(nursery, trio.current_time()):
                    pace(guard.end)  # thousands that were opened together time out together

    def _sweep(self, nursery: trio.Nursery, now: float) -> list[_Guard]:
        """Look at the active connections; return those whose time is over."""
        overdue = []
        for guard in list(takewhile(lambda guard: self._idle[guard] <= now, self._idle)):
            del self._idle[guard]
            overdue.append(guard)
        for guard in list(self._active):
            connection = guard.connection
            seen = phase, _ = connection.phase, connection.requests_served
            if seen != guard.seen:
                guard.seen, guard.since = seen, now
            elif phase is Phase.IDLE:
                self._leave_alone(guard)
                self._idle[guard] = guard.since + connection.limits.idle_seconds
            elif phase is Phase.BUSY:
                if connection.watch_departure(nursery, guard.scope):
                    self._leave_alone(guard)
            elif now - guard.since >= connection.limits.head_seconds:
                self._leave_alone(guard)
                overdue.append(guard)
        return overdue

    def _leave_alone(self, guard: _Guard) -> None:
        self._active.remove(guard)
        guard.connection.on_activity = partial(self._look_at, guard)

    def _look_at(self, guard: _Guard) -> None:
        """Look at a connection in the next sweeps: it is new, or something has happened to it."""
        guard.connection.on_activity = None
        guard.seen = None
        self._idle.pop(guard, None)
        self._active.add(guard)
        self._work.set()


class _Guard:
    """A connection's phase and number of requests at the last look, and since when they are the same."""

    __slots__ = ("connection", "scope", "seen", "since")

    def __init__(self, connection: ServerConnection, scope: trio.CancelScope) -> None:
        self.connection = connection
        self.scope = scope
        self.seen: tuple[Phase, int] | None = None
        self.since = trio.current_time()

    def end(self) -> None:
        """End the connection, unless something has happened meanwhile."""
        if self.connection.on_activity is not None:
            self.scope.cancel()
