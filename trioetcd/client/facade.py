"""Wrappers that expose the Trio client to other threads, shared by the blocking and asyncio clients.

Each method is listed once, and takes the arguments of the Trio method that it wraps:

             Trio                     blocking            asyncio
    Call     an async method          returns the result  an async method
    Block    an `async with` block    a `with` block      an `async with` block
"""

from __future__ import annotations

import threading
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Awaitable, Callable, ItemsView, Iterator, KeysView, Mapping, Sequence, ValuesView
from contextlib import AbstractAsyncContextManager, AbstractContextManager, contextmanager
from functools import cache, partial, wraps
from types import MethodType
from typing import Any, ClassVar, Concatenate, Generic, ParamSpec, Self, TypeVar, overload

from trioetcd import client as core
from trioetcd.api import messages as m
from trioetcd.client.core.keys import Text, to_bytes
from trioetcd.client.recipes.key_queue import Turn
from trioetcd.client.recipes.mirror import Contents
from trioetcd.client.thread import Handle, Held, Result, TrioThread

P = ParamSpec("P")
T = TypeVar("T")
R = TypeVar("R")
TurnT = TypeVar("TurnT", bound=Turn)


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

    def _enclosing_blocks(self) -> Sequence[Held[Any]]:
        return tuple(self.thread.blocks.get(self._caller(), ()))

    def _check_blocks(self) -> Sequence[Held[Any]]:
        """Return the `with` blocks that the caller is in. If one was interrupted, raise its error (e.g. LeaseLost)."""
        blocks = self._enclosing_blocks()
        for held in blocks:
            held.raise_if_interrupted()
        return blocks

    @contextmanager
    def _inside(self, held: Held[Any]) -> Iterator[None]:
        blocks, caller = self.thread.blocks, self._caller()
        blocks.setdefault(caller, []).append(held)
        try:
            yield
        finally:
            blocks[caller].remove(held)
            if not blocks[caller]:
                del blocks[caller]


class Blocking(BaseRunner):
    """Tells type checkers that a runner's calls return results."""


class Asyncio(BaseRunner):
    """Tells type checkers that a runner's calls return awaitables."""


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

    def _derive(self, make: Callable[[T], R]) -> Handle[R]:
        return Handle(make(self._inner), recreate=partial(self._derive, make))


def part(
    method: Callable[Concatenate[Any, P], T], facade: Callable[[Any, Handle[Any]], R]
) -> Callable[Concatenate[Any, P], R]:
    """Wrap a synchronous method whose result needs a facade of its own."""

    @wraps(method)
    def run(self: Facade[Any, Any], /, *args: P.args, **kwargs: P.kwargs) -> R:
        return facade(self.runner, self._derive(lambda inner: method(inner, *args, **kwargs)))

    return run


def as_it_is(_: BaseRunner, handle: Handle[T]) -> T:
    """Return the wrapped value itself, which needs no facade because it has no async methods."""
    return handle.value


class Attribute(Generic[T]):
    """A read-only attribute of the wrapped object."""

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    @overload
    def __get__(self, instance: None, owner: Any) -> Self: ...
    @overload
    def __get__(self, instance: Facade[Any, Any], owner: Any) -> T: ...
    def __get__(self, instance: Any, owner: Any) -> Any:
        return self if instance is None else getattr(instance._handle.value, self._name)  # noqa: SLF001 # its owner


class Call(Generic[P, T]):
    """A descriptor that wraps an async method."""

    def __init__(self, method: Callable[Concatenate[Any, P], Awaitable[T]]) -> None:
        self._method = method

    @overload
    def __get__(self, instance: None, owner: Any) -> Callable[Concatenate[Any, P], Awaitable[T]]: ...
    @overload
    def __get__(self, instance: Facade[Blocking, Any], owner: Any) -> Callable[P, T]: ...
    @overload
    def __get__(self, instance: Facade[Asyncio, Any], owner: Any) -> Callable[P, Awaitable[T]]: ...
    def __get__(self, instance: Any, owner: Any) -> Any:
        return self._method if instance is None else _bound(instance, type(instance.runner).call, self._method)


class Block(Generic[P, T]):
    """A descriptor that wraps a context manager method whose value needs no facade."""

    def __init__(self, method: Callable[Concatenate[Any, P], AbstractAsyncContextManager[T]]) -> None:
        self._method = method

    @overload
    def __get__(self, instance: None, owner: Any) -> Callable[Concatenate[Any, P], AbstractAsyncContextManager[T]]: ...
    @overload
    def __get__(self, instance: Facade[Blocking, Any], owner: Any) -> Callable[P, AbstractContextManager[T]]: ...
    @overload
    def __get__(self, instance: Facade[Asyncio, Any], owner: Any) -> Callable[P, AbstractAsyncContextManager[T]]: ...
    def __get__(self, instance: Any, owner: Any) -> Any:
        return self._method if instance is None else _bound(instance, type(instance.runner).block, self._method)


def _bound(instance: Any, make: Callable[[Any], Callable[..., Any]], method: Any) -> MethodType:
    return MethodType(_made(make, method), instance)


@cache
def _made(make: Callable[[Any], Callable[..., Any]], method: Any) -> Callable[..., Any]:
    return make(method)


class _Listing(threading.local):
    """The items of this thread's last `keys()` call that have not been looked up yet."""

    def __init__(self) -> None:
        self.items: deque[tuple[bytes, bytes]] = deque()


class MirrorFacade(Facade[RunnerT, core.Mirror], Mapping[bytes, bytes]):
    """A mirror that any thread can read."""

    _survives_fork = True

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
        return self._handle.is_inherited or self._interrupted.is_done or self._handle.value.is_lost

    def __bool__(self) -> bool:
        return self.is_set()

    @property
    def _interrupted(self) -> Result[None]:
        assert self._handle.block is not None, "a lease belongs to a block"
        return self._handle.block.interrupted


class LeaseFacade(Facade[RunnerT, core.Lease]):
    id = Attribute[int]()
    ttl_seconds = Attribute[int]()

    @property
    def is_lost(self) -> bool:
        """The same as `lost.is_set()`."""
        return LossFacade(self.runner, self._handle).is_set()


class TurnFacade(Facade[RunnerT, TurnT]):
    """Ownership of a lock, or leadership of an election."""

    key = Attribute[bytes]()
    revision = Attribute[int]()
    guard = Attribute[m.Compare]()

    def __init__(self, runner: RunnerT, inner: Handle[TurnT]) -> None:
        super().__init__(runner, inner)
        self._lease = Handle(inner.value.lease, block=inner.block)

    @property
    def lost(self) -> bool:
        """True if the lease is lost, in which case another client may have taken over."""
        return LossFacade(self.runner, self._lease).is_set()


class RegistrationFacade(Facade[RunnerT, core.Registration]):
    """A key that exists for the duration of a block."""

    def update(self, value: Text) -> None:
        """Change the value. It is written in the background."""
        self.runner.thread.run_soon(partial(self._inner.update, to_bytes(value)))


class BarrierFacade(Facade[RunnerT, core.Barrier]):
    """A distributed barrier."""

    _survives_fork = True

    hold = Block(core.Barrier.hold)
    wait = Call(core.Barrier.wait)


class QueueFacade(Facade[RunnerT, core.Queue]):
    """A distributed FIFO queue."""

    _survives_fork = True

    put = Call(core.Queue.put)
    get = Call(core.Queue.get)
    work = Block(core.Queue.work)


class TransactionFacade(Facade[RunnerT, core.Transaction]):
    """One attempt at a transaction."""

    get = Call(core.Transaction.get)

    def put(self, key: Text, value: Text, *, lease: core.LeaseId = 0) -> None:
        """Write a key when the transaction commits."""
        self._inner.put(key, value, lease=lease)

    def delete(self, key: Text) -> None:
        """Delete a key when the transaction commits."""
        self._inner.delete(key)


class ClientFacade(Facade[RunnerT, core.Client]):
    """The client methods that return plain values."""

    _survives_fork = True

    get = Call(core.Client.get)
    get_value = Call(core.Client.get_value)
    put = Call(core.Client.put)
    put_if_absent = Call(core.Client.put_if_absent)
    put_if_unchanged = Call(core.Client.put_if_unchanged)
    delete = Call(core.Client.delete)
    txn = Call(core.Client.txn)
    compact = Call(core.Client.compact)
    lease_grant = Call(core.Client.lease_grant)
    lease_revoke = Call(core.Client.lease_revoke)
    lease_keep_alive = Call(core.Client.lease_keep_alive)
    lease_time_to_live = Call(core.Client.lease_time_to_live)
    leases = Call(core.Client.leases)
    member_list = Call(core.Client.member_list)
    status = Call(core.Client.status)
    call = Call(core.Client.call)

    def namespace(self, prefix: Text) -> Self:
        """Return a view of this client that adds `prefix` to every key, and strips it from responses."""
        return type(self)(self.runner, self._derive(lambda client: client.namespace(prefix)))

    def at(self, endpoint: str) -> Self:
        """Return a view of this client that uses only one of its endpoints."""
        return type(self)(self.runner, self._derive(lambda client: client.at(endpoint)))
