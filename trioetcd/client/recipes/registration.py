"""Service registration: a key that exists while its owner is running."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from random import Random

import trio

from trioetcd.client.backoff import Backoff
from trioetcd.client.blocks import beside
from trioetcd.client.core.calls import Calls
from trioetcd.client.core.keys import Text, to_bytes
from trioetcd.client.core.lease import Lease
from trioetcd.client.errors import (
    DeadlineExceeded,
    EtcdError,
    LeaseLost,
    LeaseNotFound,
    ResourceExhausted,
    Unavailable,
)


class Registration:
    """A key that exists for the duration of a block; created by `Client.register`."""

    def __init__(self, calls: Calls, random: Random, *, key: Text, value: Text, ttl: int) -> None:
        self._calls = calls
        self._random = random
        self._key = to_bytes(key)
        self._value = to_bytes(value)
        self._ttl = ttl
        self._changed = trio.Event()
        # Errors to retry. ResourceExhausted is added after the first write; until then it is raised to the caller.
        self._transient_errors: tuple[type[EtcdError], ...] = (Unavailable, DeadlineExceeded)

    def update(self, value: Text) -> None:
        """Change the value. It is written in the background."""
        self._value = to_bytes(value)
        self._changed.set()

    async def run(self, *, task_status: trio.TaskStatus[None]) -> None:
        """Maintain the key until cancelled. Calls `started` after the first successful write."""
        backoff = Backoff(self._random)
        while True:
            with suppress(LeaseLost, LeaseNotFound, *self._transient_errors):
                async with self._calls.lease(self._ttl) as lease:
                    while True:
                        await self._write(lease)
                        backoff.reset()
                        task_status.started()
                        task_status = trio.TASK_STATUS_IGNORED
                        self._transient_errors = (Unavailable, DeadlineExceeded, ResourceExhausted)
                        await self._changed.wait()
            await trio.sleep(backoff.next_seconds())

    async def _write(self, lease: Lease) -> None:
        """Write the value, retrying without giving up the lease."""
        backoff = Backoff(self._random)
        while True:
            self._changed = trio.Event()
            with suppress(*self._transient_errors):
                await self._calls.put(self._key, self._value, lease=lease)
                return
            await trio.sleep(backoff.next_seconds())


@asynccontextmanager
async def open_registration(registration: Registration) -> AsyncIterator[Registration]:
    """Create the key before entering the block, and delete it on exit."""
    async with beside(registration.run):
        yield registration
