"""Distributed mutual exclusion locks and read-write locks.

Read-write locks are compatible with `recipe.RWMutex` in etcd's Go client.

A reader creates a key under `NAME/read/` and waits for earlier writers. A writer creates a key under `NAME/write/` and
waits for all earlier readers and writers, so later readers cannot starve it.
"""

import math
import os
import socket
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from random import Random

import trio

from trioetcd.api import messages as m
from trioetcd.client.operations.keys import Text, prefix_end
from trioetcd.client.operations.lease import Lease
from trioetcd.client.recipes import layouts
from trioetcd.client.recipes.locks.key_queue import KeyQueue, Ownership
from trioetcd.client.recipes.timeouts import expecting_responses
from trioetcd.client.transport.channel import Caller


class Lock(Ownership):
    """A held lock, or a slot of a semaphore. Fence writes with `guard`, or with a lock's `revision`."""


class _Slot(Lock):
    """A held slot of a semaphore."""

    def __repr__(self) -> str:
        return f"<Lock {self.key!r} of a semaphore>"

    @property
    def revision(self) -> int:
        raise AttributeError("a semaphore has no `revision`, because its holders overlap; fence writes with `guard`")


def this_process() -> bytes:
    """Return the default owner of a lock."""
    return layouts.process_owner(socket.gethostname(), os.getpid())


@asynccontextmanager
async def open_lock(
    *,
    queue: KeyQueue,
    owner: bytes,
    lease: AbstractAsyncContextManager[Lease],
    timeout: float | None,
    deadline: float,
    queue_seconds: float = math.inf,
) -> AsyncIterator[Lock]:
    """Hold a lock, and keep its lease alive, for the duration of the block. `timeout` expires at `deadline`.

    `queue_seconds` also limits the wait for other holders, but not for the cluster's responses.
    """
    queue_deadline = min(deadline, trio.current_time() + queue_seconds)
    with expecting_responses(queue.channel, deadline, f"a {queue.kind} with timeout={timeout}") as acquiring:
        async with lease as kept, queue.own(kept, owner, deadline=queue_deadline) as place:
            acquiring.deadline = math.inf
            if acquiring.cancel_called:  # too late to lift the deadline
                await trio.lowlevel.checkpoint()
            yield (_Slot if queue.is_semaphore else Lock)(place=place, lease=kept)


class SharedKeyQueue(KeyQueue):
    """The wait queue of a read-write lock, for one reader or writer."""

    def __init__(self, *, channel: Caller, random: Random, name: Text, writes: bool) -> None:
        super().__init__(channel=channel, random=random, name=name)
        readers, writers = layouts.lock_prefix(self.name, "read"), layouts.lock_prefix(self.name, "write")
        self._mode: layouts.Mode = "write" if writes else "read"
        self._candidates = (readers, writers) if writes else (writers,)
        self._start, self._end = self._candidates[0], prefix_end(writers)
        self._by = " by" if writes else " or awaited by the writer"  # a reader does not see the other readers

    def is_candidate(self, pair: m.KeyValue) -> bool:
        """Return True if the key conflicts with ours. Only the prefix is checked: other clients use other suffixes."""
        return pair.lease != 0 and pair.key.startswith(self._candidates)

    def mode_of(self, pair: m.KeyValue) -> layouts.Mode:
        return "write" if pair.key.startswith(self._candidates[-1]) else "read"

    def _next_possible(self, key: bytes) -> bytes:
        return key + b"\0" if key.startswith(self._candidates) else self._candidates[-1]

    def _key_of(self, lease: int) -> bytes:
        return layouts.lock_key(self.name, lease, self._mode)
