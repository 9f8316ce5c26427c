"""What the asyncio and blocking clients share. Each of their objects is a facade for an object of the Trio client.

    aio, blocking                    the public classes, generated from the Trio classes by tests/client/wrappers.py
    aio_runner, blocking_runner      waiting for the Trio thread, with cancellation, timeouts and Ctrl-C
    facade                           forks, lost leases, and reads that need no wait
    thread                           the Trio thread

A generated class `X` inherits the hand-written `XBase`, if its runner module or this module defines one.
"""

from __future__ import annotations

import os
import threading
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import AsyncIterator, Callable, ItemsView, Iterator, KeysView, Sequence, ValuesView
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from typing import Any, ClassVar, Final, Generic, NamedTuple, TypeVar

import trio

from trioetcd import client as core
from trioetcd.api import messages as m
from trioetcd.client.blocks import Closed, acquire_thread_lock
from trioetcd.client.core.keys import Text, TextMapping, to_bytes
from trioetcd.client.recipes.key_queue import Turn
from trioetcd.client.recipes.mirror import Contents
from trioetcd.client.recipes.named_lock import HELD_BY_BLOCK, NOT_ACQUIRED, REENTERED, Attempt
from trioetcd.client.thread import Handle, Held, TrioThread

T = TypeVar("T")
R = TypeVar("R")


@dataclass
class Entry:
    """A caller's presence in a block. It can be ended from any thread or context."""

    held: Held[Any] | None
    caller: object

    def end(self) -> None:
        self.held = self.caller = None


_ENTRIES: Final[ContextVar[tuple[Entry, ...]]] = ContextVar("trioetcd.client.entries", default=())
"""The blocks that were entered in this context, outermost first.

A thread does not identify a request: frameworks run many requests in one thread, each in its own context, and may exit
a block in another thread and context. Exiting therefore only ends the entry, and the next block removes it.
"""


class BaseRunner(ABC):
    """Runs functions in the Trio thread, and tracks which blocks each caller is inside."""

    def __init__(self, thread: Handle[TrioThread]) -> None:
        self._thread = thread

    @property
    def thread(self) -> TrioThread:
        return self._thread.current().value

    @abstractmethod
    def _caller(self) -> object:
        """Return the current thread or task."""

    def _encloses(self, entry: Entry) -> bool:
        """Return True if an entry in the current context applies to the caller."""
        return entry.caller is self._caller()

    def _enclosing_blocks(self) -> Sequence[Held[Any]]:
        thread = self.thread
        return [
            held
            for entry in _ENTRIES.get()
            if (held := entry.held) is not None and held.thread is thread and self._encloses(entry)
        ]

    def has_entered(self, held: Held[Any]) -> bool:
        """Return True if the current thread or task is inside the block, and entered it in the current context."""
        return any(entry.held is held and entry.caller is self._caller() for entry in _ENTRIES.get())

    def check_blocks(self) -> Sequence[Held[Any]]:
        """Return the `with` blocks that the caller is in. If one was interrupted, raise its error (e.g. LeaseLost)."""
        blocks = self._enclosing_blocks()
        for held in blocks:
            held.raise_if_interrupted()
        return blocks

    @contextmanager
    def _inside(self, held: Held[Any]) -> Iterator[None]:
        entry = Entry(held, self._caller())
        try:
            _ENTRIES.set((*(one for one in _ENTRIES.get() if one.held is not None), entry))
            yield
        finally:
            entry.end()


RunnerT = TypeVar("RunnerT", bound=BaseRunner, covariant=True)  # noqa: PLC0105 # short, as every class names it


class Facade(Generic[RunnerT, T]):
    """Wraps one object of the Trio client."""

    _survives_fork: ClassVar[bool] = False
    """True if an equivalent object can be created in a forked child. Iterators and held locks cannot."""

    def __init__(self, runner: RunnerT, inner: Handle[T]) -> None:
        self.runner = runner
        self._handle = inner

    def __repr__(self) -> str:
        return repr(self._handle.value)

    @property
    def _inner(self) -> T:
        return self._handle.current(may_recreate=self._survives_fork).value

    @property
    def _block(self) -> Held[Any]:
        assert self._handle.block is not None, "the object was created by a block"
        return self._handle.block

    def _derive(self, make: Callable[[T], R]) -> Handle[R]:
        handle = self._handle.current(may_recreate=self._survives_fork)
        return Handle(make(handle.value), recreate=partial(self._derive, make), block=handle.block)


def unwrapped(_: BaseRunner, handle: Handle[T]) -> T:
    """Return the wrapped value itself, which needs no facade because it has no async methods."""
    return handle.value


class Stream(Facade[RunnerT, Any], Generic[RunnerT, T]):
    """Wraps an async iterator. Crossing threads costs far more than an item, so it is done once per batch.

    An iterator that receives batches has the method `next_nowait`, which the caller's thread uses until it raises
    WouldBlock. Items stay in the iterator's own buffer, so other methods of the iterator can still return them.
    """

    def __init__(self, runner: RunnerT, inner: Handle[Any]) -> None:
        super().__init__(runner, inner)
        self._take: Callable[[], T] | None = getattr(inner.value, "next_nowait", None)
        self._ends_with = None if isinstance(inner.value, core.Snapshot) else inner.block  # a snapshot raises instead
        self._buffer_lock = threading.RLock()
        self._fetches = 0  # while any is running, the buffer belongs to the Trio thread

    def _next_nowait(self) -> T:
        self._handle.current(may_recreate=False)
        self.runner.check_blocks()
        if self._ends_with is not None and self._ends_with.result.has_value:
            raise StopAsyncIteration  # the block has exited, and the Trio thread may have stopped too
        with self._buffer_lock:
            if self._take is None or self._fetches:
                raise trio.WouldBlock
            return self._take()

    async def _fetch(self) -> T:
        await acquire_thread_lock(self._buffer_lock)
        self._fetches += 1
        self._buffer_lock.release()
        try:
            items: AsyncIterator[T] = self._inner
            return await anext(items)
        finally:
            self._fetches -= 1


class _Listing(threading.local):
    """The items of this thread's last `keys()` call that have not been looked up yet."""

    def __init__(self) -> None:
        self.items: deque[tuple[bytes, bytes]] = deque()


class MirrorFacade(Facade[RunnerT, core.Mirror], TextMapping):
    """A mirror that any thread can read."""

    def __init__(self, runner: RunnerT, inner: Handle[core.Mirror]) -> None:
        super().__init__(runner, inner)
        self._listing = _Listing()

    def _contents(self) -> Contents:
        """Return the current contents. Raises the error that stopped the mirror, instead of returning stale data."""
        self._listing.items.clear()
        handle = self._handle.current()
        if handle.block is not None and handle.block.result.error is not None:
            raise handle.block.result.error.with_traceback(None)
        return handle.value

    def keys(self) -> KeysView[bytes]:
        # `dict(mirror)` and `{**mirror}` call `keys()` and then look up each key object in order. Serving exactly that
        # sequence from one snapshot makes them atomic. Any other read discards the snapshot.
        snapshot = self.snapshot()
        self._listing.items.extend(snapshot.items())
        return snapshot.keys()

    def __getitem__(self, key: Text) -> bytes:
        listed = self._listing.items
        if listed and listed[0][0] is key:
            return listed.popleft()[1]
        return self._contents()[key]

    def __contains__(self, key: object) -> bool:
        return key in self._contents()

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._contents())

    def __len__(self) -> int:
        return len(self._contents())

    def items(self) -> ItemsView[bytes, bytes]:
        return self.snapshot().items()

    def values(self) -> ValuesView[bytes]:
        return self.snapshot().values()

    @property
    def revision(self) -> int:
        """The cluster revision that the mapping reflects."""
        return self._contents().revision

    def pair(self, key: Text) -> m.KeyValue:
        """Return a key with its revisions, version and lease. Raises KeyError."""
        return self._contents().pair(key)

    def snapshot(self) -> Contents:
        """Return a copy that stays at the current revision."""
        return self._contents().snapshot()


class LossFacade(Facade[RunnerT, core.Lease]):
    """The `lost` event of a lease."""

    def is_set(self) -> bool:
        """True if the lease may have expired. Always true in a forked child, which does not hold the lease."""
        return self._handle.is_inherited or self._block.interrupted.is_done or self._handle.value.is_lost

    def __bool__(self) -> bool:
        return self.is_set()


class LeaseFacade(Facade[RunnerT, core.Lease]):
    @property
    def is_lost(self) -> bool:
        """The same as `lost.is_set()`."""
        return LossFacade(self.runner, self._handle).is_set()


class LockBase(Facade[RunnerT, Turn]):
    @property
    def lost(self) -> bool:
        """True if the lease is lost, in which case another client may have taken over."""
        return LossFacade(self.runner, self._handle.part("lease")).is_set()


class Hold(NamedTuple):
    """The current acquisition of a `NamedLock`. `block` is the context manager of its `with` block, if it has one."""

    attempt: Attempt
    held: Held[core.Lock]
    block: Any = None


class NamedLockFacade(Facade[RunnerT, core.NamedLock]):
    """A reusable lock. Each acquisition is a block in the Trio thread, so `release` works from any thread or task."""

    def __init__(self, runner: RunnerT, inner: Handle[core.NamedLock]) -> None:
        super().__init__(runner, inner)
        self._holds: dict[int, Hold] = {}  # by process ID, because a forked child does not hold its parent's lock

    @property
    def lost(self) -> bool:
        """True unless this object has acquired the lock and still holds it."""
        hold = self._holds.get(os.getpid())
        return hold is None or LockBase(self.runner, Handle[Turn](hold.held.entered(), block=hold.held)).lost

    def _lease_handle(self) -> Handle[core.Lease]:
        if (hold := self._holds.get(os.getpid())) is None:
            raise RuntimeError(NOT_ACQUIRED)
        return Handle(hold.held.entered().lease, block=hold.held)

    def _refuse_reentry(self) -> None:
        hold = self._holds.get(os.getpid())
        if hold is not None and self.runner.has_entered(hold.held):
            raise RuntimeError(REENTERED)

    @contextmanager
    def _acquiring(self, attempt: Attempt) -> Iterator[None]:
        try:
            yield
        except BaseException:
            self._end(attempt)
            raise

    def _keep(self, hold: Hold) -> None:
        self._holds[os.getpid()] = hold

    @contextmanager
    def _releasing(self, *, is_block: bool) -> Iterator[Hold | None]:
        """Yield the hold to release, or None if it belongs to the parent process."""
        hold = self._holds.get(os.getpid())
        if hold is None and self._holds:
            yield None
            return
        if hold is not None and hold.block is not None and not is_block:
            raise RuntimeError(HELD_BY_BLOCK)
        if (hold := self._holds.pop(os.getpid(), None)) is None:
            raise RuntimeError(NOT_ACQUIRED)
        try:
            yield hold
        finally:
            self._end(hold.attempt)

    def _end(self, attempt: Attempt) -> None:
        with suppress(RuntimeError):  # the client is closed, so no other caller is waiting
            self.runner.thread.run_soon(attempt.end)


class RegistrationBase(Facade[RunnerT, core.Registration]):
    def update(self, value: Text) -> None:
        """Change the value. It is written in the background. Raises RuntimeError after the block has exited."""
        inner, encoded = self._inner, to_bytes(value)
        if self._block.result.is_done:
            raise Closed("this registration is closed")

        def update() -> None:
            with suppress(RuntimeError):  # the block has exited since, and the key is gone either way
                inner.update(encoded)

        self.runner.thread.run_soon(update)
