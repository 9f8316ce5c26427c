"""Migrates the delayed items that 4.0.0 has stored. `layouts` describes both forms.

An item keeps the due time in its ID. It is moved in one transaction, and not while a worker of 4.0.0 holds it. That
worker's own transactions compare the item's revision, so the item never has a worker of each release.
"""

import math
from typing import Final

from trioetcd.client.errors import InvalidArgument, NoSpace
from trioetcd.client.log import LOGGER
from trioetcd.client.operations.calls import Calls
from trioetcd.client.operations.keys import prefix_end
from trioetcd.client.operations.txn import delete_op, get_op, lease_of, mod_revision_of, put_op, version_of
from trioetcd.client.recipes import layouts
from trioetcd.client.recipes.layouts import Delay, QueueKeys

_MOVES_MAX: Final = 8
"""For each read of the queue, so that its other items need not wait for a long migration."""
_PAGE_SIZE: Final = 16


async def migrate(calls: Calls, keys: QueueKeys, claims: bytes, limit: float = _MOVES_MAX) -> float:
    """Move up to `limit` items from under one of `keys.claim_prefixes`, earliest first.

    Return a time before which none of the remaining ones is due. It is infinite if no more can be moved now.
    """
    start = folder = layouts.old_keys(claims).item
    moves = 0
    while True:
        # Not a scan, which fails if its revision is compacted.
        page = await calls.get(start, range_end=prefix_end(folder), keys_only=True, limit=_PAGE_SIZE)
        for pair in page.kvs:
            if (delay := layouts.parse_delay(pair.key.removeprefix(folder))) is None:
                continue
            if moves >= limit:
                return delay.due
            try:
                moves += await _move(calls, keys, claims, delay)
            except (NoSpace, InvalidArgument) as error:  # the queue's other items must still be delivered
                LOGGER.warning("the delayed item %r cannot be delivered until it has been moved: %r", pair.key, error)
                if isinstance(error, NoSpace):
                    return math.inf
        if not page.more:
            return math.inf
        start = page.kvs[-1].key + b"\0"


async def _move(calls: Calls, keys: QueueKeys, claims: bytes, delay: Delay) -> bool:
    """Return False if a worker holds the item."""
    old = layouts.old_keys(claims, delay.item_id)
    found = await calls.txn(success=[*map(get_op, old)])
    item, claim, counter = (result.response_range.kvs for result in found.responses)
    lease, deliveries = claim[0].lease if claim else 0, counter[0].version if counter else 0
    if not delay.is_timer(lease):
        return False
    if item:
        key = keys.item(delay._replace(attempts=delay.attempts + deliveries).item_id)
        is_unchanged = [
            mod_revision_of(old.item) == item[0].mod_revision,
            lease_of(old.claim) == lease,
            version_of(old.counter) == deliveries,
        ]
        await calls.txn(compare=is_unchanged, success=[*map(delete_op, old), put_op(key, item[0].value)])
    return True
