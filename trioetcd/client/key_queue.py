"""Queues of keys, the basis of locks and elections. They have etcd's own form, so other clients can take part.

A client that wants its turn creates the key `<name>/<lease in hexadecimal>` with its lease. The client whose key was
created first has the turn; each of the others watches the key that was created last before its own. Entering is retried
until a server answers. That is safe: the key belongs to the lease, so a second attempt finds the key of the first.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from random import Random
from typing import NamedTuple, TypeVar

import trio

from trioetcd.api import messages as m
from trioetcd.client.backoff import Backoff
from trioetcd.client.channel import Caller
from trioetcd.client.errors import Compacted, DeadlineExceeded, LeaseLost, Unavailable
from trioetcd.client.keys import Text, prefix_end, to_bytes
from trioetcd.client.lease import Lease
from trioetcd.client.txn import create_revision_of, get_op, put_op
from trioetcd.client.watch import open_watch

T = TypeVar("T")


class Place(NamedTuple):
    """A place in a queue: a key and the revision that created it. The place is lost when that key is deleted."""

    key: bytes
    revision: int
    lease: int

    @property
    def guard(self) -> m.Compare:
        """A compare that holds while the place exists: for transactions that must fail once it is lost."""
        return create_revision_of(self.key) == self.revision


class Turn:
    """A turn that has come; it lasts as long as its key, which is attached to `lease`."""

    def __init__(self, *, place: Place, lease: Lease) -> None:
        self._place = place
        self.lease = lease

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.key!r} of revision {self.revision}>"

    @property
    def lost(self) -> bool:
        """True if the lease is lost, so that another client may have taken over."""
        return self.lease.is_lost

    @property
    def key(self) -> bytes:
        """The key that stands for the turn."""
        return self._place.key

    @property
    def revision(self) -> int:
        """The revision that created the key; it grows from turn to turn."""
        return self._place.revision

    @property
    def guard(self) -> m.Compare:
        """A compare that holds while the turn lasts: for transactions that must fail otherwise."""
        return self._place.guard


class KeyQueue:
    """The queue of a lock or an election, as a client sees it."""

    def __init__(self, *, channel: Caller, random: Random, name: Text) -> None:
        self.prefix = to_bytes(name) + b"/"
        self._channel = channel
        self._random = random

    async def take_turn(self, lease: int, value: Text) -> Place:
        """Enter with a value and wait for the turn. The end of the lease gives it back, also after a cancellation.

        Raises LeaseLost when the key is gone by then.
        """
        place = await self._enter(self._key_of(lease), lease, value)
        while (ahead := await self._ahead_of(place)) is not None:
            with suppress(Compacted):  # then the queue is read again
                await self._wait_deleted(*ahead)
        own = await self._repeat(lambda: self._range(m.RangeRequest(key=place.key)))
        if not own.kvs or own.kvs[0].create_revision != place.revision:
            raise LeaseLost(f"the key {place.key!r} was gone when its turn came")
        return place

    async def write(self, place: Place, value: Text) -> None:
        """Write another value to the key of this place; raises LeaseLost when it is gone."""
        put = put_op(place.key, value, lease=place.lease)
        if not (await self._txn(m.TxnRequest(compare=[place.guard], success=[put]))).succeeded:
            raise LeaseLost(f"the key {place.key!r} is gone")

    def is_candidate(self, pair: m.KeyValue) -> bool:
        """True if a key was made by a candidate. Other programs may write under the same prefix, and take no turns."""
        return pair.lease != 0 and pair.key == self._key_of(pair.lease)

    async def candidates(self) -> m.RangeResponse:
        """All keys of the queue."""
        found = await self._range(m.RangeRequest(key=self.prefix, range_end=prefix_end(self.prefix)))
        found.kvs = [pair for pair in found.kvs if self.is_candidate(pair)]
        return found

    async def first(self) -> m.KeyValue | None:
        """The key whose turn it is."""
        while True:
            pair, _ = await self._created_next(m.SortOrder.ASCEND)
            if pair is None:
                return None
            found = await self._range(m.RangeRequest(key=pair.key))
            if found.kvs and found.kvs[0].create_revision == pair.create_revision:
                return found.kvs[0]  # else its turn has ended meanwhile

    def _key_of(self, lease: int) -> bytes:
        return self.prefix + f"{lease:x}".encode()

    async def _enter(self, key: bytes, lease: int, value: Text) -> Place:
        request = m.TxnRequest(
            compare=[create_revision_of(key) == 0],
            success=[put_op(key, value, lease=lease), get_op(key)],
            failure=[get_op(key)],  # no put: an attempt that arrives late must not take a proclaimed value back
        )
        response = await self._repeat(lambda: self._txn(request))
        found = response.responses[-1].response_range
        assert found is not None, "the last part of both branches is a range"
        return Place(key, found.kvs[0].create_revision, lease)

    async def _ahead_of(self, place: Place) -> tuple[bytes, int] | None:
        """The key that was created last before this place's own, and the revision at which it was read."""
        before = place.revision - 1
        pair, seen_at = await self._repeat(lambda: self._created_next(m.SortOrder.DESCEND, max_create_revision=before))
        return None if pair is None else (pair.key, seen_at)

    async def _created_next(self, order: m.SortOrder, *, max_create_revision: int = 0) -> tuple[m.KeyValue | None, int]:
        """The first candidate's key in order of creation, and the revision at which it was read.

        The value comes with it, since etcd leaves out the lease where it is asked for keys alone (3.7).
        """
        request = m.RangeRequest(
            key=self.prefix,
            range_end=prefix_end(self.prefix),
            max_create_revision=max_create_revision,
            sort_order=order,
            sort_target=m.SortTarget.CREATE,
            limit=1,
        )
        found = await self._range(request)
        if found.kvs and not self.is_candidate(found.kvs[0]):
            request.limit = 0  # somebody else's key: the candidates are behind it
            found = await self._range(request)
        pair = next(filter(self.is_candidate, found.kvs), None)
        return pair, found.header.revision if found.header else 0

    async def _wait_deleted(self, key: bytes, seen_at: int) -> None:
        request = m.WatchCreateRequest(key=key, start_revision=seen_at + 1, filters=[m.FilterType.NOPUT])

        async def watch_once() -> None:
            async with open_watch(channel=self._channel, request=request, random=self._random) as watch:
                await anext(watch)

        await self._repeat(watch_once)

    async def _txn(self, request: m.TxnRequest) -> m.TxnResponse:
        return await self._channel.call(request, m.TxnResponse)

    async def _range(self, request: m.RangeRequest) -> m.RangeResponse:
        return await self._channel.call(request, m.RangeResponse)

    async def _repeat(self, call: Callable[[], Awaitable[T]]) -> T:
        """Call until a server answers, however long that takes: the caller has a deadline, or a lease that ends."""
        backoff = Backoff(self._random)
        while True:
            with suppress(Unavailable, DeadlineExceeded):
                return await call()
            await trio.sleep(backoff.next_seconds())
