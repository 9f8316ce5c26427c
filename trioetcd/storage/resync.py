"""Builds a standby's next engine from its current one and a snapshot of the source that was staged in it.

The snapshot is an engine stream (`engine/transfer.py`), cut into chunks. It replaces the keys, leases, users and roles.
The members, alarms, v2 keys and applied position stay.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterator
from typing import Final

from trioetcd.storage.engine import Reader
from trioetcd.storage.engine.transfer import TransferReader
from trioetcd.storage.schema import (
    AUTH_CONFIG,
    AUTH_ROLE_PREFIX,
    AUTH_USER_PREFIX,
    LEASE_PREFIX,
    META_COMPACT_FINISHED,
    META_COMPACT_SCHEDULED,
    META_STANDBY,
    META_STANDBY_SNAPSHOT,
    REVISION_PREFIX,
    id_key,
    prefix_end,
)

REPLACED: Final = (
    *(REVISION_PREFIX, META_COMPACT_SCHEDULED, META_COMPACT_FINISHED),
    *(LEASE_PREFIX, AUTH_CONFIG, AUTH_ROLE_PREFIX, AUTH_USER_PREFIX),
)
"""The prefixes that come from the snapshot."""

Pairs = Iterator[tuple[bytes, bytes]]


def resynced_pairs(engine: Reader, *, chunk_count: int, status: bytes) -> Pairs:
    """Iterate over the next engine in order. Raises `TransferDamage` if the staged snapshot is invalid."""
    kept = ((key, status if key == META_STANDBY else value) for key, value in _kept(engine))
    return heapq.merge(kept, _staged(engine, chunk_count))


def _kept(engine: Reader) -> Pairs:
    start = b""
    for prefix in sorted((*REPLACED, META_STANDBY_SNAPSHOT)):
        yield from engine.range(start, prefix)
        start = prefix_end(prefix)
    yield from engine.range(start, None)


def _staged(engine: Reader, chunk_count: int) -> Pairs:
    reader = TransferReader()
    for number in range(chunk_count):
        for pairs in reader.feed(engine.get(id_key(META_STANDBY_SNAPSHOT, number)) or b""):
            yield from (pair for pair in pairs if pair[0].startswith(REPLACED))
    reader.finish()
