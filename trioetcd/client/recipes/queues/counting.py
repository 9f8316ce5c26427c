"""Counts the items that wait for a consumer. It only reads, and transfers no items except those with foreign IDs."""

import itertools
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial

import trio

from trioetcd.api import messages as m
from trioetcd.client.blocks import background
from trioetcd.client.errors import Compacted
from trioetcd.client.operations.calls import Calls
from trioetcd.client.operations.txn import get_op
from trioetcd.client.recipes import layouts
from trioetcd.client.recipes.deletions import revision_of
from trioetcd.client.recipes.layouts import QueueKeys
from trioetcd.client.recipes.queues import delays
from trioetcd.client.recipes.queues.producer import next_revision


async def count_waiting(calls: Calls, keys: QueueKeys) -> int:
    """Count the items that are due and unclaimed, at one revision."""
    while True:
        with suppress(Compacted):
            return await _count(calls, keys, delays.now())


async def _count(calls: Calls, keys: QueueKeys, now: int) -> int:
    # The server counts only the IDs that were issued, because a nested queue's name may begin with zeros too.
    start, end = keys.own_range[0], min(keys.new_item(await next_revision(calls, keys), 0), keys.own_range[1])
    own = await calls.get(start, range_end=end, count_only=True)
    revision = revision_of(own)
    scan, read = partial(calls.scan, revision=revision), partial(calls.get, revision=revision, count_only=True)
    counted, claimed = [(keys.delayed, keys.after_due(now))], set()
    for prefix in keys.claim_prefixes:
        first, last = layouts.claims_range(prefix)
        claimed |= {keys.item(layouts.id_of(claim.key)) async for claim in scan(first, range_end=last) if claim.lease}
        counted.append((old := layouts.old_keys(prefix).item, keys.after_due(now, old)))
    reads = [get_op(first, range_end=last, revision=revision, count_only=True) for first, last in counted]
    due, *olds = (found.response_range.count for found in (await calls.txn(success=reads)).responses)
    count = own.count + due + sum(olds)
    for prefix in itertools.compress(keys.claim_prefixes, olds):
        folder = layouts.old_keys(prefix).claim
        async for claim in scan(folder, range_end=keys.after_due(now, folder)):
            if (delay := layouts.parse_delay(layouts.id_of(claim.key))) and not delay.is_timer(claim.lease):
                claimed.add(layouts.old_keys(prefix, delay.item_id).item)
    # A claim can outlive its item, if another client deletes that.
    included = [key for key in sorted(claimed) if any(first <= key < last for first, last in [(start, end), *counted])]
    count -= sum(found.count for found in await _together([partial(read, key) for key in included]))
    async for pair in scan(end, range_end=keys.foreign_range[1]):
        count += not (pair.lease or pair.key in claimed) and keys.is_item(pair.key)
    return count


async def _together(reads: Sequence[Callable[[], Awaitable[m.RangeResponse]]]) -> list[m.RangeResponse]:
    """Run reads concurrently, and return their responses in order."""
    if len(reads) <= 1:
        return [await read() for read in reads]
    responses: dict[int, m.RangeResponse] = {}
    done = trio.Event()

    async def run(number: int) -> None:
        responses[number] = await reads[number]()
        if len(responses) == len(reads):
            done.set()

    async with background() as nursery:
        for number in range(len(reads)):
            nursery.start_soon(run, number)
        await done.wait()
    return [responses[number] for number in range(len(reads))]
