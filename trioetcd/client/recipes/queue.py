"""Distributed FIFO queues, compatible with `recipe.Queue` in etcd's Go client.

NAME/<id>      an item; items are ordered by create revision
__NAME/<id>    a worker's claim on that item, attached to the worker's lease
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from random import Random
from typing import Final

import trio

from trioetcd.api import messages as m
from trioetcd.client.blocks import background
from trioetcd.client.core.calls import Calls
from trioetcd.client.core.keys import LeaseId, Text, to_bytes
from trioetcd.client.core.txn import create_revision_of, delete_op, mod_revision_of, put_op
from trioetcd.client.errors import Compacted, LeaseLost

_CANCEL_GRACE_SECONDS: Final = 2.0
"""How long `get` defers cancellation while it removes an item."""


class Queue:
    """A distributed FIFO queue; created by `Client.queue`."""

    def __init__(self, calls: Calls, random: Random, name: Text) -> None:
        self._calls = calls
        self._random = random
        self._items = to_bytes(name) + b"/"
        self._claims = b"__" + self._items

    async def put(self, value: Text) -> None:
        """Append an item to the queue."""
        while not await self._calls.put_if_absent(self._items + b"%016x" % self._random.getrandbits(64), value):
            pass

    async def get(self) -> bytes:
        """Remove and return the next item, waiting if the queue is empty.

        The item is lost if this process dies before handling it; use `work` to avoid that. Once removal has started,
        cancellation is deferred for up to two seconds so that the item can still be returned.
        """
        while True:
            pair, revision = await self._next()
            if pair is None:
                await self._wait_change(revision)
                continue
            with trio.CancelScope(shield=True) as shield:  # dropping the response would lose the removed item
                async with background() as nursery:
                    nursery.start_soon(_lift, shield)
                    taken = await self._calls.txn(compare=self._free(pair), success=[delete_op(pair.key)])
            if taken.succeeded:
                return pair.value

    @asynccontextmanager
    async def work(self, *, ttl: int = 10) -> AsyncIterator[bytes]:
        """Claim the next item, and remove it from the queue if the block succeeds.

            async with client.queue("mails").work() as mail:
                await send(mail)

        If the block raises or is cancelled, the item returns to the queue. If this process dies, it returns after `ttl`
        seconds. Raises LeaseLost if another worker may have received the item before the block finished.
        """
        async with self._calls.lease(ttl) as lease:
            item, claim = await self._claim(lease)
            yield item.value
            done = await self._calls.txn(
                compare=[mod_revision_of(item.key) == item.mod_revision, create_revision_of(claim) > 0],
                success=[delete_op(item.key), delete_op(claim)],
            )
            if not done.succeeded:
                raise LeaseLost(f"the item {item.key!r} was changed or removed by another client during processing")

    async def _claim(self, lease: LeaseId) -> tuple[m.KeyValue, bytes]:
        while True:
            pair, revision = await self._next()
            if pair is None:
                await self._wait_change(revision)
                continue
            claim = self._claim_of(pair)
            claimed = await self._calls.txn(compare=self._free(pair), success=[put_op(claim, b"", lease=lease)])
            if claimed.succeeded:
                return pair, claim

    def _claim_of(self, pair: m.KeyValue) -> bytes:
        return self._claims + pair.key[len(self._items) :]

    def _free(self, pair: m.KeyValue) -> list[m.Compare]:
        """Return comparisons that hold while the item is unchanged and unclaimed."""
        return [mod_revision_of(pair.key) == pair.mod_revision, create_revision_of(self._claim_of(pair)) == 0]

    async def _next(self) -> tuple[m.KeyValue | None, int]:
        """Return the oldest unclaimed item, if any, and the revision after which to watch for changes."""
        claims = await self._calls.get(self._claims, prefix=True, keys_only=True)
        assert claims.header is not None, "every range has a header"
        size = len(self._claims)
        taken = {self._items + pair.key[size:] for pair in claims.kvs}
        items = await self._calls.get(
            self._items,
            prefix=True,
            limit=len(taken) + 1,
            sort_order=m.SortOrder.ASCEND,
            sort_target=m.SortTarget.CREATE,
        )
        return next((pair for pair in items.kvs if pair.key not in taken), None), claims.header.revision

    async def _wait_change(self, revision: int) -> None:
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
            nursery.start_soon(wait, self._claims, m.FilterType.NOPUT)
            await changed.wait()


async def _lift(shield: trio.CancelScope) -> None:
    """Remove the shield after a grace period."""
    await trio.sleep(_CANCEL_GRACE_SECONDS)
    shield.shield = False
