"""Versions of keys as they stand in the answer to a range, made from their records without a `KeyValue`.

An answer may have these in place of its versions, all for the same wire: its encoder takes them as they are.
"""

from __future__ import annotations

from binascii import b2a_base64
from collections.abc import Callable
from typing import Final

from pybase64 import b64encode

from trioetcd.api import json_encode, proto_codec
from trioetcd.api import messages as m
from trioetcd.storage.mvcc.records import HEAD_BYTES, decode_record, read_head
from trioetcd.varint import BYTES, HIGHS

EncodedKv = bytes
"""An encoded version: protobuf, with the tag and length that it has in a `RangeResponse`, or JSON."""

_JSON: Final = b'{"key":"%b","create_revision":"%d","mod_revision":"%d","version":"%d","value":"%b"}'


def protobuf_of(record: bytes) -> bytes:
    """The protobuf encoding of a version that is no tombstone: 1.0 instead of 1.6 us by way of a `KeyValue`."""
    create, mod, version, lease, key_bytes = read_head(record)
    value_at = HEAD_BYTES + key_bytes
    if create < 128 or lease or value_at == len(record):  # `mod` is not below `create`
        return proto_codec.encode(m.RangeResponse(kvs=[decode_record(record)]))
    encoded = b"\x0a%b%b\x10%b%b\x18%b%b\x20%b\x2a%b%b" % (
        HIGHS[key_bytes],
        record[HEAD_BYTES:value_at],
        BYTES[create & 127 | 128],
        HIGHS[create >> 7],
        BYTES[mod & 127 | 128],
        HIGHS[mod >> 7],
        HIGHS[version],
        HIGHS[len(record) - value_at],
        record[value_at:],
    )
    return b"\x12%b%b" % (HIGHS[len(encoded)], encoded)


def json_of(record: bytes) -> bytes:
    """The JSON of a version that is no tombstone."""
    create, mod, version, lease, key_bytes = read_head(record)
    value_at = HEAD_BYTES + key_bytes
    value = record[value_at:]
    if lease or not value:
        return json_encode.encode(decode_record(record))
    return _JSON % (b2a_base64(record[HEAD_BYTES:value_at], newline=False), create, mod, version, b64encode(value))


ENCODERS: Final[tuple[Callable[[bytes], EncodedKv], ...]] = (protobuf_of, json_of)
"""The encoders, by `Encoding`."""
