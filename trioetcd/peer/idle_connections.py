"""Keeps the connections of forwarded calls for reuse, which saves both members a TLS handshake for each call.

An HTTP/1.1 connection carries one call at a time, so calls that overlap need several connections.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import trio

from trioetcd.net.http11 import ClientConnection
from trioetcd.peer.guarded import GuardedStream
from trioetcd.scheduling.waiters import Signal

REUSE_SECONDS: Final = 10.0
"""How long a connection may stay idle. The peer would close it after 30 seconds."""


class IdleConnections:
    """Up to `capacity` idle connections to one peer.

    The most recently used one is reused first, so that the surplus from a burst expires under lighter traffic.
    """

    def __init__(self) -> None:
        self.capacity = 1
        self._kept: list[tuple[GuardedStream, ClientConnection]] = []  # the most recently used is last
        self._expected_calls = 0
        self._was_added = Signal()
        self._is_running = False

    @contextmanager
    def expecting_call(self) -> Iterator[None]:
        """Keep one more connection while a call waits for others to finish, or it would have to open a new one."""
        self._expected_calls += 1
        try:
            yield
        finally:
            self._expected_calls -= 1

    def take(self) -> tuple[GuardedStream, ClientConnection] | None:
        return self._kept.pop() if self._kept else None

    async def keep_or_close(self, stream: GuardedStream, connection: ClientConnection) -> None:
        if connection.reusable and self._is_running and len(self._kept) < self.capacity + self._expected_calls:
            self._kept.append((stream, connection))
            self._was_added.set()
        else:
            await trio.aclose_forcefully(stream)

    async def close_all(self) -> None:
        """Close the connections that are idle now, even if the caller is cancelled."""
        kept, self._kept = self._kept, []
        with trio.CancelScope(shield=True):
            for stream, _ in kept:
                await trio.aclose_forcefully(stream)

    async def run(self) -> None:
        """Close connections as they expire. When cancelled, close the rest and keep no more."""
        self._is_running = True
        try:
            while True:
                if not self._kept:
                    await self._was_added.wait()
                    continue
                oldest, _ = self._kept[0]
                if trio.current_time() < (expires_at := oldest.received_at + REUSE_SECONDS):
                    await trio.sleep_until(expires_at)
                else:
                    del self._kept[0]
                    await trio.aclose_forcefully(oldest)
        finally:
            self._is_running = False
            await self.close_all()
