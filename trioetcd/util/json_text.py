"""Reads and writes plain JSON values with msgspec. etcd's messages have their own codec, `api.json_codec`."""

import json
from collections.abc import Callable
from enum import Enum
from typing import Any, Final

import msgspec

dumps: Final = msgspec.json.Encoder().encode
_decode: Final = msgspec.json.Decoder().decode
_SCALARS: Final = frozenset({str, int, float, bool, type(None)})


def loads(text: bytes | str) -> Any:
    """Parse one value. Raises ValueError for any input that cannot be parsed, including very deep nesting."""
    try:
        return _decode(text)
    except (msgspec.DecodeError, RecursionError) as error:
        raise ValueError(str(error)) from error


def dumps_any(value: object, convert: Callable[[Any], Any]) -> bytes:
    """Encode a log record. `convert` replaces values that JSON lacks, even bytes, which `dumps` writes as base64."""
    plain = _converted(value, convert)
    try:
        return dumps(plain)
    except TypeError, UnicodeEncodeError:  # a key such as None, or a lone surrogate
        return json.dumps(plain, separators=(",", ":")).encode()


def _converted(value: Any, convert: Callable[[Any], Any]) -> Any:
    if type(value) in _SCALARS:
        return value
    if isinstance(value, dict):
        return {key: one if type(one) in _SCALARS else _converted(one, convert) for key, one in value.items()}
    if isinstance(value, list | tuple):
        return [_converted(one, convert) for one in value]
    return _converted(value.value if isinstance(value, Enum) else convert(value), convert)
