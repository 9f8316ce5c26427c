"""Distributed FIFO queues, compatible with `recipe.Queue` in etcd's Go client.

    app/jobs/<id>      an item of the queue `app/jobs`; items are ordered by create revision
    app/__jobs/<id>    a worker's claim on that item, attached to the worker's lease
    __app/jobs/<id>    the same claim, where releases before 0.4.0 keep it

Claims are not stored under the queue's name, because the Go client and earlier releases would deliver them as items.
A worker checks and writes both claims, unless it has no permission for the second.
"""

from __future__ import annotations

import re
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from random import Random
from typing import Final, TypeVar

import trio

from trioetcd.api import messages as m
from trioetcd.client.blocks import background
from trioetcd.client.core.calls import Calls
from trioetcd.client.core.keys import Text, to_bytes
from trioetcd.client.core.lease import Lease
from trioetcd.client.core.txn import create_revision_of, delete_op, lease_of, mod_revision_of, put_op
from trioetcd.client.errors import Compacted, LeaseLost, PermissionDenied
from trioetcd.client.recipes.holding import holding, revision_of

T = TypeVar("T")

_ITEM_ID: Final = re.compile(rb"[0-9a-f]{16}|[0-9]{19}")
"""A random number from `put`, or a time in nanoseconds from the Go client."""
_CANCEL_GRACE_SECONDS: Final = 2.0
"""How long `get` defers cancellation while it removes an item."""


class Queue:
    """A distributed FIFO queue; created by `Client.queue`."""

    def __init__(self, calls: Calls, random: Random, name: Text) -> None:
        self._calls = calls
        self._random = random
        self._items = to_bytes(name) + b"/"
        folder, slash, last = to_bytes(name).rpartition(b"/")
        self._claims = folder + slash + b"__" + last + b"/"
        self._old_claims = b"__" + self._items

    async def put(self, value: Text) -> None:
        """Append an item to the queue."""
        while not await self._calls.put_if_absent(self._items + b"%016x" % self._random.getrandbits(64), value):
            pass

    async def get(self) -> bytes:
        """Remove and return the next item, waiting if the queue is empty.

        The item is lost if this process dies before handling it; use `work` to avoid that. Once removal has started,
        cancellation is deferred for up to two seconds so that the item can still be returned.
        """
        return await self._with_claim_prefixes(self._remove)

    @asynccontextmanager
    async def work(self, *, ttl: int = 10) -> AsyncIterator[bytes]:
        """Claim the next item, and remove it from the queue if the block succeeds.

            async with client.queue("mails").work() as mail:
                await send(mail)

        If the block raises or is cancelled, the item returns to the queue. If this process dies, it returns after `ttl`
        seconds. Raises LeaseLost if another worker may have received the item before the block finished.
        """
        async with self._calls.lease(ttl) as lease:
            item, claims, revision = await self._with_claim_prefixes(partial(self._claim, lease))
            async with holding(self._calls, claims[0], seen_at=revision, lease=lease):
                yield item.value
            done = await self._calls.txn(
                compare=[mod_revision_of(item.key) == item.mod_revision, *(lease_of(key) == lease for key in claims)],
                success=[delete_op(key) for key in (item.key, *claims)],
            )
            if not done.succeeded:
                raise LeaseLost(f"the item {item.key!r} was changed or removed by another client during processing")

    async def _with_claim_prefixes(self, take: Callable[[Sequence[bytes]], Awaitable[T]]) -> T:
        """Call `take` with the prefixes under which this user can store claims."""
        if self._old_claims != self._claims:
            with suppress(PermissionDenied):
                return await take([self._claims, self._old_claims])
        try:
            return await take([self._claims])
        except PermissionDenied as error:
            error.add_note(f"this queue reads and writes the prefixes {self._items!r} and {self._claims!r}")
            raise

    async def _remove(self, prefixes: Sequence[bytes]) -> bytes:
        while True:
            item, claims = await self._wait_item(prefixes)
            with trio.CancelScope(shield=True) as shield:  # dropping the response would lose the removed item
                async with background() as nursery:
                    nursery.start_soon(_lift, shield)
                    taken = await self._calls.txn(compare=_is_free(item, claims), success=[delete_op(item.key)])
            if taken.succeeded:
                return item.value

    async def _claim(self, lease: Lease, prefixes: Sequence[bytes]) -> tuple[m.KeyValue, list[bytes], int]:
        """Return an item, the keys of our claims on it, and the revision that created them."""
        while True:
            item, claims = await self._wait_item(prefixes)
            puts = [put_op(key, b"", lease=lease) for key in claims]
            claimed = await self._calls.txn(compare=_is_free(item, claims), success=puts)
            if claimed.succeeded:
                return item, claims, revision_of(claimed)

    async def _wait_item(self, prefixes: Sequence[bytes]) -> tuple[m.KeyValue, list[bytes]]:
        """Wait for an unclaimed item. Return it with the keys that would claim it."""
        while True:
            found = {prefix: await self._calls.get(prefix, prefix=True, keys_only=True) for prefix in prefixes}
            claimed = {pair.key.removeprefix(prefix) for prefix in prefixes for pair in found[prefix].kvs}
            if (item := await self._oldest_item(claimed)) is not None:
                return item, [prefix + item.key.removeprefix(self._items) for prefix in prefixes]
            await self._wait_change(prefixes, revision_of(found[prefixes[0]]))

    async def _oldest_item(self, claimed_ids: set[bytes]) -> m.KeyValue | None:
        """Return the oldest unclaimed item, skipping other keys that share the queue's prefix."""

        def is_available(pair: m.KeyValue) -> bool:
            item_id = pair.key.removeprefix(self._items)
            return not pair.lease and _ITEM_ID.fullmatch(item_id) is not None and item_id not in claimed_ids

        read = partial(
            self._calls.get, self._items, prefix=True, sort_order=m.SortOrder.ASCEND, sort_target=m.SortTarget.CREATE
        )
        oldest = await read(limit=len(claimed_ids) + 1)
        item = next(filter(is_available, oldest.kvs), None)
        if item is not None or not oldest.more:
            return item
        for listed in filter(is_available, (await read(keys_only=True)).kvs):
            for pair in (await self._calls.get(listed.key)).kvs:
                if is_available(pair):  # etcd 3.7 omits the lease from `keys_only` responses
                    return pair
        return None

    async def _wait_change(self, prefixes: Sequence[bytes], revision: int) -> None:
        """Wait until an item is added or a claim is released after `revision`."""

        async def wait(prefix: bytes, unwanted: m.FilterType) -> None:
            with suppress(Compacted):  # the caller reads the queue again
                async with self._calls.watch(
                    prefix, prefix=True, start_revision=revision + 1, filters=[unwanted]
                ) as watch:
                    await anext(watch)
            changed.set()

        changed = trio.Event()
        async with background() as nursery:
            nursery.start_soon(wait, self._items, m.FilterType.NODELETE)
            for prefix in prefixes:
                nursery.start_soon(wait, prefix, m.FilterType.NOPUT)
            await changed.wait()


def _is_free(item: m.KeyValue, claims: Sequence[bytes]) -> list[m.Compare]:
    """Return comparisons that hold while the item is unchanged and unclaimed."""
    return [mod_revision_of(item.key) == item.mod_revision, *(create_revision_of(key) == 0 for key in claims)]


async def _lift(shield: trio.CancelScope) -> None:
    """Remove the shield after a grace period."""
    await trio.sleep(_CANCEL_GRACE_SECONDS)
    shield.shield = False
