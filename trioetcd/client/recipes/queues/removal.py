"""Deletes items that no worker has: one for `remove`, or all for `clear`.

`clear` deletes in a few large transactions, because `undo` must name each revision. A range from the first to the last
would also contain the jobs that workers finished in between, and undoing it would repeat them.

One transaction cannot name each item of a long queue. So it has a nested transaction for each of the first items,
which workers may be taking, and one for each run of the others. A run is a range in which a scan has found only items.
If a worker has reached a run after all, that part fails, and another round deletes the rest.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import batched
from typing import Final, NamedTuple

from trioetcd.api import messages as m
from trioetcd.client.batches import write_in_parts
from trioetcd.client.errors import EtcdError
from trioetcd.client.operations.calls import Calls
from trioetcd.client.operations.txn import create_revision_of, delete_op, lease_of, mod_revision_of, txn_op
from trioetcd.client.recipes import layouts
from trioetcd.client.recipes.deletions import revision_of
from trioetcd.client.recipes.layouts import QueueKeys
from trioetcd.client.recipes.queues import delays
from trioetcd.client.recipes.queues.consumer import deletions, is_unclaimed
from trioetcd.client.recipes.queues.inventory import (
    ItemCursor,
    delayed_end,
    delayed_folders,
    old_keys_of,
    read_claims,
    stem_of,
)
from trioetcd.client.transport.failures import Meaning, meaning_of

_HEAD_ITEMS: Final = 512
"""Consumers choose among the first 128 unclaimed items, and advance while the transaction is on its way."""
_RUN_ITEMS_MAX: Final = 10_000
_PART_COST_MIN: Final = 10
_TRANSACTION_COST_MAX: Final = 25_000
"""A part costs its number of items, or the minimum. etcd applies no other write meanwhile, for about 0.4 s."""
_NESTED_MAX: Final = 32
"""The levels of a nested transaction share the 128 operations of `--max-txn-ops`."""


async def remove_item(calls: Calls, keys: QueueKeys, item: m.KeyValue, attempts: int) -> bool:
    """Delete an item unless it has changed or a worker has it. Return whether it was deleted."""
    if keys.is_item(item.key):
        return (await calls.txn(compare=is_unclaimed(keys, item), success=deletions(keys, item))).succeeded
    old, delay = old_keys_of(keys, item.key), layouts.parse_delay(layouts.id_of(item.key))
    if old is None or delay is None:
        raise ValueError(f"the item {item.key!r} does not belong to the queue {keys.name!r}")
    # A consumer may have migrated it since it was listed. Its new key is unique, whatever its revision.
    moved = m.KeyValue(keys.item(delay._replace(attempts=attempts).item_id))
    is_there = [
        create_revision_of(moved.key) > 0,
        *(lease_of(key) == 0 for key in keys.all_claims(layouts.id_of(moved.key))),
    ]
    for request in _old_deletion(old, item), m.TxnRequest(is_there, deletions(keys, moved)):
        if _deleted(await calls.call(request)):
            return True
    return False


def _old_deletion(old: layouts.OldKeys, item: m.KeyValue) -> m.TxnRequest:
    """Delete an item of 4.0.0 unless a worker has it. A running timer stays, so `undo` need not restore it."""
    delay = layouts.parse_delay(layouts.id_of(item.key))
    assert delay is not None
    is_unchanged = mod_revision_of(item.key) == item.mod_revision
    writes = [delete_op(old.item), delete_op(old.counter)]
    without_timer = m.TxnRequest([is_unchanged, lease_of(old.claim) == 0], [*writes, delete_op(old.claim)])
    has_timer = lease_of(old.claim) == int(delay.unique, 16) % 2**64
    return m.TxnRequest([is_unchanged, has_timer], writes, [txn_op(without_timer)])


def _deleted(response: m.TxnResponse) -> int:
    """Return the number of items that a part has deleted. They are always its first operation."""
    if not response.responses:
        return 0
    first = response.responses[0]
    return _deleted(first.response_txn) if first.response_txn is not None else first.response_delete_range.deleted


@dataclass
class _Run:
    start: bytes
    last: m.KeyValue
    count: int = 1


class _Part(NamedTuple):
    request: m.TxnRequest
    run_items: int = 0
    """An upper bound, or 0 for a single item."""


class Clearing:
    """Deletes the unclaimed items that were in a queue at a revision. After an error, it shows what it has done.

    The counters stay, because no copy can restore a version. Consumers delete them when they find the queue empty.
    """

    def __init__(self, calls: Calls, keys: QueueKeys, revision: int) -> None:
        self._calls, self._keys, self._revision = calls, keys, revision
        self.count = 0
        self.revisions: list[int] = []
        """Those that have deleted items. They contain nothing else."""
        self.prefixes = [keys.items]
        """Every deleted key has one of these."""
        self.is_in_doubt = False
        """True if the last transaction may have deleted further items."""

    async def run(self) -> int:
        head_items = _HEAD_ITEMS
        while not await self._delete(await self._plan(head_items)):
            head_items *= 4  # in the end, no run is left
        return self.count

    async def _plan(self, head_items: int) -> list[_Part]:
        keys, parts = self._keys, []
        ranges = [(keys.items, keys.own_range), (keys.items, keys.foreign_range), (keys.delayed, keys.delayed_range)]
        scanned = [(folder, span, runs) for folder, span in ranges if (runs := await self._read_runs(folder, span))]
        old_parts = await self._plan_old()
        # The scans can take seconds, so the claims and the first items are read after them.
        claims = await read_claims(self._calls, keys, delays.now())
        claimed_ids = sorted(map(layouts.id_of, claims))
        for folder, span, runs in scanned:
            head, rest = await self._read_head(folder, span, head_items + len(claims))
            unclaimed = (item for item in head if item.key not in claims)
            parts += [_Part(m.TxnRequest(is_unclaimed(keys, item), [delete_op(item.key)])) for item in unclaimed]
            for run in runs:
                for start, end in _between(max(run.start, rest), run.last.key + b"\0", folder, claimed_ids):
                    parts.append(_Part(self._run_deletion(folder, start, end, run.last), run.count))
        return sorted(parts, key=lambda part: bool(part.run_items)) + old_parts

    async def _read_runs(self, folder: bytes, span: tuple[bytes, bytes]) -> list[_Run]:
        cursor = ItemCursor(self._calls, self._keys, folder, span, revision=0)
        runs: list[_Run] = []
        stem = None  # of the run that the next item may continue
        while cursor.request is not None:
            page = await cursor.read()
            for pair in page.kvs:
                if not self._is_selected(cursor, pair):
                    stem = None
                elif stem is not None and pair.key.startswith(stem) and runs[-1].count < _RUN_ITEMS_MAX:
                    runs[-1].last = pair
                    runs[-1].count += 1
                else:
                    runs.append(_Run(pair.key, pair))
                    stem = stem_of(self._keys, pair.key)
            cursor.advance(page)
        return runs

    async def _read_head(
        self, folder: bytes, span: tuple[bytes, bytes], count: float
    ) -> tuple[list[m.KeyValue], bytes]:
        """Return the first items of a range, and the key at which the rest of the range starts."""
        cursor, items = ItemCursor(self._calls, self._keys, folder, span, revision=0), list[m.KeyValue]()
        while cursor.request is not None:
            page = await cursor.read()
            items += (pair for pair in page.kvs if self._is_selected(cursor, pair))
            cursor.advance(page)
            if len(items) > count:
                return items[: int(count)], items[int(count)].key
        return items, span[1]

    async def _plan_old(self) -> list[_Part]:
        """Migrating them first would need space, and a full cluster is a reason to clear a queue."""
        keys, parts = self._keys, []
        for claims, folder in zip(keys.claim_prefixes, delayed_folders(keys)[1:], strict=True):
            items, _ = await self._read_head(folder, (folder, delayed_end(keys, folder)), float("inf"))
            parts += [_Part(_old_deletion(layouts.old_keys(claims, layouts.id_of(item.key)), item)) for item in items]
            if items and (prefix := layouts.deliveries_range(claims)[1]) not in self.prefixes:
                self.prefixes.append(prefix)
        return parts

    def _is_selected(self, cursor: ItemCursor, pair: m.KeyValue) -> bool:
        return pair.mod_revision <= self._revision and cursor.is_item(pair)

    def _run_deletion(self, folder: bytes, start: bytes, end: bytes, last: m.KeyValue) -> m.TxnRequest:
        """A member refuses to compare every item. The last one keeps a delayed request from deleting them again."""
        compare = [mod_revision_of(last.key) == last.mod_revision]
        for prefix in self._keys.claim_prefixes:
            first_claim, claims_end = (prefix + key.removeprefix(folder) for key in (start, end))
            compare.append(m.Compare(target=m.CompareTarget.LEASE, key=first_claim, range_end=claims_end, lease=0))
        return m.TxnRequest(compare, [delete_op(start, range_end=end)])

    async def _delete(self, parts: Sequence[_Part]) -> bool:
        """Return whether every run was deleted. A single item fails only if it is no longer this call's to delete."""
        is_complete = True

        async def send(batch: Sequence[_Part]) -> None:
            nonlocal is_complete
            ops, depth = [txn_op(part.request) for part in batch], 1
            while len(ops) > _NESTED_MAX:
                groups = batched(ops, _NESTED_MAX, strict=False)
                ops, depth = [txn_op(m.TxnRequest(success=[*group])) for group in groups], depth + 1
            results = [response := await self._commit(ops)]
            for _ in range(depth):
                results = [
                    op.response_txn for result in results for op in result.responses if op.response_txn is not None
                ]
            if deleted := sum(map(_deleted, results)):
                self.count += deleted
                self.revisions.append(revision_of(response))
            is_complete &= all(result.succeeded for part, result in zip(batch, results, strict=True) if part.run_items)

        for batch in _batches(parts):
            await write_in_parts(send, batch)
        return is_complete

    async def _commit(self, ops: Sequence[m.RequestOp]) -> m.TxnResponse:
        self.is_in_doubt = True  # also after a cancellation
        try:
            response = await self._calls.txn(success=ops)
        except EtcdError as error:
            self.is_in_doubt = meaning_of(error) is Meaning.UNKNOWN
            raise
        self.is_in_doubt = False
        return response


def _between(start: bytes, end: bytes, folder: bytes, claimed_ids: Sequence[bytes]) -> Iterator[tuple[bytes, bytes]]:
    """Split a range of items into those between the claimed ones."""
    for key in (folder + item_id for item_id in claimed_ids):
        if start <= key < end:
            if start < key:
                yield start, key
            start = key + b"\0"
    if start < end:
        yield start, end


def _batches(parts: Sequence[_Part]) -> Iterator[list[_Part]]:
    batch, total = list[_Part](), 0
    for part in parts:
        cost = max(part.run_items, _PART_COST_MIN)
        if batch and total + cost > _TRANSACTION_COST_MAX:
            yield batch
            batch, total = [], 0
        batch.append(part)
        total += cost
    if batch:
        yield batch
