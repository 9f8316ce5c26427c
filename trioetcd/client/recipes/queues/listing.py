"""Lists the items of a queue with their values and states. It only reads."""

from collections import deque
from dataclasses import dataclass, field, replace
from datetime import datetime
from functools import cached_property
from typing import Final, Literal

from trioetcd.api import messages as m
from trioetcd.client.operations.keys import to_int
from trioetcd.client.operations.scan import Scan
from trioetcd.client.operations.txn import get_op
from trioetcd.client.operations.values import ValueType, decode_value
from trioetcd.client.recipes import layouts
from trioetcd.client.recipes.deletions import revision_of
from trioetcd.client.recipes.queues import delays
from trioetcd.client.recipes.queues.context import QueueContext
from trioetcd.client.recipes.queues.inventory import Inventory, old_keys_of, read_all, read_claims

_SORTED_MAX: Final = 200
"""Sorting all foreign items would make the first page read the whole queue."""


@dataclass(frozen=True, kw_only=True)
class QueueItem[V = bytes]:
    """An item as it was when `Queue.items` read it.

    Attributes:
        id: The last part of the item's key. An item gets a new one when it is retried with `retry_after`, or moved.
        state: "claimed" if a worker is processing it, "delayed" if it is not yet due, and otherwise "waiting".
        attempts: How many times `Queue.claim` has delivered it, including the current time.
        due: When its delay ends or ended, or None if it has had none.
        worker: The worker of a claimed item, as `HOST pid N`, or else None. 4.0.0 left it empty.
        lease: The ID of that worker's lease, or else 0. Revoking it returns the item to the queue.
    """

    id: str
    state: Literal["waiting", "delayed", "claimed"]
    attempts: int
    due: datetime | None
    worker: str | None
    lease: int
    _pair: m.KeyValue = field(repr=False, hash=False)  # with its absolute key
    _namespace: bytes = field(repr=False, compare=False)
    _value_type: ValueType[V] | None = field(repr=False, compare=False)

    @cached_property
    def value(self) -> V:
        """The value that was put. Raises InvalidValue if it does not decode; the item can still be removed."""
        return decode_value(replace(self._pair, key=self._pair.key.removeprefix(self._namespace)), self._value_type)


def worker_of(claim: m.KeyValue) -> str:
    return claim.value.decode(errors="surrogateescape")


class ItemScan[V = bytes](Scan[QueueItem[V]]):
    """The claimed items from the oldest claim to the newest, and then the others in the order of delivery."""

    def __init__(self, queue: QueueContext, value_type: ValueType[V] | None, page_size: int) -> None:
        super().__init__(get=queue.calls.call, request=m.RangeRequest(), page_size=to_int(page_size, "page_size"))
        self._queue, self._calls, self._keys = queue, queue.calls, queue.keys
        self._value_type = value_type
        self._page_size = page_size
        self._now = 0
        self._inventory: Inventory | None = None
        self._claims: dict[bytes, m.KeyValue] = {}
        self._unread: deque[bytes] = deque()  # the keys of the next items, which a cancelled read must not lose

    async def _read_page(self) -> None:
        if not self._pairs:  # or else another task read the page while this one waited for its turn
            with self._queue.explaining_permissions():
                await self._read_items()

    async def _read_items(self) -> None:
        inventory = self._inventory or await self._start()
        if not self._unread:
            if not (taken := await inventory.take(self._page_size)):
                raise StopAsyncIteration
            self._unread.extend(pair.key for pair in taken if pair.key not in self._claims)
        page = [self._unread[index] for index in range(min(self._page_size, len(self._unread)))]
        reads = [[key, *self._counters_of(key)] for key in page]
        ops = [get_op(key, revision=self.revision) for group in reads for key in group]
        responses = iter(await read_all(self._calls, ops))
        for group in reads:
            self._unread.popleft()
            item, *counters = (next(responses).kvs for _ in group)
            if item and not item[0].lease:
                self._pairs.append(self._describe(item[0], max((c[0].version for c in counters if c), default=0)))

    async def _start(self) -> Inventory:
        calls, keys = self._calls, self._keys
        revision, now = revision_of(await calls.get(keys.items, count_only=True)), delays.now()
        self._claims = await read_claims(calls, keys, now, revision)
        self._unread.extend(self._claims)
        self.revision, self._now = revision, now
        self._inventory = Inventory(calls, keys, now, revision=revision, sorted_max=_SORTED_MAX)
        return self._inventory

    def _counters_of(self, key: bytes) -> list[bytes]:
        old = old_keys_of(self._keys, key)
        return [old.counter] if old else self._keys.all_counters(layouts.id_of(key))

    def _describe(self, pair: m.KeyValue, deliveries: int) -> QueueItem[V]:
        item_id, claim = layouts.id_of(pair.key), self._claims.get(pair.key)
        delay = layouts.parse_delay(item_id)
        return QueueItem(
            id=item_id.decode(),
            state="claimed" if claim else "delayed" if delay and delay.due > self._now else "waiting",
            attempts=deliveries + (delay.attempts if delay else 0),
            due=delays.as_datetime(delay.due) if delay else None,
            worker=worker_of(claim) if claim else None,
            lease=claim.lease if claim else 0,
            _pair=pair,
            _namespace=self._queue.namespace,
            _value_type=self._value_type,
        )
