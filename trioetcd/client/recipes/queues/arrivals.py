"""Waits for an item to be added, released or due.

An idle consumer watches the items and the claims. It learns from those events that another consumer has taken an item,
and then sends no request. If it tries too and loses, it continues with the same watches.
"""

import math
from contextlib import suppress
from typing import Final

import trio

from trioetcd.client.blocks import background
from trioetcd.client.errors import Compacted
from trioetcd.client.recipes import layouts
from trioetcd.client.recipes.queues import delays
from trioetcd.client.recipes.queues.backlog import Listing
from trioetcd.client.recipes.queues.context import QueueContext
from trioetcd.client.transport.failures import persist
from trioetcd.util.bounded import put_bounded

_TAKEN_MAX: Final = 256
_FREE_MAX: Final = 32


class Arrivals:
    """The watches of one idle consumer, from its first `wait` until `close`.

    They are tasks of the client. In the consumer's own nursery, a watch's failure could interrupt the removal of an
    item, and lose it.
    """

    def __init__(self, queue: QueueContext, lease: int | None) -> None:
        self._queue, self._lease = queue, lease
        self._changes = _Changes(0)
        self._watching: trio.CancelScope | None = None

    def close(self) -> None:
        if self._watching is not None:
            self._watching.cancel()

    async def wait(self, listing: Listing, *, delay_seconds: float) -> bool:
        """Wait until an item is available after `listing`, and still seems unclaimed after a delay.

        Return False if the wait has ended only because the queue must be read again.
        """
        if self._watching is None or self._changes.has_ended or listing.revision < self._changes.read_revision:
            self._start(listing.revision)
        changes = self._changes
        changes.forget_until(listing.revision)
        async with background() as nursery:
            nursery.start_soon(self._read_later, listing, changes)
            while not changes.is_outdated:
                if not changes.has_due:
                    await changes.wait()
                    continue
                await trio.sleep(delay_seconds)
                if changes.has_due:
                    break
        if changes.error is not None:
            raise changes.error
        return changes.has_due

    def _start(self, revision: int) -> None:
        self.close()
        self._watching, self._changes = scope, changes = trio.CancelScope(), _Changes(revision)
        keys, tasks = self._queue.keys, self._queue.channel.tasks

        async def run() -> None:
            try:
                with scope, suppress(Compacted):
                    async with background() as nursery:
                        for prefix in keys.claim_prefixes:
                            nursery.start_soon(self._follow_claims, prefix, revision, changes)
                        await self._follow_items(revision, changes)
            except Exception as error:  # noqa: BLE001 # raised in the consumer
                changes.error = error
            finally:
                changes.end()

        if tasks.is_over:
            changes.end()
        else:
            tasks.start_soon(run)

    async def _follow_items(self, revision: int, changes: _Changes) -> None:
        keys = self._queue.keys
        async with self._queue.calls.watch(keys.items, prefix=True, start_revision=revision + 1) as watch:
            async for event in watch:
                if keys.is_item(event.key):
                    changes.record(layouts.id_of(event.key), event.kv.mod_revision, is_free=not event.is_delete)

    async def _follow_claims(self, prefix: bytes, revision: int, changes: _Changes) -> None:
        old_start = layouts.deliveries_range(prefix)[1]
        async with self._queue.calls.watch(prefix, prefix=True, start_revision=revision + 1) as watch:
            async for event in watch:
                if event.kv.lease == self._lease:  # see `Consumer._read`
                    changes.outdate(event.kv.mod_revision)
                elif layouts.is_item_id(item_id := event.key.removeprefix(prefix)):
                    changes.record(item_id, event.kv.mod_revision, is_free=not event.kv.lease)
                elif event.key >= old_start:  # a delayed item of 4.0.0 may need to be migrated
                    changes.outdate(event.kv.mod_revision)

    async def _read_later(self, listing: Listing, changes: _Changes) -> None:
        """Read the next due times once, shortly before one of them may be needed. The watches add later changes."""
        while delays.now() < listing.none_due_until:  # noqa: ASYNC110 # the wall clock can jump
            await trio.sleep(delays.nap_seconds(listing.none_due_until))
        keys = self._queue.keys
        start, end = keys.after_due(listing.read_at), keys.delayed_range[1]

        async def read() -> None:
            async for pair in self._queue.calls.scan(start, range_end=end, keys_only=True, page_size=_FREE_MAX + 1):
                if keys.is_item(pair.key):
                    changes.add_free(item_id := layouts.id_of(pair.key), pair.mod_revision)
                    if layouts.due_of(item_id) >= changes.complete_until:
                        return

        try:
            await persist(read, self._queue.random, repeatable=True)  # like the watches, it outlasts an outage
        except Compacted:
            changes.end()


class _Changes:
    """Merges the events of several watches, which arrive in no common order. It may wrongly call an item free."""

    def __init__(self, revision: int) -> None:
        self.read_revision = revision
        """The revision of the consumer's last listing. Only later events matter."""
        self.complete_until = math.inf
        """When the first item that did not fit into `_free` is due."""
        self.has_ended = False
        self.error: Exception | None = None
        self._free: dict[bytes, int] = {}  # the revisions of the unclaimed items that are due first
        self._taken: dict[bytes, int] = {}
        self._dropped_revision = 0  # the latest one that did not fit into `_free`
        self._outdated_revision = 0
        self._changed = trio.lowlevel.ParkingLot()

    @property
    def is_outdated(self) -> bool:
        return self.has_ended or self._outdated_revision > self.read_revision

    @property
    def has_due(self) -> bool:
        return self._first_due() <= delays.now()

    def forget_until(self, revision: int) -> None:
        """Drop the changes that a new listing reflects."""
        self.read_revision = revision
        self._free = {item_id: freed for item_id, freed in self._free.items() if freed > revision}
        self._taken = {item_id: taken for item_id, taken in self._taken.items() if taken > revision}
        if self._dropped_revision <= revision:
            self.complete_until = math.inf

    def record(self, item_id: bytes, revision: int, *, is_free: bool) -> None:
        if revision <= self.read_revision:
            return
        if is_free:
            self.add_free(item_id, revision)
            return
        if self._free.get(item_id, 0) <= revision:
            self._free.pop(item_id, None)
        put_bounded(self._taken, item_id, max(revision, self._taken.get(item_id, 0)), _TAKEN_MAX)

    def add_free(self, item_id: bytes, revision: int) -> None:
        if self._taken.get(item_id, 0) >= revision:
            return
        self._free[item_id] = max(revision, self._free.get(item_id, 0))
        if len(self._free) > _FREE_MAX:
            last = max(self._free, key=layouts.due_of)
            self._dropped_revision = max(self._dropped_revision, self._free.pop(last))
            self.complete_until = min(self.complete_until, layouts.due_of(last))
        self._changed.unpark()

    def outdate(self, revision: int) -> None:
        self._outdated_revision = max(self._outdated_revision, revision)
        self._changed.unpark()

    def end(self) -> None:
        self.has_ended = True
        self._changed.unpark()

    async def wait(self) -> None:
        """Wait for a change, or until the clock should be checked again."""
        with trio.move_on_after(delays.nap_seconds(self._first_due())):
            await self._changed.park()

    def _first_due(self) -> float:
        return min([self.complete_until, *map(layouts.due_of, self._free)])
