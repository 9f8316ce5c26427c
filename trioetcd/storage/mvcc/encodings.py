"""Encodes stored records for a `RangeResponse` without building a `KeyValue`.

A response may hold these encodings in place of its key-value pairs. The codecs copy them unchanged.
"""

from __future__ import annotations

from binascii import b2a_base64
from collections.abc import Callable
from typing import Final

from pybase64 import b64encode

from trioetcd.api.json_codec import encoder as json_encode
from trioetcd.storage.mvcc.records import HEAD_BYTES, decode_record, read_head
from trioetcd.varint import RECURRING, varint

EncodedKv = bytes
"""A `KeyValue` encoded as JSON, or as protobuf including its `RangeResponse` field tag and length."""

_JSON: Final = b'{"key":"%b","create_revision":"%d","mod_revision":"%d","version":"%d","value":"%b"}'


def protobuf_of(record: bytes) -> bytes:
    """Encode a record that is not a tombstone."""
    create, mod, version, lease, key_bytes = read_head(record)
    value_at = HEAD_BYTES + key_bytes
    value = record[value_at:]
    head = b"\x0a%b%b\x10%b\x18%b\x20%b%b" % (
        RECURRING[key_bytes],
        record[HEAD_BYTES:value_at],
        varint(create),
        varint(mod),
        RECURRING[version],
        value and b"\x2a" + RECURRING[len(value)],
    )
    tail = b"\x30" + varint(lease % 2**64) if lease else b""
    return b"".join((b"\x12", RECURRING[len(head) + len(value) + len(tail)], head, value, tail))


def json_of(record: bytes) -> bytes:
    """Encode a record that is not a tombstone."""
    create, mod, version, lease, key_bytes = read_head(record)
    value_at = HEAD_BYTES + key_bytes
    value = record[value_at:]
    if lease or not value:
        return json_encode.encode(decode_record(record))
    return _JSON % (b2a_base64(record[HEAD_BYTES:value_at], newline=False), create, mod, version, b64encode(value))


ENCODERS: Final[tuple[Callable[[bytes], EncodedKv], ...]] = (protobuf_of, json_of)
"""The encoders, indexed by `Encoding`."""
