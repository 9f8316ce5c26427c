"""Moves the unclaimed items of a queue to another one.

Each item is deleted and written in one nested transaction, which compares its revision and its claims. So no request
can lose or duplicate an item, even if it arrives late or twice, and an interrupted move leaves nothing to clean up.
"""

import math
from collections.abc import Sequence
from typing import Final

from trioetcd.api import messages as m
from trioetcd.client.batches import write_in_parts
from trioetcd.client.errors import InvalidArgument
from trioetcd.client.operations.txn import get_op, put_op, txn_op
from trioetcd.client.recipes import layouts
from trioetcd.client.recipes.deletions import revision_of
from trioetcd.client.recipes.layouts import QueueKeys
from trioetcd.client.recipes.queues import delays
from trioetcd.client.recipes.queues.consumer import deletions, is_unclaimed
from trioetcd.client.recipes.queues.context import QueueContext
from trioetcd.client.recipes.queues.inventory import Inventory, read_all
from trioetcd.client.recipes.queues.old_delays import migrate
from trioetcd.client.recipes.queues.producer import next_revision

_BATCH_ITEMS_MIN, _BATCH_ITEMS_MAX = 8, 64
_BATCH_BYTES_MAX: Final = 256 << 10
"""Batches start small, and follow the size of the values, which only reading them shows."""


class Move:
    """One call of `Queue.move_all`. After an error, `count` has the moves that were confirmed."""

    def __init__(self, queue: QueueContext, destination: QueueKeys) -> None:
        if destination.name == queue.keys.name:
            raise ValueError(f"the queue {destination.name!r} cannot be moved to itself")
        self._queue, self._destination = queue, destination
        self._now = 0
        self._id_revision = 0  # in the IDs of the last batch
        self.count = 0

    async def run(self) -> int:
        calls, keys = self._queue.calls, self._queue.keys
        for prefix in keys.claim_prefixes:
            await migrate(calls, keys, prefix, math.inf)
        # Later items stay, or this would never end if the destination's workers set the items aside again.
        revision, self._now = revision_of(await calls.get(keys.items, count_only=True)), delays.now()
        inventory, size = Inventory(calls, keys, self._now), _BATCH_ITEMS_MIN
        while listed := await inventory.take(size):
            reads = [get_op(pair.key) for pair in listed if pair.mod_revision <= revision and keys.is_item(pair.key)]
            items = [pair for found in await read_all(calls, reads) for pair in found.kvs]
            if items := [item for item in items if item.mod_revision <= revision]:
                await write_in_parts(self._send, items)
            largest = max((len(item.value) for item in items), default=0)
            size = max(min(2 * size, _BATCH_ITEMS_MAX, _BATCH_BYTES_MAX // (largest + 1)), 1)
        return self.count

    async def _send(self, items: Sequence[m.KeyValue]) -> None:
        """The transaction is repeated only if a producer has chosen one of the same keys."""
        queue, destination = self._queue, self._destination
        while True:
            self._id_revision = max(await next_revision(queue.calls, destination), self._id_revision + 1)
            first = queue.random.randrange(1, 1000 - len(items))
            *new_keys, end = (destination.new_item(self._id_revision, first + index) for index in range(len(items) + 1))
            are_unused = m.Compare(target=m.CompareTarget.CREATE, key=new_keys[0], range_end=end, create_revision=0)
            moves = [*map(self._move, items, new_keys, strict=True)]
            try:
                response = await queue.calls.txn(compare=[are_unused], success=moves)
            except InvalidArgument as error:
                if len(items) == 1:
                    error.add_note(f"the item {items[0].key!r} cannot be moved; remove it to move those after it")
                raise
            if response.succeeded:
                self.count += sum(bool(op.response_txn and op.response_txn.succeeded) for op in response.responses)
                return

    def _move(self, item: m.KeyValue, key: bytes) -> m.RequestOp:
        queue = self._queue
        if (due := layouts.due_of(layouts.id_of(item.key))) > self._now:
            key = self._destination.item(delays.new_delay(due, 0, next(queue.state.sequence), queue.random).item_id)
        writes = [*deletions(queue.keys, item), put_op(key, item.value)]
        return txn_op(m.TxnRequest(is_unclaimed(queue.keys, item), writes))
