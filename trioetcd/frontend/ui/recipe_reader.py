"""Finds and reads the locks and queues that one user may read, with bounded work.

The rules are the client's: `layouts` recognizes the keys, `group_locks` finds the holders, `find_queues` the queues,
and `read_statistics` their numbers. This module only supplies the keys. Names and leases are in memory, so a search
reads no record unless its name could belong to a queue.
"""

from collections.abc import Awaitable, Callable
from contextlib import aclosing, closing
from dataclasses import dataclass, field
from random import Random
from typing import Any, Final, cast

from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, Code, ErrorKind
from trioetcd.api.large_responses import SlicedKvs, is_sliced
from trioetcd.client.errors import Compacted, PermissionDenied, error_of
from trioetcd.client.operations.calls import Calls
from trioetcd.client.recipes import layouts
from trioetcd.client.recipes.layouts import Kind, QueueKeys
from trioetcd.client.recipes.locks.statistics import LockKind, LockStatistics, group_locks
from trioetcd.client.recipes.queues.discovery import find_queues
from trioetcd.client.recipes.queues.statistics import QueueStatistics, read_statistics
from trioetcd.client.transport.channel import Caller
from trioetcd.node.calls import CallContext
from trioetcd.node.monitoring.member_view import MemberView
from trioetcd.scheduling.fairness.flows import CALL_COST
from trioetcd.scheduling.slicing import SliceBudget, Unfinished
from trioetcd.scheduling.slicing.runner import next_slice
from trioetcd.storage.auth.key_ranges import ALL_KEYS
from trioetcd.storage.engine import EngineClosed
from trioetcd.storage.mvcc.reader import read_range
from trioetcd.storage.mvcc.store import MvccStore
from trioetcd.storage.mvcc.txn import read_txn
from trioetcd.storage.schema import prefix_end
from trioetcd.storage.unloaded import StoreUnloaded

# The unit of cost is one small key that is read with its value, as in `scheduling/fairness/flows.py`.
SEARCH_COST_MAX: Final = 5000
"""For one step of a search, which checks up to 20,000 names."""
RECIPE_COST_MAX: Final = 2500
"""For one lock or queue."""
QUERY_COST_MAX: Final = 20_000
_NAMES_PER_COST: Final = 4
_BYTES_PER_COST: Final = 2048
_CONTENDERS_PER_STEP: Final = 50
_MODES: Final[tuple[layouts.Mode, ...]] = ("", "read", "write")


class Unreadable(Exception):
    """A lock or a queue cannot be shown. The message is for the user."""


@dataclass
class Found:
    """The result of one step of a search."""

    locks: set[bytes] = field(default_factory=set)
    queues: set[bytes] = field(default_factory=set)
    searched: int = 0
    next: bytes | None = None
    """The key at which to continue, if any."""


class RecipeReader:
    """Serves one query. Its methods may raise `ApiError`."""

    def __init__(self, member: MemberView, context: CallContext) -> None:
        self._context = context
        self._machine = member.parts.machine
        self._authenticator = member.parts.authenticator
        auth = self._machine.auth
        self._auth_state = auth.enabled, auth.revision
        self._authenticator.check_user(context)
        user = self._authenticator.verified_user(context)
        if user is not None and self._authenticator.identify(context).revision != auth.revision:
            raise ApiError.of(ErrorKind.AUTH_OLD_REVISION)
        self._readable = ALL_KEYS if user is None else auth.readable(user)
        self._cost = self._slice_cost = 0

    @property
    def _store(self) -> MvccStore:
        """A snapshot can replace the store at any checkpoint."""
        return self._machine.store

    async def search(self, start: bytes, end: bytes | None, *, names_max: int | None = None) -> Found:
        """Find the locks and queues that have a readable key in a range. `names_max` ends it after so many keys."""
        found, began_at = Found(), self._cost
        for low, high in self._readable.within(start, end):
            start = low
            while high is None or start < high:
                if self._cost - began_at >= SEARCH_COST_MAX or (names_max and found.searched >= names_max):
                    found.next = start
                    return found
                limit = names_max or self._store.slice_size.keys
                keys = self._store.index.live(start, high, limit)
                await self._search_run(keys, found)
                if len(keys) < limit:
                    break
                start = _after_items(keys[-1], found) or keys[-1] + b"\0"
        return found

    async def _search_run(self, keys: list[bytes], found: Found) -> None:
        lease_of, candidates = self._machine.leases.id_of, []
        for key in keys:
            lease = lease_of(key)
            if lease and (lock := layouts.parse_lock_key(key, b"", lease)) is not None:
                found.locks.add(lock.name)
            elif (part := layouts.parse_queue_key(key, b"", lease)) is not None and part.name not in found.queues:
                candidates.append(key)
        found.searched += len(keys)
        await self._work(_cost_of_names(keys))
        if candidates:
            names = find_queues(self._calls(self._work), candidates[0], candidates[-1] + b"\0")
            async with aclosing(names):
                found.queues.update([name async for name in names])

    async def read_key(self, key: bytes, revision: int) -> m.KeyValue | None:
        """Return a readable key at a revision, or at the current one if that is 0. An ordinary key may be omitted."""
        self._authenticator.check_read(self._context, m.RangeRequest(key))
        if revision:
            self._store.check_revision(revision)
        elif layouts.classify(key, b"", self._machine.leases.id_of(key)).kind is Kind.OTHER:
            return None  # its value may be large
        pair = self._store.get_at(key, revision or self._store.revision)
        await self._work(1 if pair is None else _cost_of(pair))
        return pair

    async def read_locks(self, name: bytes) -> list[tuple[LockKind, LockStatistics]]:
        """Return the plain lock and the read-write lock of a name, if they have keys. May raise `Unreadable`."""
        work = self._bounded("Use `trioetcd locks`.")
        folders = [layouts.lock_prefix(name, mode) for mode in _MODES]
        plain, *sides = (self._readable.covers(*layouts.lock_range(folder[:-1])) for folder in folders)
        revision, pairs = self._store.revision, []
        for folder in folders[:1] * plain + folders[1:] * all(sides):  # a part of a lock would show the wrong holder
            pairs += await self._contenders(folder, work)
        if not (pairs or (plain and all(sides))):
            raise Unreadable("You do not have permission to read all keys of this lock.")
        # A contender that has arrived during the read may be behind another that was missed.
        locks = group_locks(pair for pair in pairs if pair.create_revision <= revision)
        return [(kind, lock) for kind, lock in locks if lock.name == name]

    async def _contenders(self, folder: bytes, work: _Work) -> list[m.KeyValue]:
        """Return the contenders directly in a folder. Its subfolders are skipped."""
        (start, end), pairs = layouts.lock_range(folder[:-1]), []
        while start < end and (keys := self._store.index.live(start, end, _CONTENDERS_PER_STEP)):
            await work(_cost_of_names(keys))
            for key in keys:
                lease = self._machine.leases.id_of(key) if key.find(b"/", len(folder)) < 0 else 0
                if layouts.parse_lock_key(key, b"", lease) is not None and (pair := self._store.get(key)) is not None:
                    pairs.append(pair)
                    await work(_cost_of(pair))
            slash = keys[-1].find(b"/", len(folder))
            start = keys[-1] + b"\0" if slash < 0 else prefix_end(keys[-1][: slash + 1])
        return pairs

    async def read_queue(self, name: bytes) -> QueueStatistics:
        """May raise `Unreadable`."""
        work = self._bounded("Use `trioetcd queue show`.")
        await self._end_slice()  # most queues are then read within one, and so at the current revision, which is cheap
        try:
            return await read_statistics(self._calls(work), QueueKeys(name))
        except PermissionDenied:
            raise Unreadable("You do not have permission to read both the items and the claims.") from None

    def _calls(self, work: _Work) -> Calls:
        caller = _LocalCaller(lambda: self._store, lambda op: self._authenticator.check_read(self._context, op), work)
        return Calls(channel=cast("Caller", caller), random=Random(0))  # noqa: S311 # no read uses it

    def _bounded(self, remedy: str) -> _Work:
        """Return a function that accounts for the work on one lock or queue, and raises `Unreadable` at its limit."""
        began_at = self._cost
        if began_at > QUERY_COST_MAX:
            raise Unreadable("The others on this page have too many keys. Enter a longer prefix.")

        async def work(cost: int) -> None:
            await self._work(cost)
            if self._cost - began_at > RECIPE_COST_MAX:
                raise Unreadable(f"It has too many keys to be shown here. {remedy}")

        return work

    async def _work(self, cost: int) -> None:
        self._context.flow.charge(cost)
        self._cost += cost
        self._slice_cost += cost
        if self._slice_cost >= self._store.slice_size.records:
            await self._end_slice()

    async def _end_slice(self) -> None:
        """Take turns with the other large requests."""
        self._slice_cost = 0
        await next_slice(iter(()))
        if (self._machine.auth.enabled, self._machine.auth.revision) != self._auth_state:
            raise ApiError(Code.UNAVAILABLE, "the users or permissions changed during the request. Try again.")


type _Work = Callable[[int], Awaitable[None]]


class _LocalCaller:
    """The part of a `Caller` that only reads. It answers from the member's store, which the query has waited for."""

    def __init__(self, store: Callable[[], MvccStore], check: Callable[[object], None], work: _Work) -> None:
        self._store = store
        self._check = check
        self._work = work

    async def call(self, request: m.RangeRequest | m.TxnRequest, _: type, **__: object) -> object:
        try:
            return await self._read(request)
        except EngineClosed:
            raise StoreUnloaded from None
        except ApiError as error:
            if isinstance(known := error_of(error.code, error.message), Compacted | PermissionDenied):
                raise known from None
            raise

    async def _read(self, request: m.RangeRequest | m.TxnRequest) -> object:
        await self._work(CALL_COST)
        self._check(request)
        store = self._store()
        budget = SliceBudget(store.slice_size)
        response: Any
        if isinstance(request, m.RangeRequest):
            response = read_range(store, request, None, budget)
        else:
            response = read_txn(store, request, budget)
        if isinstance(response, Unfinished):
            response = await self._finish(response)
        for found in [response] if isinstance(request, m.RangeRequest) else [op.response for op in response.responses]:
            if is_sliced(found):
                found.kvs = await self._load(found.kvs)
        await self._work(budget.cost(store.slice_size))
        return response

    async def _finish(self, unfinished: Unfinished[object]) -> object:
        with closing(unfinished.slices) as slices:
            while True:
                await self._work(self._store().slice_size.records)
                try:
                    next(slices)
                except StopIteration as end:
                    return end.value

    async def _load(self, kvs: SlicedKvs) -> list[m.KeyValue]:
        pairs = []
        for part in kvs.slices():
            pairs += part
            await self._work(sum(map(_cost_of, part)))
        return pairs


def _after_items(key: bytes, found: Found) -> bytes:
    """If a key is an item of a queue that has been found, return the end of the items around it."""
    part = layouts.parse_queue_key(key, b"", 0)
    if part is None or part.name not in found.queues:
        return b""
    keys = QueueKeys(part.name)
    return {Kind.ITEM: keys.own_range[1], Kind.DELAYED_ITEM: keys.delayed_range[1]}.get(part.kind, b"")


def _cost_of(pair: m.KeyValue) -> int:
    return 1 + (len(pair.key) + len(pair.value)) // _BYTES_PER_COST


def _cost_of_names(keys: list[bytes]) -> int:
    return 1 + len(keys) // _NAMES_PER_COST + sum(map(len, keys)) // _BYTES_PER_COST
