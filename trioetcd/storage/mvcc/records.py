"""The stored format of one version of a key (sizes in bytes).

    8 create revision | 8 mod revision | 8 version | 8 lease | 4 length of the key | key | value

Integers are big-endian, and all except the key length are signed. A tombstone has no value, and its create revision,
version and lease are zero.
"""

import sys
from array import array
from struct import Struct
from typing import Final

from trioetcd.api.messages import KeyValue

_HEAD: Final = Struct(">qqqqI")
HEAD_BYTES: Final = _HEAD.size
pack_head: Final = _HEAD.pack
read_head: Final = _HEAD.unpack_from
"""Unpacks (create revision, mod revision, version, lease, key length)."""
read_lease: Final = Struct(">24xqI").unpack_from
"""Unpacks only (lease, key length), for the startup scan."""
_NUMBERS: Final = ("create_revision", "mod_revision", "version", "lease")
NUMBERS_BYTES: Final = 8 * len(_NUMBERS)


def encode_record(create: int, mod: int, version: int, lease: int, key: bytes, value: bytes) -> bytes:
    return pack_head(create, mod, version, lease, len(key)) + key + value


def encode_tombstone(mod: int, key: bytes) -> bytes:
    return _HEAD.pack(0, mod, 0, 0, len(key)) + key


def decode_record(raw: bytes) -> KeyValue:
    """Decode a record. A tombstone has only its key and mod revision set, as in etcd's delete events."""
    create, mod, version, lease, key_bytes = read_head(raw)
    end = HEAD_BYTES + key_bytes
    return KeyValue(raw[HEAD_BYTES:end], create, mod, version, raw[end:], lease)


def without_value(raw: bytes) -> bytes:
    """Return the same record with an empty value."""
    return raw[: HEAD_BYTES + read_lease(raw)[1]]


def read_numbers(starts: list[bytes], field: str) -> list[int]:
    """Return one numeric field of `KeyValue` for many records, given the first `NUMBERS_BYTES` of each."""
    numbers = array("q", b"".join(starts))[_NUMBERS.index(field) :: len(_NUMBERS)]
    if sys.byteorder == "little":
        numbers.byteswap()
    return numbers.tolist()


def key_of(raw: bytes) -> bytes:
    return raw[HEAD_BYTES : HEAD_BYTES + read_lease(raw)[1]]
