"""Finds the queues in a range of keys. It only reads.

Nothing registers a queue, so its keys are the only evidence. The items of a queue that has been found are skipped.
Other keys must all be read, because any folder can contain a queue. But the search is breadth-first, so a large folder
delays only the queues inside it, and a caller that stops early has the others.
"""

import re
from collections import deque
from collections.abc import AsyncGenerator
from typing import Final

from trioetcd.api import messages as m
from trioetcd.client.operations.calls import Calls
from trioetcd.client.operations.keys import FROM_KEY, prefix_end
from trioetcd.client.operations.txn import lease_of
from trioetcd.client.recipes import layouts
from trioetcd.client.recipes.layouts import Kind, QueueKeys
from trioetcd.client.recipes.queues.inventory import Cursor, end_of_run

_GROUP_END: Final = re.compile(rb"[^0-9A-Za-z]|[A-Za-z](?=[0-9])")
"""The last character of a prefix that many keys may share, as in `users/`, `user:` and `user7`."""
_SET_ASIDE_REVISIONS_MAX: Final = 2**16
"""The ID of a hash that begins with `f` falls this close to its own revision once in a million keys."""
_ITEMS: Final = (Kind.ITEM, Kind.POSSIBLE_ITEM, Kind.DELAYED_ITEM)


async def find_queues(calls: Calls, start: bytes, end: bytes) -> AsyncGenerator[bytes]:
    """Yield the name of each queue with a key in the range, once and in no fixed order. `end` may be `FROM_KEY`.

    A queue whose only keys are from etcd's Go client is not found, because any keys named after times look the same.
    """
    found: set[bytes] = set()
    cursors = deque([Cursor(calls, start or b"\0", end)])
    while cursors:
        cursor = cursors.popleft()
        page = await cursor.read()
        for pair in page.kvs:
            if (name := await _new_queue(calls, pair, found)) is not None:
                found.add(name)
                yield name
        skip_to = _end_of_queue(page, found)
        if not skip_to and (middle := _end_of_group(page, cursor.end)):
            cursors += Cursor(calls, middle, cursor.end), Cursor(calls, page.kvs[-1].key + b"\0", middle)
            continue
        cursor.advance(page, skip_to)
        if cursor.request is not None:
            cursors.append(cursor)


async def _new_queue(calls: Calls, pair: m.KeyValue, found: set[bytes]) -> bytes | None:
    """Return the queue that a key is evidence of, unless it has been found."""
    key = layouts.parse_queue_key(pair.key, b"", pair.lease)
    if key is None or key.name in found:
        return None
    if key.kind is Kind.CLAIM and not pair.lease:  # or an item of a queue that is named like a folder of claims
        pairs = (await calls.get(pair.key)).kvs
        key = layouts.parse_queue_key(pair.key, pairs[0].value, pairs[0].lease) if pairs else None
    if key is None or key.name in found or key.kind is Kind.OLD_TIMER:  # a timer outlives an item that was removed
        return None
    if key.kind is Kind.POSSIBLE_ITEM and not _was_set_aside(QueueKeys(key.name), pair):
        return None
    # etcd 3.7 has omitted the lease, without which a namespaced queue's second claim has the form of an item.
    if key.kind is Kind.ITEM and not (await calls.txn(compare=[lease_of(pair.key) == 0])).succeeded:
        return None
    return key.name


def _was_set_aside(keys: QueueKeys, pair: m.KeyValue) -> bool:
    """Return whether a foreign ID contains a revision that shortly precedes its key's."""
    earliest = max(pair.create_revision - _SET_ASIDE_REVISIONS_MAX, 1)
    return keys.new_foreign_item(earliest, 0) <= pair.key < keys.new_foreign_item(pair.create_revision, 0)


def _end_of_queue(page: m.RangeResponse, found: set[bytes]) -> bytes:
    """If a page ends among the keys of a queue that has been found, return the end of those keys."""
    if not (page.more and page.kvs):
        return b""
    last = page.kvs[-1]
    if (key := layouts.parse_queue_key(last.key, b"", last.lease)) is None or key.name not in found:
        return b""
    if key.kind in _ITEMS:
        return end_of_run(QueueKeys(key.name), page)
    return prefix_end(last.key.rpartition(b"/")[0] + b"/")


def _end_of_group(page: m.RangeResponse, end: bytes) -> bytes:
    """If a page lies within a group of keys that ends before `end`, return the end of the widest such group."""
    if page.more and page.kvs:
        first, last = page.kvs[0].key, page.kvs[-1].key
        for separator in _GROUP_END.finditer(first):
            if not last.startswith(group := first[: separator.end()]):
                break
            if (middle := prefix_end(group)) != FROM_KEY and (end == FROM_KEY or middle < end):
                return middle
    return b""
