"""Converts records to etcd's database format, for compatible hashes and snapshots.

key      8-byte main revision | "_" | 8-byte sub revision | "t" for a tombstone
value    a protobuf mvccpb.KeyValue; a tombstone contains only the key
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import lru_cache

from trioetcd.storage.mvcc.records import HEAD_BYTES, read_head
from trioetcd.storage.mvcc.revision import TOMBSTONE
from trioetcd.varint import HIGH_BITS, varint


@lru_cache(1024)
def _sub_of(change: bytes) -> bytes:
    """Convert the sub revision and tombstone bit of an engine key to etcd's key suffix."""
    number = int.from_bytes(change, "big")
    return b"_" + (number >> 1).to_bytes(8, "big") + (b"t" if number & TOMBSTONE else b"")


def etcd_records(records: Iterable[tuple[bytes, bytes]]) -> Iterator[tuple[bytes, bytes]]:
    """Yield the etcd key and value for each engine record."""
    join = b"".join
    for record, raw in records:
        create, mod, version, lease, key_bytes = read_head(raw)
        end = HEAD_BYTES + key_bytes
        key = raw[HEAD_BYTES:end]
        record_key = record[1:9] + _sub_of(record[9:])
        if not version:
            # An empty key is etcdutl's revision marker (see `etcd_files/state.py`), which has an empty value.
            yield record_key, key and join((b"\x0a", varint(key_bytes), key))
            continue
        modified = varint(mod)
        created = modified if create == mod else varint(create)
        parts: tuple[bytes, ...] = (
            b"\x0a",
            varint(key_bytes),
            key,
            b"\x10",
            created,
            b"\x18",
            modified,
            b"\x20",
            varint(version),
        )
        if len(raw) > end:
            parts += (b"\x2a", varint(len(raw) - end), raw[end:])
        if lease:
            parts += (b"\x30", varint(lease & 2**64 - 1))
        yield record_key, join(parts)


def clear_caches() -> None:
    """Forget the encodings of revisions and sizes that were seen so far."""
    _sub_of.cache_clear()
    HIGH_BITS.clear()
