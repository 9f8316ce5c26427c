"""The entry point of the protobuf codec."""

from __future__ import annotations

from trioetcd.api.proto_codec.decoder import decode
from trioetcd.api.proto_codec.encoder import encode, encode_watch_response, encode_watched_event, encoded_size
from trioetcd.api.proto_codec.large import UNSLICED_BYTES_MAX, decode_in_slices
from trioetcd.api.proto_codec.wire import NotUtf8, ProtoError

__all__ = [
    "UNSLICED_BYTES_MAX",
    "NotUtf8",
    "ProtoError",
    "decode",
    "decode_in_slices",
    "encode",
    "encode_watch_response",
    "encode_watched_event",
    "encoded_size",
]
