"""The client for programs without an event loop: scripts, notebooks, threads.

    from trioetcd.client.blocking import connect

    with connect(["http://127.0.0.1:2379"]) as client:
        client.put("greeting", "hello")
        with client.watch("greeting", start_revision=1) as watch:
            print(next(watch).value)

It runs `trioetcd.client` in a background thread, with the same methods, arguments and errors. It is thread-safe, and
reconnects after `fork`.

Blocking code cannot be cancelled. When a block loses its lease, every call that the block's thread makes on this client
raises LeaseLost, including a call that is already waiting, and so does the end of the block. Code that makes no calls
can poll `lease.lost.is_set()` or sleep with `lease.lost.wait(seconds)`.
"""

from __future__ import annotations

import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AbstractAsyncContextManager, AbstractContextManager, contextmanager, suppress
from copy import copy
from functools import partial, wraps
from typing import Any, Concatenate, NoReturn, ParamSpec, Self, TypeVar

from trioetcd import client as core
from trioetcd.api import messages as m
from trioetcd.client.facade import (
    Attribute,
    BarrierFacade,
    Blocking,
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
from trioetcd.client.thread import Handle, Held, Result, TrioThread, Work, wait_any

P = ParamSpec("P")
T = TypeVar("T")
R = TypeVar("R")


class Runner(Blocking):
    """Runs functions in the Trio thread and waits for them. Raises TimeoutError after `seconds`."""

    def __init__(self, thread: TrioThread, seconds: float | None) -> None:
        super().__init__(Handle(thread, recreate=lambda: Handle(TrioThread())))
        self.seconds = seconds
        self._deferred: list[BaseException] = []  # shared with the copies made by `within`

    def within(self, seconds: float | None) -> Runner:
        runner = copy(self)
        runner.seconds = seconds
        return runner

    def raise_deferred(self) -> None:
        """Raise an interrupt that `take` deferred. Only the main thread receives signals."""
        if self._deferred and threading.current_thread() is threading.main_thread():
            raise self._deferred.pop()

    def take(self, function: Callable[[], Awaitable[T]]) -> T:
        """Like `run`, but for a result that cannot be fetched again.

        If an interrupt coincides with the result, the result is returned and the next call raises the interrupt.
        """
        taken: list[T] = []
        try:
            return self.run(function, taken.append)
        except BaseException as interrupt:
            if not taken:
                raise
            self._deferred.append(interrupt)
            return taken[0]

    def run(self, function: Callable[[], Awaitable[T]], keep: Callable[[T], object] | None = None) -> T:
        """Return the function's result, even if it arrives just as the deadline expires.

        An interrupt such as Ctrl-C cancels the function. If it completes anyway, its result is passed to `keep`.
        """
        work = Work(self.thread, function)
        try:
            if not self._start_and_wait(work, work.result) and work.result.is_cancelled:
                self._raise_cancelled()
            return work.result.get()
        except BaseException:
            _cancel_and_wait(work)
            if keep is not None and work.result.has_value:
                keep(work.result.get())
            raise

    @contextmanager
    def hold(self, context: AbstractAsyncContextManager[T]) -> Iterator[Held[T]]:
        """Keep an async context entered during the block."""
        thread = self.thread
        held = Held(thread, context)
        has_failed = True
        try:
            if not self._start_and_wait(held, held.value):
                self._raise_cancelled()
            held.entered()
            with self._inside(held):
                yield held
            if thread.is_gone:
                return  # after a fork, the lock or lease belongs to the parent process
            self._check_blocks()
            has_failed = False
        finally:
            if not thread.is_gone:
                held.leave(has_failed=has_failed)
                wait_any([held.result])
        held.result.get()

    @staticmethod
    def call(method: Callable[Concatenate[Any, P], Awaitable[T]]) -> Callable[Concatenate[Any, P], T]:
        """Wrap an async Trio method as a blocking method."""

        @wraps(method)
        def run(self: Facade[Runner, Any], /, *args: P.args, **kwargs: P.kwargs) -> T:
            return self.runner.run(partial(method, self._inner, *args, **kwargs))

        return run

    @staticmethod
    def block(
        method: Callable[Concatenate[Any, P], AbstractAsyncContextManager[T]],
    ) -> Callable[Concatenate[Any, P], AbstractContextManager[T]]:
        """Wrap a context manager method whose value needs no facade."""
        return block(method, as_it_is)

    def _caller(self) -> object:
        return threading.current_thread()

    def _start_and_wait(self, work: Work[Any], goal: Result[Any]) -> bool:
        """Return False if the work was cancelled by the deadline or by the interruption of an enclosing block.

        If the work fails inside an interrupted block, raise the block's error, which is the likely cause.
        """
        self.raise_deferred()
        interruptions = [held.interrupted for held in self._check_blocks()]
        work.start()
        wait_any([goal, work.result, *interruptions], self.seconds)
        is_done = goal.is_done or work.result.is_done
        if not is_done:
            work.cancel()
            wait_any([work.result])
        if work.result.error is not None:
            self._check_blocks()
        return is_done

    def _raise_cancelled(self) -> NoReturn:
        self._check_blocks()
        raise TimeoutError(f"no response within {self.seconds} s")


def _cancel_and_wait(work: Work[Any]) -> None:
    """Wait for the outcome of interrupted work. Its cleanup takes at most a few seconds."""
    while not work.result.is_done:
        with suppress(KeyboardInterrupt):  # a repeated Ctrl-C; the caller raises the first
            work.cancel()
            wait_any([work.result])


def block(
    method: Callable[Concatenate[Any, P], AbstractAsyncContextManager[T]], facade: Callable[[Runner, Handle[Any]], R]
) -> Callable[Concatenate[Any, P], AbstractContextManager[R]]:
    """Wrap a context manager method, and wrap the value that it yields in `facade`."""

    @wraps(method)
    @contextmanager
    def run(self: Facade[Runner, Any], /, *args: P.args, **kwargs: P.kwargs) -> Iterator[R]:
        def reopen() -> Handle[T]:
            again = Held(self.runner.thread, method(self._inner, *args, **kwargs))
            return Handle(again.enter(), block=again)

        with self.runner.hold(method(self._inner, *args, **kwargs)) as held:
            yield facade(self.runner, Handle(held.entered(), recreate=reopen, block=held))

    return run


class Items(Facade[Runner, AsyncIterator[T]], Iterator[T]):
    """A stream of items: `for item in items`, or `next(items)`."""

    def __init__(self, runner: Runner, inner: Handle[AsyncIterator[T]]) -> None:
        super().__init__(runner, inner)
        self._kept: list[T] = []  # an item that arrived at the same time as Ctrl-C

    def __next__(self) -> T:
        if self._kept:
            return self._kept.pop()
        try:
            item: T = self.runner.run(partial(anext, self._inner), self._kept.append)
            return item
        except StopAsyncIteration:
            raise StopIteration from None


class Loss(LossFacade[Runner]):
    """The `lost` event of a lease. Any thread may poll it or wait for it."""

    def wait(self, timeout: float | None = None) -> bool:
        """Wait until the lease is lost, like `threading.Event.wait`. Return False on timeout."""
        return self.is_set() or wait_any([self._interrupted], timeout) or self.is_set()


class Scan(Items[m.KeyValue]):
    """The keys of a range, read in pages at one revision."""

    revision = Attribute[int]()


class Snapshot(Items[bytes]):
    """A backup of a member, in chunks."""

    remaining_bytes = Attribute[int]()
    version = Attribute[str]()


class Watch(Items[m.Event]):
    """The events of a key or a range: `for event in watch`."""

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

    It can change between any two reads. `snapshot()`, `items()` and `dict(mirror)` each return a single revision.
    """

    def changes(self) -> Items[int]:
        """Yield the current revision, and again after each change."""
        return _Changes(self)

    def wait_changed(self, since: int | None = None) -> int:
        """Wait for a change after revision `since` (default: the current one), and return the new revision."""
        current = self.revision
        return self.runner.run(partial(self._inner.wait_changed, current if since is None else since))


class _Changes(Items[int]):
    def __init__(self, mirror: Mirror) -> None:
        super().__init__(mirror.runner, Handle(mirror._inner.changes()))  # noqa: SLF001 # the mirror's own iterator
        self._mirror = mirror

    def __next__(self) -> int:
        super().__next__()
        return self._mirror.revision  # this read also discards the snapshot of an earlier `keys()`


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

    def get(self) -> bytes:
        """Remove and return the next item, waiting if the queue is empty.

        Ctrl-C does not lose items: one that is already being removed is returned, and the next call raises
        KeyboardInterrupt.
        """
        return self.runner.take(self._inner.get)


class Transaction(TransactionFacade[Runner]):
    """One attempt at a transaction; passed to the function given to `Client.transact`."""


class Client(ClientFacade[Runner]):
    """A blocking etcd client; created by `connect`. It has the methods of `trioetcd.client.Client`.

    Use it as a context manager, or call `close`.
    """

    def __init__(self, runner: Runner, inner: Handle[core.Client], held: Held[core.Client] | None = None) -> None:
        super().__init__(runner, inner)
        self._held = held  # None for a view that does not own the connections

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self.close()
        if kind is None:
            self.runner.raise_deferred()

    def close(self) -> None:
        """Cancel pending calls, close the connections, and stop the background thread."""
        if self._held is not None:
            self.runner.thread.stop()

    def within(self, seconds: float | None) -> Client:
        """Return a view of this client whose calls raise TimeoutError after `seconds`: `client.within(2).get("key")`.

        Objects created from the view inherit the timeout, so it also applies to `next(watch)`.
        """
        return Client(self.runner.within(seconds), self._handle)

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

    def transact(self, function: Callable[[Transaction], T]) -> T:
        """Run a function as a serializable transaction, retrying on conflict, and return its result."""
        attempts = self._inner.attempts()
        while True:
            transaction = attempts.begin()
            try:
                result = function(Transaction(self.runner, Handle(transaction)))
            except core.Compacted:  # the read revision was compacted
                continue
            if self.runner.run(partial(attempts.commit, transaction)):
                return result


def _connected(
    connect_core: Callable[P, AbstractAsyncContextManager[core.Client]],
) -> Callable[P, Client]:
    @wraps(connect_core)
    def connect(*args: P.args, **kwargs: P.kwargs) -> Client:
        runner = Runner(TrioThread(), None)

        def reconnect() -> Handle[core.Client]:
            kwargs.pop("random", None)  # a copy of the parent's generator would repeat its lease IDs
            return Handle(Held(runner.thread, connect_core(*args, **kwargs), outlives_others=True).enter())

        try:
            held = Held(runner.thread, connect_core(*args, **kwargs), outlives_others=True)
            return Client(runner, Handle(held.enter(), recreate=reconnect), held)
        except BaseException:
            runner.thread.stop()
            raise

    return connect


connect = _connected(core.connect)
"""Open a client, with the arguments of `trioetcd.client.connect`. Close it, or use it as a context manager."""
