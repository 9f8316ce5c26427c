"""Closes streams that require a leader after prolonged leader loss.

A partitioned member would otherwise keep them open without delivering anything. After three election timeouts, clients
that sent `hasleader` receive "no leader" and can switch members (etcd's `monitorLeader` in
server/etcdserver/api/v3rpc/interceptor.go).
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

import trio

from trioetcd.net.sockets import pace
from trioetcd.node.leadership import Leadership

ELECTION_TIMEOUTS: Final = 3


class LeaderlessStreams:
    """Tracks the streams that require a leader."""

    def __init__(self, *, leadership: Leadership, election_timeout_seconds: float) -> None:
        self._leadership = leadership
        self._timeout_seconds = ELECTION_TIMEOUTS * election_timeout_seconds
        self._ends: dict[object, Callable[[], None]] = {}

    @contextmanager
    def on_leader_loss(self, end: Callable[[], None]) -> Iterator[None]:
        """Register `end` to be called on prolonged leader loss, for the duration of the block."""
        key = object()
        self._ends[key] = end
        try:
            yield
        finally:
            del self._ends[key]

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Monitor leadership until cancelled."""
        task_status.started()
        while True:
            changed = self._leadership.changed
            if not self._leadership.has_leader:
                with trio.move_on_after(self._timeout_seconds):
                    await changed.wait()
                    continue
                for end in self._ends.values():
                    pace(end)  # closing thousands of streams together could delay the election
            await changed.wait()
