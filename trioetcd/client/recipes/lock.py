"""Distributed mutual exclusion locks and read-write locks.

Read-write locks are compatible with `recipe.RWMutex` in etcd's Go client.

A reader creates a key under `NAME/read/` and waits for earlier writers. A writer creates a key under `NAME/write/` and
waits for all earlier readers and writers, so later readers cannot starve it.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from random import Random

from trioetcd.api import messages as m
from trioetcd.client.core.keys import Text
from trioetcd.client.core.lease import Lease
from trioetcd.client.recipes.key_queue import KeyQueue, Turn
from trioetcd.client.transport.channel import Caller


class Lock(Turn):
    """A held lock. Fence writes with `guard` or `revision`."""


@asynccontextmanager
async def open_lock(*, queue: KeyQueue, lease: AbstractAsyncContextManager[Lease]) -> AsyncIterator[Lock]:
    """Hold a lock, and keep its lease alive, for the duration of the block."""
    async with lease as kept:
        yield Lock(place=await queue.take_turn(kept.id, b""), lease=kept)


class SharedKeyQueue(KeyQueue):
    """The wait queue of a read-write lock, for one reader or writer."""

    def __init__(self, *, channel: Caller, random: Random, name: Text, writes: bool) -> None:
        super().__init__(channel=channel, random=random, name=name)
        readers, writers = self.prefix + b"read/", self.prefix + b"write/"
        self._entry = writers if writes else readers
        self._candidates = (readers, writers) if writes else (writers,)
        if not writes:
            self.prefix = writers

    def is_candidate(self, pair: m.KeyValue) -> bool:
        """Return True if the key conflicts with ours. Only the prefix is checked: other clients use other suffixes."""
        return pair.lease != 0 and pair.key.startswith(self._candidates)

    def _key_of(self, lease: int) -> bytes:
        return self._entry + f"{lease:x}".encode()
