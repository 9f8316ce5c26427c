"""The Trio thread's side of a lock object: its callers take turns to be in etcd's queue. See also `lock_state`."""

import math
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass, field
from typing import Any, Final

import trio

from trioetcd.client.blocks import Actor
from trioetcd.client.errors import LockTimeout
from trioetcd.client.log import LOGGER
from trioetcd.client.operations.lease import Lease
from trioetcd.client.recipes.locks.key_queue import KeyQueue
from trioetcd.client.recipes.locks.lock import Lock, open_lock
from trioetcd.client.recipes.timeouts import check_timeout, deadline_after

REENTERED: Final = "this lock is not reentrant, and the caller is already inside its `with` block"
EXHAUSTED: Final = "the caller is already inside a `with` block for every slot of this semaphore"
_WRITER_SECONDS: Final = 10.0
"""How long a nested reader waits behind a writer, which waits for the outer reader but may have a timeout."""
_WARNING_SECONDS: Final = 10.0
_LONG_WAIT: Final = (
    "a caller has waited %g s for the lock %r, which is held through the same lock object; locks are not reentrant, "
    "so it will wait forever if the holder waits for it"
)


@dataclass
class Family:
    """What a lock object shares with its copies for decorated calls."""

    blocks: list[Any] = field(default_factory=list)
    holders: list[Attempt] = field(default_factory=list)  # used only by the Trio thread


class Turns:
    """What the attempts of one lock object share."""

    def __init__(
        self,
        queue: KeyQueue,
        open_lease: Callable[[], AbstractAsyncContextManager[Lease]],
        *,
        owner: bytes,
        is_shared: bool,
        family: Family,
    ) -> None:
        self.queue = queue
        self.owner = owner
        self.is_shared = is_shared
        self.family = family
        self._open_lease = open_lease
        self._turn = trio.Semaphore(queue.limit)
        self._count = 0
        self._holders: dict[Attempt, Lease | None] = {}
        self._last_lease: Lease | None = None

    async def take(self, attempt: Attempt, deadline: float) -> int:
        """Wait for the earlier callers, and return the number of this turn."""
        for holder in [one for one in self._holders if one.has_forfeited]:
            self.give_up(holder)
        try:
            self._turn.acquire_nowait()
        except trio.WouldBlock:
            with trio.move_on_at(deadline) as waiting:
                await self._turn.acquire()
            if waiting.cancelled_caught:
                name = f"the {self.queue.kind} {self.queue.name!r}"
                raise LockTimeout(f"{name} is held by another user of this object") from None
        self._holders[attempt] = None
        self._count += 1
        return self._count

    def give_up(self, attempt: Attempt) -> None:
        if attempt in self._holders:
            self._last_lease = self._holders.pop(attempt) or self._last_lease
            self._turn.release()

    @asynccontextmanager
    async def replace_lease(self, attempt: Attempt) -> AsyncIterator[Lease]:
        """After an outage, the key of the previous attempt may still be at the front of the queue."""
        previous = self._last_lease
        async with self._open_lease() as lease:
            if previous is not None:
                await previous.hasten_revocation()
            if attempt in self._holders:
                self._holders[attempt] = lease
            yield lease


class Attempt:
    """One caller's attempt to get and hold a lock. Other threads may read its attributes."""

    def __init__(self, turns: Turns, actor: Actor, timeout: float | None) -> None:
        check_timeout(timeout)
        self.actor: Final = actor
        self.turn = 0
        """Orders the attempts of one object, once they have had their turns."""
        self.blocks: Final = turns.family.blocks
        """The acquisitions that hold the object, or a copy of it for a decorated call, in a `with` block."""
        self.is_shared: Final = turns.is_shared
        self.limit: Final = turns.queue.limit
        self.reentered: Final = EXHAUSTED if turns.queue.is_semaphore else REENTERED
        self._turns = turns
        self._has_caused_warning = False
        self._queue_seconds = math.inf
        self._timeout = timeout
        self._lock: Lock | None = None
        self._keeps_turn = False
        self._has_exited = False

    @property
    def lock(self) -> Lock:
        assert self._lock is not None, "only an attempt that has succeeded is owned"
        return self._lock

    @property
    def is_lost(self) -> bool:
        return self._has_exited or self.lock.lost

    @property
    def _has_timeout(self) -> bool:
        return self._timeout not in (None, math.inf)

    @property
    def has_forfeited(self) -> bool:
        """True if the next caller need not wait for this attempt to clean up."""
        return self._lock is not None and self._lock.lost and not self._keeps_turn

    def refuse_endless_wait(self, *, only_behind_writer: bool) -> None:
        """The caller holds up an earlier attempt. A reader waits for another only if a writer is queued in between."""
        if not self._has_timeout:
            if not only_behind_writer:
                raise RuntimeError(self.reentered)
            self._queue_seconds = _WRITER_SECONDS

    @asynccontextmanager
    async def hold(self, *, keeps_turn: bool) -> AsyncIterator[Lock]:
        """Hold the lock during the block. With `keeps_turn`, a success makes other callers wait for `pass_turn`."""
        turns, timeout = self._turns, self._timeout
        deadline = deadline_after(timeout)
        timer = self._start_warning_timer()
        try:
            self.turn = await turns.take(self, deadline)
            lease = turns.replace_lease(self)
            async with open_lock(
                queue=turns.queue,
                owner=turns.owner,
                lease=lease,
                timeout=timeout,
                deadline=deadline,
                queue_seconds=self._queue_seconds,
            ) as lock:
                self._keeps_turn, self._lock = keeps_turn, lock
                timer.cancel()
                turns.family.holders.append(self)
                try:
                    yield lock
                finally:
                    turns.family.holders.remove(self)
                    self._has_exited = True
        except LockTimeout:
            if self._queue_seconds == math.inf or self._lock is not None:
                raise
            raise RuntimeError(REENTERED) from None
        finally:
            timer.cancel()
            if not self._keeps_turn:
                self.pass_turn()

    def _start_warning_timer(self) -> trio.CancelScope:
        """A call that the holder makes through another task or thread looks like that of an independent caller."""
        timer, queue = trio.CancelScope(), self._turns.queue

        async def warn(holder: Attempt) -> None:
            with timer:
                await trio.sleep(_WARNING_SECONDS)
                if not (holder.is_lost or holder._has_caused_warning):
                    holder._has_caused_warning = True
                    LOGGER.warning(_LONG_WAIT, _WARNING_SECONDS, queue.name)

        holders = self._turns.family.holders
        if holders and not (queue.is_semaphore or self._has_timeout or queue.channel.tasks.is_over):
            queue.channel.tasks.start_soon(warn, holders[0])
        return timer

    def pass_turn(self) -> None:
        """Pass the object to the next caller, if this attempt has it."""
        self._turns.give_up(self)
