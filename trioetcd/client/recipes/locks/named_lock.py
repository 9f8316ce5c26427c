"""The Trio client's reusable lock objects. `lock_state` defines what each method does in each state."""

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from types import TracebackType
from typing import Any, Final

import trio

from trioetcd.api import messages as m
from trioetcd.client.blocks import Actor, Tasks, wait_cleanup
from trioetcd.client.decorators import decorate
from trioetcd.client.errors import LockTimeout
from trioetcd.client.operations.lease import Lease
from trioetcd.client.recipes.locks.key_queue import KeyQueue
from trioetcd.client.recipes.locks.lock import Lock
from trioetcd.client.recipes.locks.lock_attempt import Attempt, Family, Turns
from trioetcd.client.recipes.locks.lock_state import Acquisition, Acquisitions, LockState, Slots
from trioetcd.client.recipes.locks.statistics import LockStatistics
from trioetcd.client.statements import Ticket, paired_exit

_CLOSED: Final = "this client is closed"


class NamedLock:
    """A reusable lock; created by `Client.lock`, `Client.read_lock`, `Client.write_lock` and `Client.semaphore`.

    Use it in an `async with` block, or call `acquire` and `release`. Tasks may share the object, but it has one holder
    at a time, so each concurrent reader of a read-write lock needs its own object. As a decorator, it holds the lock
    while the function's body runs.

    Locks are not reentrant. Entering this object inside its own block raises RuntimeError, as does a direct nested call
    of a function that it decorates. A nested call that could be an independent caller's waits, and logs a warning after
    10 seconds. Two objects for one name wait for each other.

    A semaphore's object differs as `Client.semaphore` describes.
    """

    def __init__(
        self,
        *,
        queue: KeyQueue,
        holders: KeyQueue,
        open_lease: Callable[[], AbstractAsyncContextManager[Lease]],
        owner: bytes,
        timeout: float | None,
        tasks: Tasks | None,
        _family: Family | None = None,
    ) -> None:
        self._queue = queue
        self._holders = holders
        self._open_lease = open_lease
        self._timeout = timeout
        self._tasks = tasks
        self._turns = Turns(queue, open_lease, owner=owner, is_shared=queue is not holders, family=_family or Family())
        self._acquisitions: Acquisitions[_WithBlock | _Keeper] = self.new_acquisitions()

    def __repr__(self) -> str:
        return self.describe(self.state)

    def describe(self, state: LockState) -> str:
        return f"<NamedLock {self._queue.name!r}, {state}>"

    def new_acquisitions[A: Acquisition](self) -> Acquisitions[A]:
        return Slots() if self._queue.is_semaphore else Acquisitions()

    def __call__[F: Callable[..., Any]](self, function: F) -> F:
        return decorate(function, self.copy, is_async=True)

    async def __aenter__(self) -> Lock:
        block = _WithBlock(self.attempt())
        with self._acquisitions.acquiring(block):
            return await block.context.__aenter__()

    @paired_exit
    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
        *,
        _ticket: Ticket | None = None,
    ) -> bool | None:
        with self._acquisitions.releasing(_current_actor, is_block=True, ticket=_ticket) as block:
            assert isinstance(block, _WithBlock)
            return bool(await block.context.__aexit__(kind, error, traceback))

    async def acquire(self, blocking: bool = True, timeout: float | None = None) -> bool:  # noqa: FBT001, FBT002 # as in `threading`
        """Acquire the lock, and hold it until `release` or until the client is closed.

        Returns False if it is still held by another caller after `timeout` seconds, or immediately if `blocking` is
        False. The default timeout is the one that the lock was created with. Losing the lock interrupts nothing: check
        `lost`, and fence writes with `guard`. A lost lock can be acquired again without `release`, but then only the
        same task can free it with one `release`.
        """
        keeper = _Keeper(self.attempt(blocking=blocking, timeout=timeout))
        if self._tasks is None or self._tasks.is_over:
            raise RuntimeError("this client is closed, or was not created by `connect`")
        try:
            with self._acquisitions.acquiring(keeper):
                await keeper.start(self._tasks)
        except LockTimeout:
            return False
        return True

    async def release(self) -> None:
        """Release a lock that was taken with `acquire`. Any task may call this.

        Raises LeaseLost if the lock was lost in the meantime, and RuntimeError if it was not acquired, or during a
        block. If caller A loses the lock and B then acquires the same object, A's `release` raises LeaseLost and leaves
        B's lock alone. Until then only B can free the lock: a release that could be A's or B's, as from a third caller,
        counts as A's and raises RuntimeError. Each task is a separate caller.
        """
        with self._acquisitions.releasing(_current_actor, is_block=False) as keeper:
            assert isinstance(keeper, _Keeper)
            await keeper.stop()

    async def locked(self) -> bool:
        """Ask the cluster whether any client holds the lock, or a semaphore is full. For this object, see `state`."""
        return len((await self._holders.candidates()).kvs) >= self._holders.limit

    async def statistics(self) -> LockStatistics:
        """Ask the cluster for the holders and waiters of all clients, as `trioetcd locks` shows them.

            for holder in (await client.lock("locks/jobs").statistics()).holders:
                print(holder.owner)

        Both sides of a read-write lock report its readers and its writers.
        """
        return await self._holders.statistics()

    @property
    def state(self) -> LockState:
        """The state of this object: "free", "waiting", "held", "lost" or "releasing".

        `release`, `guard`, `revision`, `key` and `lease` raise RuntimeError unless it is "held" or "lost". Acquiring
        joins the cluster's queue if it is "free" or "lost", and otherwise waits for this object's earlier callers. A
        block keeps the object until it exits, even if its lock is lost.
        """
        return self._acquisitions.state(_current_actor)

    @property
    def lost(self) -> bool:
        """True unless this object has acquired the lock and still holds it."""
        return self.state != "held"

    @property
    def lease(self) -> Lease:
        """The lease that the key is attached to. Like `key`, `revision` and `guard`, it needs an acquired lock."""
        return self._lock.lease

    @property
    def key(self) -> bytes:
        """The key that represents ownership.

        To replace its value, pass `lease=` with the holder's lease. Without that, the key no longer excludes other
        callers, and the holder gets LeaseLost once it notices. If it releases first, the key stays behind.
        """
        return self._lock.key

    @property
    def revision(self) -> int:
        """The key's create revision. It increases with each new holder, so it can serve as a fencing token.

        A semaphore has none, because its holders overlap.
        """
        return self._lock.revision

    @property
    def guard(self) -> m.Compare:
        """A transaction comparison that succeeds only while the current acquisition lasts."""
        return self._lock.guard

    def attempt(self, *, blocking: bool = True, timeout: float | None = None, actor: Actor | None = None) -> Attempt:
        """Prepare an acquisition, for callers that hold the lock in their own task."""
        if not blocking and timeout is not None:
            raise ValueError("a non-blocking acquire cannot have a timeout")
        seconds = (self._timeout if timeout is None else timeout) if blocking else 0
        return Attempt(self._turns, actor or _current_actor(), seconds)

    def copy(self) -> NamedLock:
        """Return an object for one call of a function that this object decorates."""
        return NamedLock(
            queue=self._queue,
            holders=self._holders,
            open_lease=self._open_lease,
            owner=self._turns.owner,
            timeout=self._timeout,
            tasks=self._tasks,
            _family=self._turns.family,
        )

    @property
    def _lock(self) -> Lock:
        return self._acquisitions.owned(_current_actor).attempt.lock


def _current_actor() -> Actor:
    task = trio.lowlevel.current_task() if trio.lowlevel.in_trio_task() else None
    return Actor.of(task, _is_running)


def _is_running(task: trio.lowlevel.Task) -> bool:
    return task.parent_nursery is not None and task in task.parent_nursery.child_tasks


class _TrioAcquisition(Acquisition):
    def encloses_caller(self) -> bool:
        return self.is_block and self.attempt.actor == _current_actor()

    def end(self) -> None:
        self.attempt.pass_turn()


class _WithBlock(_TrioAcquisition):
    """An acquisition that the caller's own task holds, so that losing the lock cancels the caller's block."""

    def __init__(self, attempt: Attempt) -> None:
        super().__init__(attempt, is_block=True)
        self.context: Final = attempt.hold(keeps_turn=True)


class _Keeper(_TrioAcquisition):
    """An acquisition that a task of the client holds between `acquire` and `release`."""

    def __init__(self, attempt: Attempt) -> None:
        super().__init__(attempt, is_block=False)
        self._scope = trio.CancelScope()
        self._settled = trio.Event()  # the lock was acquired, or the task has exited
        self._released = trio.Event()
        self._exited = trio.Event()
        self._error: Exception | None = None

    async def start(self, tasks: Tasks) -> None:
        tasks.start_soon(self._run)
        try:
            await self._settled.wait()
        except BaseException:
            self._scope.cancel()
            await wait_cleanup(self._exited)
            raise
        if self._exited.is_set():
            raise self._error or RuntimeError(_CLOSED)

    async def stop(self) -> None:
        self._released.set()
        try:
            await self._exited.wait()
        except trio.Cancelled:
            await wait_cleanup(self._exited)
            raise
        if self._error is not None:
            raise self._error

    async def _run(self) -> None:
        try:
            with self._scope:
                async with self.attempt.hold(keeps_turn=False) as lock:
                    self._settled.set()
                    try:
                        await self._released.wait()
                    except trio.Cancelled:
                        self._error = lock.lease.lost_error() if lock.lost else RuntimeError(_CLOSED)
                        raise
        except Exception as error:  # noqa: BLE001 # raised by `acquire` or `release`
            self._error = error
        finally:
            self._settled.set()
            self._exited.set()
