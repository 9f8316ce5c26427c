"""Counts the items of a queue. It only reads, and leaves the counting of long runs of items to the server."""

from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime
from typing import Final

from trioetcd.client.errors import Compacted
from trioetcd.client.operations.calls import Calls
from trioetcd.client.operations.txn import get_op
from trioetcd.client.recipes import layouts
from trioetcd.client.recipes.deletions import revision_of
from trioetcd.client.recipes.layouts import QueueKeys
from trioetcd.client.recipes.queues import delays
from trioetcd.client.recipes.queues.inventory import (
    ItemCursor,
    delayed_end,
    delayed_folders,
    end_of_run,
    read_all,
    read_claims,
)
from trioetcd.client.recipes.queues.listing import worker_of

_NEXT_DUE_KEYS: Final = 8
"""The first keys of a range may be claimed, or no items."""


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueStatistics:
    """The state of a queue at one revision, from `Queue.statistics`. Each item is in exactly one of the numbers.

    Attributes:
        waiting: The number of items that are due and have no worker.
        delayed: The number of items that are not yet due, by this host's clock.
        claimed: The number of items that workers are processing.
        workers: The worker of each claimed item, as `HOST pid N`, with the oldest claim first. 4.0.0 left it empty.
        next_due: When the first delayed item is due, or None if there is none.
        revision: The revision that was read. `==` ignores it.
    """

    waiting: int = 0
    delayed: int = 0
    claimed: int = 0
    workers: tuple[str, ...] = ()
    next_due: datetime | None = None
    revision: int = field(default=0, compare=False)


async def read_statistics(calls: Calls, keys: QueueKeys, *, with_next_due: bool = True) -> QueueStatistics:
    """Read the state of a queue, usually in three to six requests. `calls` must have no namespace."""
    while True:
        with suppress(Compacted):
            return await _read(calls, keys, delays.now(), with_next_due=with_next_due)


async def _read(calls: Calls, keys: QueueKeys, now: int, *, with_next_due: bool) -> QueueStatistics:
    waiting, revision = await _count_undelayed(calls, keys)
    claims = await read_claims(calls, keys, now, revision)
    folders, reads = delayed_folders(keys), []
    first_keys = {"keys_only": True, "limit": _NEXT_DUE_KEYS} if with_next_due else {"count_only": True}
    for folder in folders:
        boundary, end = keys.after_due(now, folder), delayed_end(keys, folder)
        reads.append(get_op(folder, range_end=boundary, revision=revision, count_only=True))
        reads.append(get_op(boundary, range_end=end, revision=revision, **first_keys))
    reads += [get_op(key, revision=revision, count_only=True) for key in claims]
    responses = await read_all(calls, reads)
    ranges, items = responses[: 2 * len(folders)], responses[2 * len(folders) :]
    claimed = [key for key, found in zip(claims, items, strict=True) if found.count]
    # A worker whose clock is ahead can hold an item that is not yet due here.
    early = sum(layouts.due_of(layouts.id_of(key)) > now for key in claimed)
    later = (pair.key for found in ranges[1::2] for pair in found.kvs if pair.key not in claims)
    next_due = min(filter(None, (layouts.due_of(layouts.id_of(key)) for key in later)), default=None)
    return QueueStatistics(
        waiting=waiting + sum(found.count for found in ranges[::2]) - (len(claimed) - early),
        delayed=sum(found.count for found in ranges[1::2]) - early,
        claimed=len(claimed),
        workers=tuple(worker_of(claims[key]) for key in claimed),
        next_due=None if next_due is None else delays.as_datetime(next_due),
        revision=revision,
    )


async def _count_undelayed(calls: Calls, keys: QueueKeys) -> tuple[int, int]:
    """Return the number of items without a delay, claimed or not, and the revision that was read."""
    cursor = ItemCursor(calls, keys, keys.items, (keys.own_range[0], keys.foreign_range[1]), revision=0)
    count = revision = 0
    while (request := cursor.request) is not None:
        page = await cursor.read()
        request.revision = revision = revision or revision_of(page)
        count += sum(map(cursor.is_item, page.kvs))
        if end := end_of_run(keys, page):
            count += (await calls.get(page.kvs[-1].key, range_end=end, revision=revision, count_only=True)).count - 1
        cursor.advance(page, end)
    return count, revision
