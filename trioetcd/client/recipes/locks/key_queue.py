"""The wait queue behind locks and elections. It uses etcd's key layout, so it interoperates with other clients.

Each waiter creates the key `<name>/<lease ID in hex>`, attached to its lease. The oldest key holds the lock, and every
other waiter watches its predecessor. Joining the queue is safe to retry: the key is derived from the lease, so a second
attempt finds the key that the first one created.

A lock is a semaphore whose limit is 1. A key holds if fewer keys than its own limit precede it. Otherwise it watches
that many predecessors, because one of them must leave first. So the newest holder's limit bounds the number of holders.

Unrelated keys may share the prefix. Sorting by revision would make the server load all of them, so waiters are read in
key order, skipping the ranges whose names cannot be lease IDs.
"""

import math
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from functools import partial
from heapq import nlargest
from operator import attrgetter
from random import Random
from typing import Final, NamedTuple

import trio

from trioetcd.api import messages as m
from trioetcd.client.blocks import background
from trioetcd.client.errors import Compacted, EtcdError, LeaseLost, LockTimeout
from trioetcd.client.operations.calls import Calls
from trioetcd.client.operations.keys import Text, prefix_end, to_bytes
from trioetcd.client.operations.lease import Lease
from trioetcd.client.operations.namespace import GuardKey
from trioetcd.client.operations.txn import create_revision_of, get_op, put_op
from trioetcd.client.operations.values import Value
from trioetcd.client.recipes import layouts
from trioetcd.client.recipes.deletions import abandon_if_deleted, is_detached, read_key, revision_of, wait_deleted
from trioetcd.client.recipes.locks.statistics import LockStatistics, statistics_of
from trioetcd.client.transport.channel import Caller
from trioetcd.client.transport.failures import is_final, persist

_HEX_DIGITS: Final = b"0123456789abcdef"
_PAGE_SIZES: Final = (64, 4096)  # the first and the largest
_POLL_SECONDS: Final = 0.5
_RECHECK_SECONDS: Final = 10.0
_EVENTS_PER_WATCH: Final = 8
"""A watch of one key, with the reads that it causes, costs about as much as this many events."""
_OWNER_BYTES_MAX: Final = 300
_CREATED: Final = attrgetter("create_revision")


class Place(NamedTuple):
    """A position in the queue: a key and its create revision. Deleting the key gives up the position."""

    key: bytes
    revision: int
    lease: int
    namespace: bytes = b""

    @property
    def guard(self) -> m.Compare:
        """A comparison that holds until the key is deleted."""
        return replace(create_revision_of(self.key) == self.revision, key=GuardKey(self.namespace + self.key))

    def ahead_in(self, found: m.RangeResponse) -> list[m.KeyValue]:
        return [pair for pair in found.kvs if pair.create_revision < self.revision]

    def is_among(self, found: m.RangeResponse) -> bool:
        return any(pair.key == self.key and pair.create_revision == self.revision for pair in found.kvs)


class Ownership:
    """Ownership of a lock, or leadership of an election. It lasts as long as its key, which is attached to `lease`."""

    def __init__(self, *, place: Place, lease: Lease) -> None:
        self._place = place
        self.lease: Lease = lease
        """The lease that the key is attached to."""

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.key!r} of revision {self.revision}>"

    @property
    def lost(self) -> bool:
        """True if the lease is lost or the key was deleted, in which case another client may have taken over."""
        return self.lease.is_lost

    @property
    def key(self) -> bytes:
        """The key that represents ownership.

        To replace its value, pass `lease=` with the holder's lease. Without that, the key no longer excludes other
        callers, and the holder gets LeaseLost once it notices. If it releases first, the key stays behind.
        """
        return self._place.key

    @property
    def revision(self) -> int:
        """The key's create revision. It increases with each new holder, so it can serve as a fencing token.

        A semaphore has none, because its holders overlap.
        """
        return self._place.revision

    @property
    def guard(self) -> m.Compare:
        """A transaction comparison that succeeds only while this client is still the holder."""
        return self._place.guard


class KeyQueue:
    """The wait queue of a lock, a semaphore or an election."""

    def __init__(self, *, channel: Caller, random: Random, name: Text, limit: int | None = None) -> None:
        """Only a semaphore has a `limit`."""
        self.limit = limit or 1
        self.is_semaphore = limit is not None
        self.kind = "semaphore" if self.is_semaphore else "lock"
        self.name = to_bytes(name)
        self.prefix = layouts.lock_prefix(self.name)
        self._start, self._end = layouts.lock_range(self.name)
        self._by = " by"  # introduces the owner of the oldest candidate
        self.channel = channel
        self._calls = Calls(channel=channel, random=random)
        self._random = random

    @asynccontextmanager
    async def own(self, lease: Lease, value: Value, *, deadline: float = math.inf) -> AsyncIterator[Place]:
        """Join the queue, and enter the block at its front. To leave the queue, revoke the lease.

        Raises LockTimeout if another key is still ahead at `deadline`, and LeaseLost if our key was deleted while
        waiting. If it is deleted during the block, or written without the lease, the lease is abandoned.
        """
        place = await self._enter(self._key_of(lease.id), lease.id, value)
        found = await self.persist(self.candidates)
        if len(place.ahead_in(found)) >= self.limit:
            found = await self._wait_turn(place, found, deadline)
        if not place.is_among(found):  # a reader of a read-write lock is not one of its own candidates
            found = await self.persist(lambda: self._range(m.RangeRequest(key=place.key)))
            if not place.is_among(found):
                raise LeaseLost(f"the key {place.key!r} was deleted while waiting in the queue")
        async with abandon_if_deleted(
            self._calls, place.key, seen_at=revision_of(found), lease=lease, or_detached=True
        ):
            yield place

    async def _wait_turn(self, place: Place, found: m.RangeResponse, deadline: float) -> m.RangeResponse:
        """Return the first read with few enough keys ahead. Each predecessor is watched once, until it leaves."""
        watched: set[bytes] = set()
        changed = trio.Event()

        async def follow(waiter: m.KeyValue, seen_at: int) -> None:
            await self._wait_gone(waiter, seen_at=seen_at)
            watched.remove(waiter.key)
            changed.set()

        async with background() as nursery:
            while len(ahead := place.ahead_in(found)) >= self.limit:
                if trio.current_time() >= deadline:
                    value = min(ahead, key=_CREATED).value
                    name, limit = layouts.parse_lock_value(value)
                    owner = (name if limit == 1 else value)[:_OWNER_BYTES_MAX].decode(errors="replace")
                    by = f"{self._by} {owner!r}" if owner else ""
                    raise LockTimeout(f"the {self.kind} {self.name!r} is still held{by}")
                with trio.move_on_at(deadline):
                    if self.limit >= max(_EVENTS_PER_WATCH, len(found.kvs) / _EVENTS_PER_WATCH) and not watched:
                        await self._count_down({pair.key for pair in ahead}, revision_of(found))
                    else:
                        for pair in nlargest(self.limit, ahead, key=_CREATED):
                            if pair.key not in watched:
                                watched.add(pair.key)
                                nursery.start_soon(follow, pair, revision_of(found))
                        await changed.wait()
                changed = trio.Event()
                found = await self.persist(self.candidates)
        return found

    async def _count_down(self, ahead: set[bytes], seen_at: int) -> None:
        """With a high limit, one watch of all deletions is cheaper than a watch for each predecessor.

        It returns early, for another read, if the watch fails, or if a detached key may have been missed.
        """
        watching = self._calls.watch(
            self._start, range_end=self._end, start_revision=seen_at + 1, filters=[m.FilterType.NOPUT]
        )
        with trio.move_on_after(_RECHECK_SECONDS):
            try:
                async with watching as watch:
                    while len(ahead) >= self.limit:
                        ahead.discard((await anext(watch)).key)
            except EtcdError as error:
                if is_final(error) and not isinstance(error, Compacted):
                    raise
                await trio.sleep(_POLL_SECONDS)

    async def _wait_gone(self, waiter: m.KeyValue, *, seen_at: int) -> None:
        """Wait until a waiter has left. A detached key may stay forever, so then its former lease is polled too."""
        if await wait_deleted(self._calls, waiter.key, seen_at=seen_at, or_until=is_detached) is None:
            return
        read_lease = partial(self._calls.lease_time_to_live, waiter.lease)
        place = Place(waiter.key, waiter.create_revision, waiter.lease)  # its owner may join again, behind us
        while place.is_among(await read_key(self._calls, waiter.key)):
            if (await self.persist(read_lease)).TTL < 0:
                return
            await trio.sleep(_POLL_SECONDS)

    async def write(self, place: Place, value: Value) -> None:
        """Update the value of a waiter's key. Raises LeaseLost if the key was deleted."""
        put = put_op(place.key, value, lease=place.lease)
        if not (await self._txn(m.TxnRequest(compare=[place.guard], success=[put]))).succeeded:
            raise LeaseLost(f"the key {place.key!r} was deleted")

    def is_candidate(self, pair: m.KeyValue) -> bool:
        """Return True if the key belongs to a waiter. Unrelated keys may share the prefix."""
        return pair.lease != 0 and pair.key == self._key_of(pair.lease)

    async def candidates(self) -> m.RangeResponse:
        """Read the keys of all waiters, including the holder, at one revision."""
        while True:
            with suppress(Compacted):
                return await self._read_candidates()

    def mode_of(self, pair: m.KeyValue) -> layouts.Mode:  # noqa: ARG002 # only a read-write lock has modes
        return ""

    async def statistics(self, *, is_election: bool = False) -> LockStatistics:
        keys = [(pair, self.mode_of(pair)) for pair in (await self.candidates()).kvs]
        return statistics_of(self.name, keys, is_election=is_election)

    async def first(self) -> m.KeyValue | None:
        """Return the holder's key, or None if the queue is empty."""
        return min((await self.candidates()).kvs, key=_CREATED, default=None)

    async def _read_candidates(self) -> m.RangeResponse:
        """Values are fetched too, because etcd 3.7 omits the lease from `keys_only` responses."""
        limit, limit_max = _PAGE_SIZES
        page = await self._range(m.RangeRequest(key=self._start, range_end=self._end, limit=limit))
        found = m.RangeResponse(header=page.header)
        while True:
            found.kvs += filter(self.is_candidate, page.kvs)
            if not page.more or (start := self._next_possible(page.kvs[-1].key)) >= self._end:
                return found
            limit = min(limit * 4, limit_max)
            request = m.RangeRequest(key=start, range_end=self._end, limit=limit, revision=revision_of(found))
            page = await self._range(request)

    def _next_possible(self, key: bytes) -> bytes:
        """Return a key after `key`, such that no waiter can lie between them."""
        match = layouts.LEASE_ID_START.match(key, len(self.prefix))
        assert match is not None, "the pattern matches the empty string"
        valid, rest = key[: match.end()], key[match.end() :]
        if not rest:
            return key + b"\0"
        digit = next((digit for digit in _HEX_DIGITS if digit > rest[0]), None)
        return prefix_end(valid) if digit is None else valid + bytes([digit])

    def _key_of(self, lease: int) -> bytes:
        return layouts.lock_key(self.name, lease)

    async def _enter(self, key: bytes, lease: int, value: Value) -> Place:
        request = m.TxnRequest(
            compare=[create_revision_of(key) == 0],
            success=[put_op(key, value, lease=lease), get_op(key)],
            failure=[get_op(key)],  # no put, so that a delayed retry cannot overwrite a proclaimed value
        )
        response = await self.persist(lambda: self._txn(request))
        found = response.responses[-1].response_range
        assert found is not None, "the last part of both branches is a range"
        return Place(key, found.kvs[0].create_revision, lease, self.channel.prefix)

    async def _txn(self, request: m.TxnRequest) -> m.TxnResponse:
        return await self.channel.call(request, m.TxnResponse)

    async def _range(self, request: m.RangeRequest) -> m.RangeResponse:
        return await self.channel.call(request, m.RangeResponse)

    async def persist[T](self, call: Callable[[], Awaitable[T]]) -> T:
        """Retry until a server responds. The caller's timeout or lease bounds the wait."""
        return await persist(call, self._random, repeatable=True)
