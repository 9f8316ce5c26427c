"""Reusable lock objects.

An object admits one caller at a time to the lock's queue in etcd, and keeps that caller's turn until it releases the
lock, even if the lease is lost earlier. `release` and `guard` therefore always refer to the right acquisition, from any
task or thread.
"""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from types import TracebackType
from typing import Final

import trio

from trioetcd.api import messages as m
from trioetcd.client.blocks import CLEANUP_SECONDS, HELD_LEASES, Tasks
from trioetcd.client.core.lease import Lease
from trioetcd.client.errors import LockTimeout
from trioetcd.client.recipes.key_queue import KeyQueue
from trioetcd.client.recipes.lock import Lock, check_timeout, open_lock

NOT_ACQUIRED: Final = "this lock object has not been acquired"
HELD_BY_BLOCK: Final = "this lock is held by a `with` block, which releases it on exit"
_CLOSED: Final = "this client is closed"
REENTERED: Final = "this lock is not reentrant, and the caller is already inside its `with` block"


class NamedLock:
    """A reusable lock; created by `Client.lock`, `Client.read_lock` and `Client.write_lock`.

    Use it in an `async with` block, or call `acquire` and `release`. It is not reentrant. Tasks may share the object,
    but it has one holder at a time, so each concurrent reader of a read-write lock needs its own object.
    """

    def __init__(
        self,
        *,
        queue: KeyQueue,
        holders: KeyQueue,
        open_lease: Callable[[], AbstractAsyncContextManager[Lease]],
        timeout: float | None,
        tasks: Tasks | None,
    ) -> None:
        self._queue = queue
        self._holders = holders
        self._open_lease = open_lease
        self._timeout = timeout
        self._tasks = tasks
        self._turn = _Turn()
        self._block: tuple[trio.lowlevel.Task, Attempt, AbstractAsyncContextManager[Lock]] | None = None
        self._keeper: _Keeper | None = None

    def __repr__(self) -> str:
        return f"<NamedLock {self._queue.name!r}{'' if self.lost else ', held'}>"

    async def __aenter__(self) -> Lock:
        self._refuse_reentry()
        attempt = self.attempt()
        block = attempt.hold()
        lock = await block.__aenter__()
        self._block = trio.lowlevel.current_task(), attempt, block
        return lock

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> bool | None:
        if self._block is None:
            raise RuntimeError(NOT_ACQUIRED)
        (_, attempt, block), self._block = self._block, None
        try:
            return await block.__aexit__(kind, error, traceback)
        finally:
            attempt.end()

    async def acquire(self, blocking: bool = True, timeout: float | None = None) -> bool:  # noqa: FBT001, FBT002 # as in `threading`
        """Acquire the lock, and hold it until `release` or until the client is closed.

        Returns False if it is still held by another caller after `timeout` seconds, or immediately if `blocking` is
        False. The default timeout is the one that the lock was created with. Losing the lock interrupts nothing: check
        `lost`, and fence writes with `guard`.
        """
        self._refuse_reentry()
        keeper = _Keeper(self.attempt(blocking=blocking, timeout=timeout))
        if self._tasks is None or self._tasks.is_over:
            raise RuntimeError("this client is closed, or was not created by `connect`")
        try:
            await keeper.start(self._tasks)
        except LockTimeout:
            return False
        self._keeper = keeper
        return True

    async def release(self) -> None:
        """Release a lock that was taken with `acquire`. Any task may call this.

        Raises LeaseLost if the lock was lost in the meantime, and RuntimeError if it was not acquired.
        """
        if self._keeper is None:
            raise RuntimeError(NOT_ACQUIRED if self._block is None else HELD_BY_BLOCK)
        keeper, self._keeper = self._keeper, None
        await keeper.stop()

    async def locked(self) -> bool:
        """Ask the cluster whether any client holds the lock. For this object's own hold, see `lost`."""
        return bool((await self._holders.candidates()).kvs)

    @property
    def lost(self) -> bool:
        """True unless this object has acquired the lock and still holds it."""
        lock = self._turn.lock
        return lock is None or lock.lost or (self._tasks is not None and self._tasks.is_over)

    @property
    def lease(self) -> Lease:
        """The lease that the key is attached to. Like `key`, `revision` and `guard`, it needs an acquired lock."""
        return self._held.lease

    @property
    def key(self) -> bytes:
        """The key that represents ownership."""
        return self._held.key

    @property
    def revision(self) -> int:
        """The key's create revision. It increases with each new holder, so it can serve as a fencing token."""
        return self._held.revision

    @property
    def guard(self) -> m.Compare:
        """A transaction comparison that succeeds only while the current acquisition lasts."""
        return self._held.guard

    def attempt(self, *, blocking: bool = True, timeout: float | None = None) -> Attempt:
        """Prepare an acquisition, for callers that hold the lock in their own task."""
        if not blocking and timeout is not None:
            raise ValueError("a non-blocking acquire cannot have a timeout")
        seconds = (self._timeout if timeout is None else timeout) if blocking else 0
        return Attempt(self._turn, self._queue, self._open_lease, seconds)

    def copy(self) -> NamedLock:
        """Return another object for the same lock."""
        return NamedLock(
            queue=self._queue,
            holders=self._holders,
            open_lease=self._open_lease,
            timeout=self._timeout,
            tasks=self._tasks,
        )

    @property
    def _held(self) -> Lock:
        if (lock := self._turn.lock) is None:
            raise RuntimeError(NOT_ACQUIRED)
        return lock

    def _refuse_reentry(self) -> None:
        if self._block is not None and self._block[0] is trio.lowlevel.current_task():
            raise RuntimeError(REENTERED)


class _Turn:
    """The right to use a lock object."""

    def __init__(self) -> None:
        self.free = trio.Semaphore(1)
        self.lock: Lock | None = None


class Attempt:
    """One acquisition of a lock object. If `hold` is entered, the object stays taken until `end`."""

    def __init__(
        self,
        turn: _Turn,
        queue: KeyQueue,
        open_lease: Callable[[], AbstractAsyncContextManager[Lease]],
        timeout: float | None,
    ) -> None:
        self._turn = turn
        self._queue = queue
        self._open_lease = open_lease
        self._timeout = timeout
        self._has_turn = False

    @asynccontextmanager
    async def hold(self) -> AsyncIterator[Lock]:
        check_timeout(self._timeout)
        deadline = trio.current_time() + (math.inf if self._timeout is None else self._timeout)
        await self._take_turn(deadline)
        lock = None
        try:
            holding = open_lock(queue=self._queue, lease=self._open_lease(), timeout=self._timeout, deadline=deadline)
            async with holding as lock:
                if self._has_turn:  # otherwise the caller has given up
                    self._turn.lock = lock
                yield lock
        finally:
            if lock is None:
                self.end()

    def end(self) -> None:
        """Pass the object to the next caller, if this attempt has it."""
        if self._has_turn:
            self._has_turn, self._turn.lock = False, None
            self._turn.free.release()

    async def _take_turn(self, deadline: float) -> None:
        try:
            self._turn.free.acquire_nowait()
        except trio.WouldBlock:
            with trio.move_on_at(deadline) as waiting:
                await self._turn.free.acquire()
            if waiting.cancelled_caught:
                raise LockTimeout(f"the lock {self._queue.name!r} is held by another user of this object") from None
        self._has_turn = True


class _Keeper:
    """A background task that holds a lock between `acquire` and `release`."""

    def __init__(self, attempt: Attempt) -> None:
        self._attempt = attempt
        self._scope = trio.CancelScope()
        self._settled = trio.Event()  # the lock was acquired, or the task has exited
        self._exited = trio.Event()
        self._error: Exception | None = None

    async def start(self, tasks: Tasks) -> None:
        tasks.start_soon(self._run)
        await self._wait(self._settled)
        if self._exited.is_set():
            self._attempt.end()
            raise self._error or RuntimeError(_CLOSED)

    async def stop(self) -> None:
        self._scope.cancel()
        await self._wait(self._exited)
        self._attempt.end()
        if self._error is not None:
            raise self._error

    async def _wait(self, event: trio.Event) -> None:
        """If the caller is cancelled, give up the lock."""
        try:
            await event.wait()
        except BaseException:
            self._scope.cancel()
            with trio.move_on_after(CLEANUP_SECONDS, shield=True):
                await self._exited.wait()
            self._attempt.end()
            raise

    async def _run(self) -> None:
        HELD_LEASES.set(())  # the lock does not depend on the blocks around `acquire`
        try:
            with self._scope:
                async with self._attempt.hold() as lock:
                    self._settled.set()
                    try:
                        await trio.sleep_forever()
                    finally:
                        if lock.lost:
                            self._error = lock.lease.lost_error()
                        elif not self._scope.cancel_called:
                            self._error = RuntimeError(_CLOSED)
        except Exception as error:  # noqa: BLE001 # raised by `acquire` or `release`
            self._error = error
        finally:
            self._settled.set()
            self._exited.set()
