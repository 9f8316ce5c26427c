"""Keeps one unused gRPC connection to a second endpoint while a client renews leases.

A renewal must fail over within a fraction of the TTL. A new connection may take longer: the name server may be down, or
a handshake may wait for the GIL. etcd's Go client connects to every endpoint instead, even without leases.

Successful renewals drive the upkeep, so a lock that is released before its first renewal costs nothing. No call is sent
on the spare until `Link` needs a connection. Its failures therefore affect no call, and are only logged for debugging.
"""

import math
from collections.abc import Callable, Sequence
from typing import Final

import trio

from trioetcd.client.blocks import Tasks
from trioetcd.client.transport.link import Link
from trioetcd.util.delays import DoublingDelay

_REST_SECONDS: Final = (10.0, 80.0)
"""The least time between two checks or rounds of dials. It doubles while they fail."""


class Spare:
    """`links` returns the active links, starting with the preferred one."""

    def __init__(self, links: Callable[[], Sequence[Link]], tasks: Tasks | None) -> None:
        self._links = links
        self._tasks = tasks
        self._leases: set[object] = set()
        self._link: Link | None = None  # where the latest spare was opened
        self._upkeep: trio.CancelScope | None = None  # while it runs
        self._rest = DoublingDelay(*_REST_SECONDS)
        self._rested_at = -math.inf

    def keep(self, lease: object) -> None:
        """Open or check the connection in the background, if that is due. Call this after each renewal."""
        self._leases.add(lease)
        if self._upkeep is None and trio.current_time() >= self._rested_at and self._tasks is not None:
            preferred, *others = self._links()
            if (others or self._link) and preferred.is_connected and not self._tasks.is_over:
                self._upkeep = trio.CancelScope()
                self._tasks.start_soon(self._run, self._upkeep, others)

    def release(self, lease: object) -> None:
        """Close the connection if no other lease is being renewed."""
        if lease not in self._leases:
            return
        self._leases.remove(lease)
        if not self._leases:
            if self._upkeep is not None:
                self._upkeep.cancel()
            self._close()

    async def _run(self, upkeep: trio.CancelScope, others: list[Link]) -> None:
        with upkeep:
            if await self._provide(others):
                self._rest.reset()
        if upkeep.cancel_called:  # the dial may have finished at the same time
            self._close()
        self._upkeep, self._rested_at = None, trio.current_time() + self._rest.next_seconds()

    async def _provide(self, others: list[Link]) -> bool:
        if self._link is not None and self._link in others and await self._link.check_spare():
            return True
        self._close()
        if any(link.is_connected and not link.contact.is_suspect for link in others):
            return True
        for link in sorted(others, key=lambda other: other.contact.is_suspect):
            if await link.open_spare():
                self._link = link
                return True
        return False

    def _close(self) -> None:
        link, self._link = self._link, None
        if link is not None:
            link.close_spare()
