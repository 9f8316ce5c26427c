"""The hand-written part of the asyncio client. See `facade` for the layers."""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AsyncContextDecorator, asynccontextmanager, suppress
from functools import partial
from types import TracebackType
from typing import Any, Final, Self, TypeVar

import trio

from trioetcd import client as core
from trioetcd.client.blocks import CLEANUP_SECONDS
from trioetcd.client.facade import BaseRunner, Hold, LeaseFacade, LossFacade, MirrorFacade, NamedLockFacade, Stream
from trioetcd.client.recipes.mirror import Contents
from trioetcd.client.recipes.transaction import Attempts
from trioetcd.client.thread import Handle, Held, Result, TrioThread, Work

T = TypeVar("T")
R = TypeVar("R")

_ANYIO_MESSAGE: Final = "Cancelled via cancel scope"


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
        except asyncio.CancelledError as first:
            work.cancel()
            cancellations = [first, *await _wait_uncancelled(work.result)]
            is_interrupted = any(held.interrupted.is_done for held in self._enclosing_blocks())
            # An interrupted block raises its own error, which is the likely cause of the function's error.
            if work.result.is_cancelled or (work.result.error is not None and is_interrupted):
                raise cancellations[-1] from None
            _defer(cancellations)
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
        is_cancelled = False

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
                is_cancelled = True  # from outside
                raise
        finally:
            may_cancel = False
            if has_cancelled:
                task.uncancel()
            await self.leave(held, has_failed=has_failed, is_cancelled=is_cancelled)
        held.result.get()

    async def enter(self, held: Held[Any]) -> None:
        """Enter a context that does not cancel the caller, and stays entered until `leave`."""
        self.check_blocks()
        held.start()
        try:
            await _wait_any(held.value, held.result)
        except asyncio.CancelledError:
            await self.leave(held, has_failed=True, is_cancelled=True)
            raise
        held.entered()

    @staticmethod
    async def leave(held: Held[Any], *, has_failed: bool, is_cancelled: bool = False) -> None:
        """Exit a context. A cancelled caller waits only briefly, and the Trio thread completes the exit."""
        held.leave(has_failed=has_failed)
        cancellations = []
        if not is_cancelled:
            try:
                await _wait_any(held.result)
            except asyncio.CancelledError as cancellation:
                cancellations.append(cancellation)
        if is_cancelled or cancellations:
            cancellations += await _wait_uncancelled(held.result, CLEANUP_SECONDS)
        if cancellations:
            raise cancellations[-1]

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
    held = None
    try:
        async with runner.hold(context(), outlives_others=True) as held:
            yield facade(runner, Handle(held.entered()))
    finally:
        # Even a cancelled caller waits: the process may exit next, before the thread has revoked its leases.
        cancellations = [] if held is None else await _wait_uncancelled(held.result)
        runner.thread.request_stop()
        cancellations += await _wait_uncancelled(runner.thread.stopped)
        runner.thread.stop()
        if cancellations:
            raise cancellations[-1]


def _current_task() -> asyncio.Task[Any]:
    task = asyncio.current_task()
    assert task is not None, "a coroutine runs in a task"
    return task


async def _deliver_cancellation() -> None:
    """Raise a cancellation that an earlier call deferred, before another call starts."""
    if _current_task().cancelling():
        await asyncio.sleep(0)


def _defer(cancellations: list[asyncio.CancelledError]) -> None:
    """Cancel the current task again at its next await.

    anyio repeats its own cancellations for as long as they apply. Repeating one here could cancel a shielded scope.
    """
    messages = [next(iter(cancellation.args), None) for cancellation in cancellations]
    if native := [message for message in messages if not str(message).startswith(_ANYIO_MESSAGE)]:
        task = _current_task()
        asyncio.get_running_loop().call_soon(_cancel_again, task, task.cancelling(), native[0])


def _cancel_again(task: asyncio.Task[Any], requests: int, message: object) -> None:
    """Deliver a deferred cancellation, unless its `asyncio.timeout` block has since exited."""
    if task.cancelling() >= requests:
        task.uncancel()
        task.cancel(message)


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


async def _wait_uncancelled(result: Result[Any], seconds: float = math.inf) -> list[asyncio.CancelledError]:
    """Wait for a result, for at most `seconds`. Return the distinct cancellations that arrived, in order."""
    done = asyncio.Event()
    timer = None if seconds == math.inf else asyncio.get_running_loop().call_later(seconds, done.set)
    cancellations: dict[str, asyncio.CancelledError] = {}  # anyio repeats a cancellation in every loop iteration
    with Result.notifying([result], partial(_scheduler(), done.set)):
        while not done.is_set():
            try:
                await done.wait()
            except asyncio.CancelledError as cancellation:
                cancellations.pop(str(cancellation), None)
                cancellations[str(cancellation)] = cancellation
    if timer is not None:
        timer.cancel()
    return [*cancellations.values()]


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


class NamedLockBase(NamedLockFacade[Runner], AsyncContextDecorator):
    async def acquire(self, blocking: bool = True, timeout: float | None = None) -> bool:  # noqa: FBT001, FBT002
        self._refuse_reentry()
        attempt = self._inner.attempt(blocking=blocking, timeout=timeout)
        held = Held(self.runner.thread, attempt.hold())
        with suppress(core.LockTimeout), self._acquiring(attempt):
            await self.runner.enter(held)
            self._keep(Hold(attempt, held))
            return True
        return False

    async def release(self) -> None:
        with self._releasing(is_block=False) as hold:
            if hold is not None:
                await self.runner.leave(hold.held, has_failed=False)
                hold.held.result.get()

    async def _enter(self) -> Handle[Any]:
        self._refuse_reentry()
        attempt = self._inner.attempt()
        block = self.runner.hold(attempt.hold())
        with self._acquiring(attempt):
            held = await block.__aenter__()
            self._keep(Hold(attempt, held, block))
        return Handle(held.entered(), block=held)

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> bool | None:
        with self._releasing(is_block=True) as hold:
            return hold is not None and bool(await hold.block.__aexit__(kind, error, traceback))

    def _recreate_cm(self) -> Self:
        return type(self)(self.runner, self._derive(core.NamedLock.copy))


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
