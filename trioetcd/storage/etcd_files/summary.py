"""Computes the statistics that `etcdutl snapshot status` reports for an etcd database."""

from pathlib import Path
from typing import Final, NamedTuple

import google_crc32c

from trioetcd.api import messages as m
from trioetcd.api.proto_codec import ProtoError, decode
from trioetcd.storage.etcd_files.bolt_reader import BoltReader
from trioetcd.storage.etcd_files.state import REVISION_BYTES, StateDamage, main_revision

_KEY_TAG: Final = 0x0A
_ONE_GROUP_MAX: Final = 0x7F


class DatabaseSummary(NamedTuple):
    """Statistics for an etcd database.

    `hash` covers all buckets, `total_keys` counts live keys, and `size_bytes` is the total size of the pages. `version`
    is the storage version, which etcd records since 3.6.
    """

    hash: int
    revision: int
    total_keys: int
    size_bytes: int
    version: str


def summarize_database(path: Path) -> DatabaseSummary:
    """Scan a database and return its statistics. Raises `BoltDamage`, `StateDamage` or `OSError`."""
    crc = revision = 0
    living: set[bytes] = set()
    with BoltReader(path) as database:
        for bucket in database.buckets:
            crc = google_crc32c.extend(crc, bucket)
            has_versions = bucket == b"key"
            for key, value in database.items(bucket):
                crc = google_crc32c.extend(crc, key + value)
                if has_versions:
                    revision = main_revision(key)
                    (living.add if len(key) == REVISION_BYTES else living.discard)(_key_of(value))
        version = dict(database.items(b"meta")).get(b"storageVersion", b"").decode(errors="replace")
        return DatabaseSummary(crc, revision, len(living), database.size_bytes, version)


def _key_of(version: bytes) -> bytes:
    """Extract the key from an encoded `KeyValue`, avoiding a full decode for short keys."""
    if len(version) > 1 and version[0] == _KEY_TAG and version[1] <= _ONE_GROUP_MAX:
        return version[2 : 2 + version[1]]
    try:
        return decode(m.KeyValue, version).key
    except ProtoError as error:
        raise StateDamage(f"the version of a key cannot be read: {error}") from error
