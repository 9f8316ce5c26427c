"""The client for asyncio programs.

    from trioetcd.client.aio import connect

    async with connect(["http://127.0.0.1:2379"]) as client:
        await client.put("greeting", "hello")
        async with client.watch("greeting", start_revision=1) as watch:
            async for event in watch:
                print(event.value)

It runs `trioetcd.client` in a background thread, with the same methods, arguments and errors. Set deadlines with
`asyncio.timeout`. A cancelled task waits until its call has been cancelled in that thread too. As in Trio, a block that
loses its lease is cancelled and raises LeaseLost.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from functools import partial, wraps
from typing import Any, Concatenate, ParamSpec, TypeVar

from trioetcd import client as core
from trioetcd.api import messages as m
from trioetcd.client.facade import (
    Asyncio,
    Attribute,
    BarrierFacade,
    Call,
    ClientFacade,
    Facade,
    LeaseFacade,
    LossFacade,
    MirrorFacade,
    QueueFacade,
    RegistrationFacade,
    TransactionFacade,
    TurnFacade,
    as_it_is,
    part,
)
from trioetcd.client.recipes.key_queue import Turn
from trioetcd.client.recipes.mirror import Contents
from trioetcd.client.thread import Handle, Held, Result, TrioThread, Work

P = ParamSpec("P")
T = TypeVar("T")
R = TypeVar("R")


class Runner(Asyncio):
    """Runs functions in the Trio thread and waits for them without blocking the asyncio loop."""

    def __init__(self, thread: TrioThread) -> None:
        super().__init__(Handle(thread))

    async def run(self, function: Callable[[], Awaitable[T]]) -> T:
        """Return the function's result. Cancelling the caller cancels the function and waits for it to exit.

        If the function completes anyway, its result is returned and the task is cancelled at its next await.
        """
        task = _current_task()
        if task.cancelling():
            await asyncio.sleep(0)  # deliver a deferred cancellation before starting another call
        self._check_blocks()
        work = Work(self.thread, function)
        work.start()
        try:
            await _wait_any(work.result)
        except asyncio.CancelledError:
            work.cancel()
            while not work.result.is_done:
                with suppress(asyncio.CancelledError):  # a repeated cancellation; the first is delivered below
                    await _wait_any(work.result)
            if work.result.is_cancelled:
                raise
            if work.result.error is not None and any(held.interrupted.is_done for held in self._enclosing_blocks()):
                raise  # the block then raises its own error, which is the likely cause
            asyncio.get_running_loop().call_soon(_cancel_again, task, task.cancelling())
        return work.result.get()

    @asynccontextmanager
    async def hold(
        self, context: AbstractAsyncContextManager[T], *, outlives_others: bool = False
    ) -> AsyncIterator[Held[T]]:
        """Keep a Trio context entered during the block, and propagate its cancellation to the block."""
        self._check_blocks()
        held = Held(self.thread, context, outlives_others=outlives_others)
        task = _current_task()
        earlier_cancellations = task.cancelling()
        may_cancel, has_cancelled, has_failed = True, False, True

        def cancel_block() -> None:
            nonlocal may_cancel, has_cancelled
            if may_cancel:
                may_cancel, has_cancelled = False, True
                task.cancel()

        held.start()
        try:
            await _wait_any(held.value, held.result)
            held.entered()
            with self._inside(held), Result.notifying([held.interrupted], partial(_scheduler(), cancel_block)):
                yield held
            has_failed = False
        except asyncio.CancelledError:
            if not has_cancelled or task.cancelling() > earlier_cancellations + 1:
                raise  # cancelled from outside
        finally:
            may_cancel = False
            if has_cancelled:
                task.uncancel()
            held.leave(has_failed=has_failed)
            await _wait_any(held.result)
        held.result.get()

    def _caller(self) -> object:
        return _current_task()

    @staticmethod
    def call(method: Callable[Concatenate[Any, P], Awaitable[T]]) -> Callable[Concatenate[Any, P], Awaitable[T]]:
        """Wrap an async Trio method as an asyncio method."""

        @wraps(method)
        async def run(self: Facade[Runner, Any], /, *args: P.args, **kwargs: P.kwargs) -> T:
            return await self.runner.run(partial(method, self._inner, *args, **kwargs))

        return run

    @staticmethod
    def block(
        method: Callable[Concatenate[Any, P], AbstractAsyncContextManager[T]],
    ) -> Callable[Concatenate[Any, P], AbstractAsyncContextManager[T]]:
        """Wrap a context manager method whose value needs no facade."""
        return block(method, as_it_is)


def _current_task() -> asyncio.Task[Any]:
    task = asyncio.current_task()
    assert task is not None, "a coroutine runs in a task"
    return task


def _cancel_again(task: asyncio.Task[Any], requests: int) -> None:
    """Deliver a deferred cancellation, unless its `asyncio.timeout` block has since exited."""
    if task.cancelling() >= requests:
        task.uncancel()
        task.cancel()


def _scheduler() -> Callable[[Callable[[], None]], None]:
    """Return a function with which the Trio thread can schedule callbacks in the current asyncio loop."""
    loop = asyncio.get_running_loop()

    def schedule(callback: Callable[[], None]) -> None:
        with suppress(RuntimeError):  # the loop is closed, so no task is left to notify
            loop.call_soon_threadsafe(callback)

    return schedule


async def _wait_any(*results: Result[Any]) -> None:
    done = asyncio.Event()
    with Result.notifying(results, partial(_scheduler(), done.set)):
        await done.wait()


def block(
    method: Callable[Concatenate[Any, P], AbstractAsyncContextManager[T]], facade: Callable[[Runner, Handle[Any]], R]
) -> Callable[Concatenate[Any, P], AbstractAsyncContextManager[R]]:
    """Wrap a context manager method, and wrap the value that it yields in `facade`."""

    @wraps(method)
    @asynccontextmanager
    async def run(self: Facade[Runner, Any], /, *args: P.args, **kwargs: P.kwargs) -> AsyncIterator[R]:
        async with self.runner.hold(method(self._inner, *args, **kwargs)) as held:
            yield facade(self.runner, Handle(held.entered(), block=held))

    return run


class Items(Facade[Runner, AsyncIterator[T]], AsyncIterator[T]):
    """A stream of items: `async for item in items`, or `await anext(items)`."""

    async def __anext__(self) -> T:
        item: T = await self.runner.run(partial(anext, self._inner))
        return item


class Loss(LossFacade[Runner]):
    """The `lost` event of a lease."""

    async def wait(self) -> None:
        """Wait until the lease is lost."""
        await _wait_any(self._interrupted)


class Scan(Items[m.KeyValue]):
    """The keys of a range, read in pages at one revision."""

    revision = Attribute[int]()


class Snapshot(Items[bytes]):
    """A backup of a member, in chunks."""

    remaining_bytes = Attribute[int]()
    version = Attribute[str]()


class Watch(Items[m.Event]):
    """The events of a key or a range: `async for event in watch`."""

    header = Attribute[m.ResponseHeader]()
    next_revision = Attribute[int]()
    next_response = Call(core.Watch.next_response)
    revisions = part(core.Watch.revisions, Items[list[m.Event]])


class Lease(LeaseFacade[Runner]):
    """A lease that is kept alive during its block."""

    @property
    def lost(self) -> Loss:
        return Loss(self.runner, self._handle)


class Lock(TurnFacade[Runner, Turn]):
    """A held lock. Fence writes with `guard` or `revision`."""

    @property
    def lease(self) -> Lease:
        return Lease(self.runner, self._lease)


class Leadership(Lock):
    """The leadership of an election. Fence writes with `guard` or `revision`."""

    proclaim = Call(core.Leadership.proclaim)


class Mirror(MirrorFacade[Runner]):
    """A read-only mapping that follows a key range. Keys may be given as text.

    Updates are applied in the asyncio loop, so a task sees a single revision between two awaits.
    """

    changes = part(core.Mirror.changes, Items[int])

    def __init__(self, runner: Runner, inner: Handle[core.Mirror]) -> None:
        super().__init__(runner, inner)
        schedule = _scheduler()
        self._replica = inner.value.replicate(lambda update: schedule(partial(self._apply, update)))

    async def wait_changed(self, since: int | None = None) -> int:
        """Wait for a change after revision `since` (default: the current one), and return the new revision."""
        return await self.runner.run(partial(self._inner.wait_changed, self.revision if since is None else since))

    def _apply(self, update: Callable[[], None]) -> None:
        self._listing.items.clear()
        update()

    def _contents(self) -> Contents:
        super()._contents()
        return self._replica


class Election(Facade[Runner, core.Election]):
    """A named leader election; created by `Client.election`."""

    _survives_fork = True

    campaign = block(core.Election.campaign, Leadership)
    leader = Call(core.Election.leader)
    observe = block(core.Election.observe, Items[m.KeyValue])


class Barrier(BarrierFacade[Runner]):
    """A distributed barrier; created by `Client.barrier`."""


class Queue(QueueFacade[Runner]):
    """A distributed FIFO queue; created by `Client.queue`."""


class Transaction(TransactionFacade[Runner]):
    """One attempt at a transaction; passed to the function given to `Client.transact`."""


class Client(ClientFacade[Runner]):
    """An etcd client for asyncio; created by `connect`. It has the methods of `trioetcd.client.Client`."""

    lease = block(core.Client.lease, Lease)
    lock = block(core.Client.lock, Lock)
    read_lock = block(core.Client.read_lock, Lock)
    write_lock = block(core.Client.write_lock, Lock)
    scan = part(core.Client.scan, Scan)
    watch = block(core.Client.watch, Watch)
    snapshot = block(core.Client.snapshot, Snapshot)
    mirror = block(core.Client.mirror, Mirror)
    register = block(core.Client.register, RegistrationFacade[Runner])
    election = part(core.Client.election, Election)
    barrier = part(core.Client.barrier, Barrier)
    queue = part(core.Client.queue, Queue)

    async def transact(self, function: Callable[[Transaction], Awaitable[T]]) -> T:
        """Run a function as a serializable transaction, retrying on conflict, and return its result."""
        attempts = self._inner.attempts()
        while True:
            transaction = attempts.begin()
            try:
                result = await function(Transaction(self.runner, Handle(transaction)))
            except* core.Compacted:  # concurrent reads raise it in an exception group
                pass  # the next attempt reads at a newer revision
            else:
                if await self.runner.run(partial(attempts.commit, transaction)):
                    return result


def in_thread(
    connect_core: Callable[P, AbstractAsyncContextManager[core.Client]],
) -> Callable[P, AbstractAsyncContextManager[Client]]:
    """Adapt a context manager that yields a Trio client, so that it runs in a thread and yields an asyncio client."""

    @wraps(connect_core)
    @asynccontextmanager
    async def connect(*args: P.args, **kwargs: P.kwargs) -> AsyncIterator[Client]:
        runner = Runner(TrioThread())
        try:
            async with runner.hold(connect_core(*args, **kwargs), outlives_others=True) as held:
                yield Client(runner, Handle(held.entered()))
        finally:
            await asyncio.to_thread(runner.thread.stop)

    return connect


connect = in_thread(core.connect)
"""Open a client for an `async with` block. Takes the arguments of `trioetcd.client.connect`."""
