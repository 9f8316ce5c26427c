"""Converts messages to and from JSON, as etcd's gateway does. This module is the entry point.

Encoders are generated for each message class (`encoder.py`). `decoder.py` first tries a generated decoder, which
handles ordinary requests quickly. Unusual or invalid input goes to `general.py`, which accepts all that etcd accepts,
works in slices, and explains each error. `misleading.py` lists the few mistakes that etcd accepts
and this codec refuses.
"""

from trioetcd.api.json_codec.compiled import decode_single
from trioetcd.api.json_codec.decoder import decode, decode_in_slices, decode_unsliced
from trioetcd.api.json_codec.encoder import encode, encode_stream_result, encode_watch_response
from trioetcd.api.json_codec.errors import encode_stream_error, encode_unary_error
from trioetcd.api.json_codec.misleading import MisleadingField
from trioetcd.api.json_codec.scanner import JsonError
from trioetcd.api.json_codec.stream import StreamDecoder

__all__ = [
    "JsonError",
    "MisleadingField",
    "StreamDecoder",
    "decode",
    "decode_in_slices",
    "decode_single",
    "decode_unsliced",
    "encode",
    "encode_stream_error",
    "encode_stream_result",
    "encode_unary_error",
    "encode_watch_response",
]
