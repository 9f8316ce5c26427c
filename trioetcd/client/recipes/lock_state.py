"""The life of a lock object, which the Trio, asyncio and blocking clients share.

    state       acquire, or enter a block           release             lost    key, revision, guard, lease
    free        joins the queue in etcd: waiting    RuntimeError        True    RuntimeError
    waiting     waits for the earlier callers       RuntimeError        True    RuntimeError
    held        waits for the release               releasing           False   those of the acquisition
    lost        joins the queue in etcd             raises LeaseLost    True    those of the lost acquisition
    releasing   waits for the release               RuntimeError        True    RuntimeError

`locked` asks the cluster in every state. A `with` block keeps the object until it exits, even if its lock is lost:
others wait for it, and `release` raises RuntimeError, as does acquiring the object inside its own block.

A lost acquisition stays until it is released or a new one succeeds. If the new one belongs to another running caller,
the earlier caller still sees its own, so that it can neither use nor release the lock of its successor.

The callers' threads change the lists below, with operations that are atomic. Only the Trio thread changes `turn`.
"""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager, suppress
from typing import Any, Final, Literal

import trio

from trioetcd.client.blocks import Actor
from trioetcd.client.core.lease import Lease
from trioetcd.client.errors import LockTimeout
from trioetcd.client.recipes.key_queue import KeyQueue
from trioetcd.client.recipes.lock import Lock, check_timeout, open_lock

LockState = Literal["free", "waiting", "held", "lost", "releasing"]
FindActor = Callable[[], Actor]

NOT_ACQUIRED: Final = "this lock object has not been acquired"
_HELD_BY_BLOCK: Final = "this lock is held by a `with` block, which releases it on exit"
_REENTERED: Final = "this lock is not reentrant, and the caller is already inside its `with` block"


class Acquisitions:
    """The acquisitions of one lock object, by state. One at a time has the `turn` to be in etcd's queue."""

    def __init__(self) -> None:
        self.turn = trio.Semaphore(1)
        self.last_lease: Lease | None = None
        self._waiting: list[Acquisition] = []
        self._owned: list[Acquisition] = []  # oldest first; all but the last are lost
        self._releasing: list[Acquisition] = []

    def state(self, actor: FindActor) -> LockState:
        if (owned := self.find(actor)) is not None:
            return "lost" if owned.is_lost else "held"
        return "releasing" if self._releasing else "waiting" if self._waiting else "free"

    @property
    def newest(self) -> Acquisition | None:
        return next(iter(self._owned[-1:]), None)

    def find(self, actor: FindActor) -> Acquisition | None:
        """Return the held or lost acquisition that the caller refers to."""
        if not (owned := self._owned.copy()):
            return None
        *older, newest = owned
        # A caller that has exited, such as the task of `asyncio.wait_for`, acquired the lock for another one.
        if older and newest.actor.is_running():
            return next((one for one in older if one.actor == actor()), newest)
        return newest

    def owned(self, actor: FindActor) -> Acquisition:
        if (owned := self.find(actor)) is None:
            raise RuntimeError(NOT_ACQUIRED)
        return owned

    @contextmanager
    def acquiring(self, acquisition: Acquisition) -> Iterator[None]:
        """The block enters `acquisition.hold()`. If it succeeds, the lock is held."""
        if (newest := self.newest) is not None and newest.encloses_caller():
            raise RuntimeError(_REENTERED)
        try:
            self._waiting.append(acquisition)
            yield
            self._forget(lambda one: one.actor == acquisition.actor or not one.actor.is_running())
            self._owned.append(acquisition)
        except BaseException:
            self._forget(lambda one: one is acquisition)
            acquisition.end()
            raise
        finally:
            self._waiting.remove(acquisition)

    @contextmanager
    def releasing(self, actor: FindActor, *, is_block: bool) -> Iterator[Acquisition]:
        """The block exits `acquisition.hold()`."""
        acquisition = self.newest if is_block else self.find(actor)
        if acquisition is None or acquisition.is_block != is_block:
            raise RuntimeError(NOT_ACQUIRED if acquisition is None or is_block else _HELD_BY_BLOCK)
        try:
            self._owned.remove(acquisition)
        except ValueError:  # another thread was faster
            raise RuntimeError(NOT_ACQUIRED) from None
        try:
            self._releasing.append(acquisition)
            self._forget(lambda one: one.is_lost and not one.is_block and one.actor == actor())
            yield acquisition
        finally:
            acquisition.end()
            self._releasing.remove(acquisition)

    def _forget(self, is_over: Callable[[Acquisition], bool]) -> None:
        for one in filter(is_over, self._owned.copy()):
            with suppress(ValueError):  # its caller has just released it
                self._owned.remove(one)


class Acquisition:
    """One caller's use of a lock object, from waiting to releasing. Its client sets the attributes.

    Attributes:
        is_block: True for a `with` block, and False for `acquire`.
        driver: Whatever keeps `hold` entered. `release` gets it back.
        encloses_caller: Returns True inside the acquisition's own `with` block.
        schedule: Runs a function in the Trio thread.
    """

    def __init__(
        self,
        siblings: Acquisitions,
        actor: Actor,
        queue: KeyQueue,
        open_lease: Callable[[], AbstractAsyncContextManager[Lease]],
        timeout: float | None,
    ) -> None:
        check_timeout(timeout)
        self.actor = actor
        self.is_block = False
        self.driver: Any = None
        self.encloses_caller: Callable[[], bool] = lambda: False
        self.schedule: Callable[[Callable[[], None]], None] = lambda function: function()
        self._siblings = siblings
        self._queue = queue
        self._open_lease = open_lease
        self._timeout = timeout
        self._lock: Lock | None = None
        self._has_turn = False
        self._has_exited = False

    @property
    def lock(self) -> Lock:
        assert self._lock is not None, "only an acquisition that has succeeded is owned"
        return self._lock

    @property
    def is_lost(self) -> bool:
        return self._has_exited or self.lock.lost

    @asynccontextmanager
    async def hold(self) -> AsyncIterator[Lock]:
        deadline = trio.current_time() + (math.inf if self._timeout is None else self._timeout)
        await self._take_turn(deadline)
        try:
            lease = self._replace_lease(self._siblings.last_lease)
            async with open_lock(queue=self._queue, lease=lease, timeout=self._timeout, deadline=deadline) as lock:
                self._lock = lock
                try:
                    yield lock
                finally:
                    self._has_exited = True
        finally:
            if self._lock is None or not self.is_block:
                self._pass_turn()

    def end(self) -> None:
        """Pass the object to the next caller, if this acquisition has it."""
        self.schedule(self._pass_turn)

    def _pass_turn(self) -> None:
        if self._has_turn:
            self._has_turn = False
            self._siblings.turn.release()

    async def _take_turn(self, deadline: float) -> None:
        if (newest := self._siblings.newest) is not None and newest.is_lost and not newest.is_block:
            newest._pass_turn()  # noqa: SLF001 # the same class
        try:
            self._siblings.turn.acquire_nowait()
        except trio.WouldBlock:
            with trio.move_on_at(deadline) as waiting:
                await self._siblings.turn.acquire()
            if waiting.cancelled_caught:
                raise LockTimeout(f"the lock {self._queue.name!r} is held by another user of this object") from None
        self._has_turn = True

    @asynccontextmanager
    async def _replace_lease(self, previous: Lease | None) -> AsyncIterator[Lease]:
        """After an outage, the key of the previous acquisition may still be at the front of the queue."""
        async with self._open_lease() as lease:
            if previous is not None:
                await previous.hasten_revocation()
            self._siblings.last_lease = lease
            yield lease
