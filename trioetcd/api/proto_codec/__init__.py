"""Encodes and decodes protobuf, with functions that are generated from the dataclasses in `api/messages/`.

The obvious choice is Google's protobuf package. Those dataclasses are the client's API and also serve JSON and the Raft
log, so each message would have to be copied to or from Google's classes. Decoding a Kubernetes update and encoding its
response then takes 10 µs, compared with 7 µs here. Google's parser also cannot pause within a large message, or send
stored records without decoding them. The tests use it as the reference implementation.
"""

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
