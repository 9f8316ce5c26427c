"""The wait queue behind locks and elections. It uses etcd's key layout, so it interoperates with other clients.

Each waiter creates the key `<name>/<lease ID in hex>`, attached to its lease. The oldest key holds the lock, and every
other waiter watches its predecessor. Joining the queue is safe to retry: the key is derived from the lease, so a second
attempt finds the key that the first one created.

A lock is a semaphore whose limit is 1. A key holds if fewer keys than its own limit precede it, so the newest holder's
limit bounds the number of holders. Only a read decides that. A watch merely says when to read again.

A waiter cannot enter while `limit` of the keys ahead of it remain, whichever those are. So it watches one *window*:
some of those keys that are adjacent in key order, including its predecessor. A lock's window is only the predecessor.
A watch for each of `limit` predecessors would take that many requests, and a watch of the whole queue would wake every
waiter at each release.

Unrelated keys may share the prefix. Sorting by revision would make the server load all of them, so it is used only
after a read has found nothing but waiters. Otherwise, waiters are read in key order, skipping the ranges whose names
cannot be lease IDs.
"""

import math
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from functools import partial
from operator import attrgetter
from random import Random
from typing import Final, NamedTuple

import trio

from trioetcd.api import messages as m
from trioetcd.client.errors import Compacted, EtcdError, LeaseLost, LockTimeout
from trioetcd.client.operations.calls import Calls
from trioetcd.client.operations.keys import Text, prefix_end, to_bytes
from trioetcd.client.operations.lease import Lease
from trioetcd.client.operations.namespace import GuardKey
from trioetcd.client.operations.txn import create_revision_of, get_op, put_op
from trioetcd.client.operations.values import Value
from trioetcd.client.recipes import layouts
from trioetcd.client.recipes.deletions import abandon_if_deleted, is_detached, revision_of
from trioetcd.client.recipes.locks.statistics import LockStatistics, statistics_of
from trioetcd.client.transport.channel import Caller
from trioetcd.client.transport.failures import is_final, persist

_HEX_DIGITS: Final = b"0123456789abcdef"
_PAGE_SIZES: Final = (64, 4096)  # the first and the largest
_POLL_SECONDS: Final = 0.5
_SAMPLE_PER_SLOT: Final = 8
"""A waiter's first read has this many keys for each slot, so that it covers a short queue."""
_WINDOW_PER_SLOT: Final = 3
"""Each wait divides the keys ahead by about this number. A wider window saves reads, but receives more events."""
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
        found = await self._wait_turn(place, deadline)
        if not place.is_among(found):  # a reader of a read-write lock is not one of its own candidates
            found = await self.persist(lambda: self._range(m.RangeRequest(key=place.key)))
            if not place.is_among(found):
                raise LeaseLost(f"the key {place.key!r} was deleted while waiting in the queue")
            if is_detached(found.kvs[0]):  # later callers ignore it
                raise LeaseLost(f"the key {place.key!r} was written without its lease while waiting in the queue")
        async with abandon_if_deleted(
            self._calls, place.key, seen_at=revision_of(found), lease=lease, or_detached=True
        ):
            yield place

    async def _wait_turn(self, place: Place, deadline: float) -> m.RangeResponse:
        """Return the first read with few enough keys ahead."""
        may_sort = False
        while True:
            is_late = trio.current_time() >= deadline
            found, may_sort = await self.persist(partial(self._read_ahead, place, may_sort=may_sort, is_late=is_late))
            if len(ahead := place.ahead_in(found)) < self.limit:
                return found
            if is_late:
                raise self._timeout_error(min(ahead, key=_CREATED))
            with trio.move_on_at(deadline):
                await self._wait_fewer(self._window_of(ahead), seen_at=revision_of(found))

    def _timeout_error(self, oldest: m.KeyValue) -> LockTimeout:
        name, limit = layouts.parse_lock_value(oldest.value)
        owner = (name if limit == 1 else oldest.value)[:_OWNER_BYTES_MAX].decode(errors="replace")
        by = f"{self._by} {owner!r}" if owner else ""
        return LockTimeout(f"the {self.kind} {self.name!r} is still held{by}")

    async def _read_ahead(self, place: Place, *, may_sort: bool, is_late: bool) -> tuple[m.RangeResponse, bool]:
        """Read the waiters that decide whether `place` holds, and return whether the next read may sort.

        They include all keys ahead, or else at least `limit` of them: the newest, or the oldest if `is_late`.
        """
        request = m.RangeRequest(key=self._start, range_end=self._end, limit=_PAGE_SIZES[1])
        if not may_sort:
            page = await self._range(replace(request, limit=min(_SAMPLE_PER_SLOT * self.limit, request.limit)))
            may_sort = self._has_only_waiters(page)
            if not (may_sort and page.more):
                return await self._read_all(self._start, self._end, self.is_candidate, page), may_sort
        request.max_create_revision, request.sort_target = place.revision, m.SortTarget.CREATE
        request.sort_order = m.SortOrder.ASCEND if is_late else m.SortOrder.DESCEND
        if self.limit == 1:  # a semaphore chooses its window among all keys ahead
            request.limit = 2  # one may be our own
        page = await self._range(request)
        if self._has_only_waiters(page) and (not page.more or len(place.ahead_in(page)) >= self.limit):
            return page, True
        return await self.candidates(), False

    def _has_only_waiters(self, page: m.RangeResponse) -> bool:
        """A page is only a sample, so its range must also be small enough for the server to load."""
        return page.count <= _PAGE_SIZES[1] and all(map(self.is_candidate, page.kvs))

    def _window_of(self, ahead: list[m.KeyValue]) -> list[m.KeyValue]:
        """Choose at least `limit` of the keys, which are adjacent in key order and include the newest."""
        size = min(1 + _WINDOW_PER_SLOT * (self.limit - 1), len(ahead))
        ahead = sorted(ahead, key=attrgetter("key"))
        start = min(ahead.index(max(ahead, key=_CREATED)), len(ahead) - size)
        return ahead[start : start + size]

    async def _wait_fewer(self, window: list[m.KeyValue], *, seen_at: int) -> None:
        """Wait until fewer than `limit` of the waiters remain. Outages are retried until cancellation.

        A detached key may stay forever, so its waiter has also left once its former lease has ended. That is polled.
        """
        remaining = {pair.key: pair for pair in window}
        start, end = window[0].key, window[-1].key + b"\0"
        detached: list[m.KeyValue] = []

        def is_remaining(pair: m.KeyValue) -> bool:  # its owner may join again, behind us
            return pair.key in remaining and pair.create_revision == remaining[pair.key].create_revision

        while len(remaining) >= self.limit:
            if detached:
                await trio.sleep(_POLL_SECONDS)
            elif await self._count_down(remaining, start, end if len(window) > 1 else None, seen_at=seen_at):
                return
            found = await self.persist(partial(self._read_all, start, end, is_remaining))
            remaining, seen_at = {pair.key: remaining[pair.key] for pair in found.kvs}, revision_of(found)
            detached = [remaining[pair.key] for pair in found.kvs if is_detached(pair)]
            for waiter in detached:
                if (await self.persist(partial(self._calls.lease_time_to_live, waiter.lease))).TTL < 0:
                    del remaining[waiter.key]

    async def _count_down(
        self, remaining: dict[bytes, m.KeyValue], start: bytes, end: bytes | None, *, seen_at: int
    ) -> bool:
        """Remove deleted keys until fewer than `limit` remain. Return False if the caller must read them instead."""
        try:
            async with self._calls.watch(start, range_end=end, start_revision=seen_at + 1) as watch:
                async for event in watch:
                    if event.is_delete:
                        remaining.pop(event.key, None)
                        if len(remaining) < self.limit:
                            return True
                    elif event.key in remaining and is_detached(event.kv):
                        break
        except Compacted:
            pass
        except EtcdError as error:
            if is_final(error):
                raise
            await trio.sleep(_POLL_SECONDS)  # polling also serves a client that is at its limit of watchers
        return False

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
        return await self._read_all(self._start, self._end, self.is_candidate)

    def mode_of(self, pair: m.KeyValue) -> layouts.Mode:  # noqa: ARG002 # only a read-write lock has modes
        return ""

    async def statistics(self, *, is_election: bool = False) -> LockStatistics:
        keys = [(pair, self.mode_of(pair)) for pair in (await self.candidates()).kvs]
        return statistics_of(self.name, keys, is_election=is_election)

    async def first(self) -> m.KeyValue | None:
        """Return the holder's key, or None if the queue is empty."""
        return min((await self.candidates()).kvs, key=_CREATED, default=None)

    async def _read_all(
        self, start: bytes, end: bytes, is_wanted: Callable[[m.KeyValue], bool], page: m.RangeResponse | None = None
    ) -> m.RangeResponse:
        """Read the wanted keys of possible waiters at one revision. The caller may have the first `page`.

        Values are fetched too, because etcd 3.7 omits the lease from `keys_only` responses.
        """
        while True:
            limit, limit_max = _PAGE_SIZES
            if page is None:
                page = await self._range(m.RangeRequest(key=start, range_end=end, limit=limit))
            found = m.RangeResponse(header=page.header)
            with suppress(Compacted):
                while True:
                    found.kvs += filter(is_wanted, page.kvs)
                    if not page.more or (key := self._next_possible(page.kvs[-1].key)) >= end:
                        return found
                    limit = min(limit * 4, limit_max)
                    page = await self._range(
                        m.RangeRequest(key=key, range_end=end, limit=limit, revision=revision_of(found))
                    )
            page = None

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
