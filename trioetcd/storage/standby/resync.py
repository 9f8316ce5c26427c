"""Builds a standby's next engine from its current one and a snapshot of the source that was staged in it.

The snapshot is an engine stream (`engine/transfer.py`), cut into chunks. It replaces the keys, leases, users and roles.
The members, alarms, v2 keys and applied position stay. The times of the former revisions are dropped.
"""

import heapq
from collections.abc import Callable, Iterator
from typing import Final

import msgspec

from trioetcd.storage.auth.records import Role, User
from trioetcd.storage.engine import Reader
from trioetcd.storage.engine.transfer import TransferDamage, TransferReader
from trioetcd.storage.mvcc.records import HEAD_BYTES
from trioetcd.storage.mvcc.revision import first_record_of
from trioetcd.storage.schema import (
    AUTH_CONFIG,
    AUTH_ROLE_PREFIX,
    AUTH_USER_PREFIX,
    LEASE_PREFIX,
    META_COMPACT_FINISHED,
    META_COMPACT_SCHEDULED,
    META_HISTORY_REACH,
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

_RECORD_KEY_BYTES: Final = len(first_record_of(0))
_LEASE_KEY_BYTES: Final = len(id_key(LEASE_PREFIX, 0))
_DECODERS: Final[dict[bytes, Callable[[bytes], object]]] = {
    LEASE_PREFIX: msgspec.msgpack.Decoder(tuple[int, int]).decode,
    AUTH_CONFIG: msgspec.msgpack.Decoder(tuple[bool, int]).decode,
    AUTH_USER_PREFIX: msgspec.msgpack.Decoder(User).decode,
    AUTH_ROLE_PREFIX: msgspec.msgpack.Decoder(Role).decode,
}

type Pairs = Iterator[tuple[bytes, bytes]]


def resynced_pairs(engine: Reader, *, chunk_count: int, own: dict[bytes, bytes]) -> Pairs:
    """Iterate over the next engine, which includes `own`. Raises `TransferDamage` if the snapshot is invalid."""
    kept = (pair for pair in _kept(engine) if pair[0] not in own)
    return heapq.merge(kept, sorted(own.items()), _staged(engine, chunk_count))


def _kept(engine: Reader) -> Pairs:
    start = b""
    for prefix in sorted((*REPLACED, META_STANDBY_SNAPSHOT, META_HISTORY_REACH)):
        yield from engine.range(start, prefix)
        start = prefix_end(prefix)
    yield from engine.range(start, None)


def _staged(engine: Reader, chunk_count: int) -> Pairs:
    reader = TransferReader()
    for number in range(chunk_count):
        for pairs in reader.feed(engine.get(id_key(META_STANDBY_SNAPSHOT, number)) or b""):
            for key, value in pairs:
                if key.startswith(REPLACED):
                    if not _is_readable(key, value):
                        raise TransferDamage(f"the record {key[:40]!r} cannot be read")
                    yield key, value
    reader.finish()


def _is_readable(key: bytes, value: bytes) -> bool:
    """Check a record before the swap. Afterwards, an unreadable one would keep every member from starting."""
    if key.startswith(REVISION_PREFIX):
        return len(key) == _RECORD_KEY_BYTES and len(value) >= HEAD_BYTES
    if key.startswith(LEASE_PREFIX) and len(key) != _LEASE_KEY_BYTES:
        return False
    for prefix, decode in _DECODERS.items():
        if key.startswith(prefix):
            try:
                decode(value)
            except msgspec.DecodeError, UnicodeDecodeError:
                return False
    return True
