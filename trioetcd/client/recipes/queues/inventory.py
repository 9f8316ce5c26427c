"""Reads the keys of a queue's items and claims, for the modules that inspect or empty it. It writes nothing.

Other keys can lie between the items: a nested queue such as `jobs/failed`, a lock with the queue's name, or anything
else that an application has put there. A nested folder costs at most one page.
"""

import heapq
import math
from collections import deque
from collections.abc import Sequence
from dataclasses import replace
from itertools import batched
from operator import attrgetter
from typing import Final, NamedTuple

from trioetcd.api import messages as m
from trioetcd.client.batches import write_in_parts
from trioetcd.client.operations.calls import Calls
from trioetcd.client.operations.keys import FROM_KEY, prefix_end
from trioetcd.client.operations.paging import Paging
from trioetcd.client.operations.txn import get_op
from trioetcd.client.recipes import layouts
from trioetcd.client.recipes.deletions import revision_of
from trioetcd.client.recipes.layouts import QueueKeys

PAGE_KEYS_MIN: Final = 32
_PAGE_KEYS_MAX: Final = 1024
_READS_MAX: Final = 128
"""The default of `--max-txn-ops`."""
_STEM_DIGITS: Final = 4
"""Foreign IDs share this many digits for 11 days (the Go client), or for a million revisions (`set_aside`)."""


class Cursor:
    """Reads the keys of a range in pages. Unlike a `Scan`, it can skip keys, and needs no fixed revision."""

    def __init__(self, calls: Calls, start: bytes, end: bytes, revision: int = 0) -> None:
        self._calls = calls
        self._paging = Paging()
        self.end: Final = end
        self.request: m.RangeRequest | None = m.RangeRequest(
            start, end, limit=PAGE_KEYS_MIN, revision=revision, keys_only=True
        )
        """The request for the next page, or None after the last one."""

    async def read(self) -> m.RangeResponse:
        """Return the next page. Only `advance` changes the cursor, so a cancellation loses nothing."""
        page: m.RangeResponse = await self._calls.call(self.request)
        return page

    def advance(self, page: m.RangeResponse, skip_to: bytes = b"") -> None:
        """Continue after `page`. Pages grow until something is skipped."""
        assert self.request is not None
        start = max(skip_to, page.kvs[-1].key + b"\0") if page.kvs else b""
        limit = PAGE_KEYS_MIN if skip_to else min(2 * self.request.limit, _PAGE_KEYS_MAX)
        request = self._paging.after(replace(self.request, limit=limit), page, start)
        # With authentication, etcd refuses an empty range.
        while request is not None and request.range_end != FROM_KEY and request.key >= request.range_end:
            request = self._paging.after(request, m.RangeResponse(), b"")
        self.request = request


class ItemCursor(Cursor):
    """Reads one range of the items under `folder`."""

    def __init__(self, calls: Calls, keys: QueueKeys, folder: bytes, span: tuple[bytes, bytes], revision: int) -> None:
        super().__init__(calls, *span, revision)
        self._keys = keys
        self._folder = folder

    def is_item(self, pair: m.KeyValue) -> bool:
        if self._folder == self._keys.items:
            return not pair.lease and self._keys.is_item(pair.key)
        return not pair.lease and layouts.parse_delay(pair.key.removeprefix(self._folder)) is not None

    async def read(self) -> m.RangeResponse:
        """A lock's key has the form of a foreign item's, and etcd 3.7 omits its lease from a page without values."""
        page, request = await super().read(), self.request
        assert request is not None
        start, end = self._keys.foreign_range
        if foreign := [pair.key for pair in page.kvs if start <= pair.key < end and self.is_item(pair)]:
            unleased = m.Compare(target=m.CompareTarget.LEASE, key=foreign[0], range_end=foreign[-1] + b"\0", lease=0)
            if not (await self._calls.txn(compare=[unleased])).succeeded:
                page = await self._calls.call(replace(request, keys_only=False))
        return page

    def advance(self, page: m.RangeResponse, skip_to: bytes = b"") -> None:
        if page.kvs:
            nested, slash, _ = page.kvs[-1].key.removeprefix(self._folder).partition(b"/")
            skip_to = prefix_end(self._folder + nested + slash) if slash else skip_to
        super().advance(page, skip_to)


def end_of_run(keys: QueueKeys, page: m.RangeResponse) -> bytes:
    """If a page has only a queue's items, return the key up to which the next keys can be taken for items unread.

    Another key is in that range only if its name begins like the IDs. The result is empty for any other page.
    """
    if not (page.more and page.kvs and all(keys.is_item(pair.key) and not pair.lease for pair in page.kvs)):
        return b""
    last = page.kvs[-1].key
    if last.startswith(keys.delayed):
        return keys.delayed_range[1]
    if (revision := keys.revision_in(last)) is not None:  # imported IDs can be ahead of the present
        return min(keys.new_item(max(revision_of(page), 2 * revision) + 1, 0), keys.own_range[1])
    return prefix_end(stem_of(keys, last))


def stem_of(keys: QueueKeys, key: bytes) -> bytes:
    """Return a prefix that an item shares with its neighbors, but not with the usual names of other keys."""
    return key[: len(keys.items) + _STEM_DIGITS]


def delayed_folders(keys: QueueKeys) -> list[bytes]:
    """Return the prefix of the delayed items, followed by those that 4.0.0 has used."""
    return [keys.delayed, *(layouts.old_keys(prefix).item for prefix in keys.claim_prefixes)]


def delayed_end(keys: QueueKeys, folder: bytes) -> bytes:
    """Return the key that follows all items in one of `delayed_folders`."""
    return folder + keys.delayed_range[1].removeprefix(keys.delayed)


def old_keys_of(keys: QueueKeys, key: bytes) -> layouts.OldKeys | None:
    """Return the keys of an item if it is in the layout of 4.0.0."""
    candidates = (layouts.old_keys(prefix, layouts.id_of(key)) for prefix in keys.claim_prefixes)
    return next((old for old in candidates if old.item == key), None)


async def read_all(calls: Calls, reads: Sequence[m.RequestOp]) -> list[m.RangeResponse]:
    """Return the responses to any number of `get_op`."""
    responses: list[m.RangeResponse] = []

    async def read(part: Sequence[m.RequestOp]) -> None:
        responses.extend(result.response_range for result in (await calls.txn(success=part)).responses)

    for batch in batched(reads, _READS_MAX, strict=False):
        await write_in_parts(read, batch)
    return responses


async def read_claims(calls: Calls, keys: QueueKeys, now: int, revision: int = 0) -> dict[bytes, m.KeyValue]:
    """Return the claims by the keys of their items, from the oldest claim to the newest.

    A claim can outlive its item, if another kind of client deletes that.
    """
    reads = []
    for prefix in keys.claim_prefixes:
        old = layouts.old_keys(prefix).claim  # the items that are not due have timers there
        for start, end in layouts.claims_range(prefix), (old, keys.after_due(now, old)):
            reads.append(get_op(start, range_end=end, revision=revision))
    pairs = [pair for found in await read_all(calls, reads) for pair in found.kvs if pair.lease]
    claims: dict[bytes, m.KeyValue] = {}
    for pair in sorted(pairs, key=attrgetter("mod_revision")):
        item_id = layouts.id_of(pair.key)
        if layouts.is_item_id(item_id) and pair.key in keys.all_claims(item_id):
            claims.setdefault(keys.item(item_id), pair)
        elif (delay := layouts.parse_delay(item_id)) and not delay.is_timer(pair.lease):
            olds = (layouts.old_keys(prefix, item_id) for prefix in keys.claim_prefixes)
            claims |= {old.item: pair for old in olds if old.claim == pair.key}
    return claims


class _Source(NamedTuple):
    cursor: ItemCursor
    items: deque[m.KeyValue]
    sorted_max: float = 0
    """How many items to sort by revision at a time, if key order is not the order of delivery."""


class Inventory:
    """All items of a queue, claimed or not, without their values, and in the order of delivery."""

    def __init__(
        self, calls: Calls, keys: QueueKeys, now: int, *, revision: int = 0, sorted_max: float = math.inf
    ) -> None:
        """Without a `revision`, each page shows the present. Beyond `sorted_max`, foreign items may be out of order."""

        def source(folder: bytes, span: tuple[bytes, bytes], sorted_max: float = 0) -> _Source:
            return _Source(ItemCursor(calls, keys, folder, span, revision), deque(), sorted_max)

        folders = delayed_folders(keys)
        self._due = [source(keys.items, keys.own_range), source(keys.items, keys.foreign_range, sorted_max)]
        self._due += [source(folder, (folder, keys.after_due(now, folder))) for folder in folders]
        self._later = [source(folder, (keys.after_due(now, folder), delayed_end(keys, folder))) for folder in folders]

    async def take(self, limit: int) -> list[m.KeyValue]:
        """Return up to `limit` further items, or none after the last. A cancelled call takes none."""
        for sources, order in (self._due, attrgetter("mod_revision")), (self._later, _id_of):
            for source in sources:
                while source.cursor.request is not None and len(source.items) < limit:
                    await _refill(source)
            taken = []
            for pair in heapq.merge(*(source.items for source in sources), key=order):
                taken.append(pair)
                if len(taken) == limit:
                    break
            for pair in taken:
                next(source.items for source in sources if source.items and source.items[0] is pair).popleft()
            if taken:
                return taken
        return []


def _id_of(pair: m.KeyValue) -> bytes:
    return layouts.id_of(pair.key)


async def _refill(source: _Source) -> None:
    cursor, items = source.cursor, source.items
    try:
        while True:
            page = await cursor.read()
            items.extend(filter(cursor.is_item, page.kvs))
            cursor.advance(page)
            if cursor.request is None or len(items) >= source.sorted_max:
                return
    finally:
        if source.sorted_max:
            ordered = sorted(items, key=attrgetter("mod_revision"))
            items.clear()
            items.extend(ordered)
