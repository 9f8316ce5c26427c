"""Distributed mutual exclusion locks."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager

from trioetcd.client.key_queue import KeyQueue, Turn
from trioetcd.client.lease import Lease


class Lock(Turn):
    """A held lock. Fence writes with `guard` or `revision`."""


@asynccontextmanager
async def open_lock(*, queue: KeyQueue, lease: AbstractAsyncContextManager[Lease]) -> AsyncIterator[Lock]:
    """Hold a lock, and keep its lease alive, for the duration of the block."""
    async with lease as kept:
        yield Lock(place=await queue.take_turn(kept.id, b""), lease=kept)
