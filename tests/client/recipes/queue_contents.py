"""Fills queues faster than producers do, and in the ways of other producers. All names are absolute."""

from itertools import batched

from trioetcd.client import put_op
from trioetcd.client.recipes import layouts
from trioetcd.client.recipes.layouts import Delay, QueueKeys
from trioetcd.client.recipes.queues import delays

HOUR = 3600
KEY_OF = {
    "own": lambda keys, number: keys.new_item(1 + number // 100, 1 + number % 100),
    "imported": lambda keys, number: keys.new_item(10**9 + number, 1),
    "go": lambda keys, number: b"%s%d" % (keys.items, 1_800_000_000_000_000_000 + number * 10**9),
    "set aside": lambda keys, number: keys.new_foreign_item(1 + number // 100, number),
    "due": lambda keys, number: keys.item(Delay(1 + number, b"1", 0).item_id),
    "delayed": lambda keys, number: keys.item(Delay(9 * 10**15 + number, b"1", 0).item_id),
    "old": lambda keys, number: layouts.old_keys(keys.claims, Delay(9 * 10**15 + number, b"1", 0).item_id).item,
}


async def write(client, pairs):
    for batch in batched(pairs, 128, strict=False):
        await client.txn(success=[put_op(*pair) for pair in batch])


async def fill(client, name, count, kind="own"):
    """Write items whose values are their positions."""
    keys = QueueKeys(name.encode())
    await write(client, ((KEY_OF[kind](keys, number), str(number)) for number in range(count)))


async def put_old(client, name, value, *, seconds=HOUR, worker=0, deliveries=0):
    """Store a delayed item as 4.0.0 did, and return its keys. `worker` is the lease of a worker that holds it."""
    timer = (await client.lease_grant(HOUR)).ID
    item_id = Delay(delays.due_after(seconds), b"%x" % timer, 1).item_id
    old = layouts.old_keys(QueueKeys(name.encode()).claims, item_id)
    await client.put(old.item, value)
    if worker or seconds:
        await client.put(old.claim, lease=worker or timer)
    for _ in range(deliveries):
        await client.put(old.counter)
    return old


async def values(queue):
    return [item.value async for item in queue.items()]
