"""Chooses the keys of new items, and writes them. Keys and operations here are absolute."""

from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from trioetcd.api import messages as m
from trioetcd.client.errors import PermissionDenied
from trioetcd.client.operations.calls import Calls
from trioetcd.client.operations.txn import create_revision_of, get_op, put_op
from trioetcd.client.recipes.deletions import revision_of
from trioetcd.client.recipes.layouts import QueueKeys
from trioetcd.client.recipes.queues import delays
from trioetcd.client.recipes.queues.context import QueueContext
from trioetcd.client.transport.failures import persist


async def next_revision(calls: Calls, keys: QueueKeys) -> int:
    """Return a revision for `QueueKeys.new_item` whose keys sort after every item in the queue.

    `import` keeps the keys of items, whose IDs can then exceed the cluster's revision. New IDs continue after those.
    """
    revision = revision_of(await calls.get(keys.items, count_only=True))
    ahead = m.RangeRequest(keys.new_item(revision, 0), keys.own_range[1], keys_only=True, serializable=True, limit=1)
    ahead.sort_order = m.SortOrder.DESCEND  # cheap, because the range is empty unless items were imported
    while found := (await calls.call(ahead)).kvs:
        if (imported := keys.revision_in(found[0].key)) is not None:
            return imported + 1
        folder, slash, _ = found[0].key.removeprefix(keys.items).partition(b"/")
        ahead.range_end = keys.items + folder + slash  # skip another key, or all of a nested queue
    return revision


async def append(
    queue: QueueContext,
    keys: QueueKeys,
    value: bytes,
    compare: Sequence[m.Compare] = (),
    success: Sequence[m.RequestOp] = (),
) -> m.TxnResponse:
    """Add an item for `keys` to a transaction. It is repeated only if another producer has chosen the same key."""
    while True:
        key = keys.new_item(await next_revision(queue.calls, keys), queue.random.randrange(1, 1000))
        response = await queue.calls.txn(
            compare=[*compare, create_revision_of(key) == 0],
            success=[*success, put_op(key, value)],
            failure=[get_op(key, keys_only=True)],
        )
        if response.succeeded or not response.responses[0].response_range.kvs:
            return response


async def append_to_any(
    queue: QueueContext,
    keys: QueueKeys,
    value: bytes,
    compare: Sequence[m.Compare],
    success: Sequence[m.RequestOp],
    *,
    revision: int,
) -> m.TxnResponse:
    """Like `append`, but the user need not be allowed to read that queue. `revision` is a recent one."""
    with suppress(PermissionDenied):
        return await append(queue, keys, value, compare, success)
    key = keys.new_foreign_item(revision, queue.random.getrandbits(28))
    return await queue.calls.txn(compare=compare, success=[*success, put_op(key, value)])


def new_delayed_key(queue: QueueContext, due: int, attempts: int = 0) -> bytes:
    """Return a key that is unique, so writing it needs no comparison."""
    return queue.keys.item(delays.new_delay(due, attempts, next(queue.state.sequence), queue.random).item_id)


async def restore(queue: QueueContext, key: bytes, value: bytes) -> None:
    """Put an item back under its key, or append it if a slow producer has taken that key."""
    if not await persist(partial(queue.calls.put_if_absent, key, value), queue.random, repeatable=False):
        await persist(partial(append, queue, queue.keys, value), queue.random, repeatable=False)
