"""The hand-written part of the asyncio client. See `facade` for the layers."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from functools import partial
from typing import Any, TypeVar

import trio

from trioetcd import client as core
from trioetcd.client.facade import BaseRunner, LeaseFacade, LossFacade, MirrorFacade, Stream
from trioetcd.client.recipes.mirror import Contents
from trioetcd.client.recipes.transaction import Attempts
from trioetcd.client.thread import Handle, Held, Result, TrioThread, Work

T = TypeVar("T")
R = TypeVar("R")


class Runner(BaseRunner):
    """Runs functions in the Trio thread and waits for them without blocking the asyncio loop."""

    def __init__(self, thread: TrioThread) -> None:
        super().__init__(Handle(thread))

    async def run(self, function: Callable[[], Awaitable[T]]) -> T:
        """Return the function's result. Cancelling the caller cancels the function and waits for it to exit.

        If the function completes anyway, its result is returned and the task is cancelled at its next await.
        """
        await _deliver_cancellation()
        self.check_blocks()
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
            task = _current_task()
            asyncio.get_running_loop().call_soon(_cancel_again, task, task.cancelling())
        return work.result.get()

    @asynccontextmanager
    async def hold(
        self, context: AbstractAsyncContextManager[T], *, outlives_others: bool = False
    ) -> AsyncIterator[Held[T]]:
        """Keep a Trio context entered during the block, and propagate its cancellation to the block."""
        self.check_blocks()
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

    @asynccontextmanager
    async def block(
        self, context: Callable[[], AbstractAsyncContextManager[T]], facade: Callable[[Runner, Handle[T]], R]
    ) -> AsyncIterator[R]:
        """Like `hold`, but yield the context's value in a facade."""
        async with self.hold(context()) as held:
            yield facade(self, Handle(held.entered(), block=held))

    async def transact(
        self,
        attempts: Attempts,
        function: Callable[[R], Awaitable[T]],
        facade: Callable[[Runner, Handle[core.Transaction]], R],
    ) -> T:
        """Run the loop of `Client.transact` in the caller's task."""
        while True:
            transaction = attempts.begin()
            try:
                result = await function(facade(self, Handle(transaction)))
            except* core.Compacted:  # the read revision was compacted; concurrent reads raise a group
                pass
            else:
                if await self.run(partial(attempts.commit, transaction)):
                    return result

    def _caller(self) -> object:
        return _current_task()


@asynccontextmanager
async def open_client(
    context: Callable[..., AbstractAsyncContextManager[core.Client]], facade: Callable[[Runner, Handle[core.Client]], R]
) -> AsyncIterator[R]:
    """Enter a context that yields a Trio client in a new thread, and yield the client in a facade."""
    runner = Runner(TrioThread())
    try:
        async with runner.hold(context(), outlives_others=True) as held:
            yield facade(runner, Handle(held.entered()))
    finally:
        await asyncio.to_thread(runner.thread.stop)


def _current_task() -> asyncio.Task[Any]:
    task = asyncio.current_task()
    assert task is not None, "a coroutine runs in a task"
    return task


async def _deliver_cancellation() -> None:
    """Raise a cancellation that an earlier call deferred, before another call starts."""
    if _current_task().cancelling():
        await asyncio.sleep(0)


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


class Items(Stream[Runner, T], AsyncIterator[T]):
    """A stream of items: `async for item in items`, or `await anext(items)`."""

    async def __anext__(self) -> T:
        await _deliver_cancellation()
        try:
            return self._next_nowait()
        except trio.WouldBlock:
            pass
        return await self.runner.run(self._fetch)


class Loss(LossFacade[Runner]):
    """The `lost` event of a lease."""

    async def wait(self) -> None:
        """Wait until the lease is lost."""
        await _wait_any(self._block.interrupted)


class LeaseBase(LeaseFacade[Runner]):
    @property
    def lost(self) -> Loss:
        """An event that is set if the lease is lost."""
        return Loss(self.runner, self._handle)


class MirrorBase(MirrorFacade[Runner]):
    """Updates are applied in the asyncio loop, so a task sees a single revision between two awaits."""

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
