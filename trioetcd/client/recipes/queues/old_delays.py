"""Moves the delayed items that 4.0.0 has stored to the keys that `delays` describes.

app/__jobs/~~item/<name>     the item; its name already has the present form, and `unique` is the ID of a lease
app/__jobs/~~claim/<name>    its delay, if attached to that lease or to none; otherwise a claim by a worker of 4.0.0
app/__jobs/~~count/<name>    its delivery counter
"""

from typing import Final

from trioetcd.client.errors import InvalidArgument, NoSpace
from trioetcd.client.log import LOGGER
from trioetcd.client.operations.calls import Calls
from trioetcd.client.operations.txn import delete_op, get_op, lease_of, mod_revision_of, put_op, version_of
from trioetcd.client.recipes.queues.delays import LATER, NAME

OLD: Final = b"~~"
OLD_ITEM: Final = OLD + b"item/"
_MOVES_MAX: Final = 8
"""For each read of the queue, so that its other items need not wait for a long migration."""


async def move_first(calls: Calls, items: bytes, claims: bytes) -> None:
    """Move the items that are due first, apart from those that workers hold."""
    folder, moves = claims + OLD_ITEM, 0
    async for pair in calls.scan(folder, prefix=True, keys_only=True, page_size=4 * _MOVES_MAX):
        if not (name := NAME.fullmatch(pair.key, len(folder))):
            continue
        keys = item_key, claim_key, counter_key = [
            claims + OLD + one + name[0] for one in (b"item/", b"claim/", b"count/")
        ]
        found = await calls.txn(success=[*map(get_op, keys)])
        item, claim, counter = (one.response_range.kvs for one in found.responses)
        lease, count = claim[0].lease if claim else 0, counter[0].version if counter else 0
        if not item or lease not in (0, int(name["unique"], 16)):
            continue
        key = b"%s%s%s-%s-%d" % (items, LATER, name["due"], name["unique"], int(name["attempts"]) + count)
        is_unchanged = [
            mod_revision_of(item_key) == item[0].mod_revision,
            lease_of(claim_key) == lease,
            version_of(counter_key) == count,
        ]
        try:
            await calls.txn(compare=is_unchanged, success=[*map(delete_op, keys), put_op(key, item[0].value)])
        except (NoSpace, InvalidArgument) as error:  # the queue's other items must still be delivered
            LOGGER.warning("the delayed item %r cannot be delivered until it has been moved: %r", item_key, error)
        if (moves := moves + 1) == _MOVES_MAX:
            return
