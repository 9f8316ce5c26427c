"""A key's version as bytes.

    8 create revision | 8 mod revision | 8 version | 8 lease | 4 length of the key | key | value

all big-endian and signed but for the length. A tombstone has zeros in place of create revision, version and lease,
and no value.
"""

from __future__ import annotations

from struct import Struct
from typing import Final

from trioetcd.api.messages import KeyValue

_HEAD: Final = Struct(">qqqqI")
HEAD_BYTES: Final = _HEAD.size
pack_head: Final = _HEAD.pack
read_head: Final = _HEAD.unpack_from
"""Create revision, mod revision, version, lease and the length of the key."""
read_lease: Final = Struct(">24xqI").unpack_from
"""The lease and the length of the key alone, for the look through all records at a start."""


def encode_record(create: int, mod: int, version: int, lease: int, key: bytes, value: bytes) -> bytes:
    """The bytes of a version."""
    return pack_head(create, mod, version, lease, len(key)) + key + value


def encode_tombstone(mod: int, key: bytes) -> bytes:
    """The bytes of a deletion."""
    return _HEAD.pack(0, mod, 0, 0, len(key)) + key


def decode_record(raw: bytes) -> KeyValue:
    """The version that bytes hold; of a tombstone, etcd's event form: the key and the mod revision."""
    create, mod, version, lease, key_bytes = read_head(raw)
    end = HEAD_BYTES + key_bytes
    return KeyValue(raw[HEAD_BYTES:end], create, mod, version, raw[end:], lease)


def decode_without_value(raw: bytes) -> KeyValue:
    """As `decode_record`, with the value left out."""
    create, mod, version, lease, key_bytes = read_head(raw)
    return KeyValue(raw[HEAD_BYTES : HEAD_BYTES + key_bytes], create, mod, version, b"", lease)


def key_of(raw: bytes) -> bytes:
    """The key alone."""
    return raw[HEAD_BYTES : HEAD_BYTES + int.from_bytes(raw[32:36], "big")]
