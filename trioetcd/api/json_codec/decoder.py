r"""Decodes JSON into messages, using msgspec and generated code.

The generated decoders accept only input that Go also accepts. Everything else falls back to `exact.py`, which either
decodes it or produces etcd's error. This covers input that msgspec rejects but Go allows: invalid UTF-8, unpaired
surrogates, numbers too large for a double, and very deep nesting. Input with \u escapes always uses
`exact.py`, because Go's result can depend on the raw bytes.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Final, TypeVar

from trioetcd import json_text
from trioetcd.api.go_compat.scanner import LONG_BYTES
from trioetcd.api.json_codec.compiled import DECODERS

T = TypeVar("T")
_BACKSLASH: Final = ord("\\")
_DENSE_BYTES_MAX: Final = 32 << 10
"""The limit on non-string JSON decoded in one slice. It costs up to 1 ms per 20 KiB."""
_QUOTES_MAX: Final = 4096
_FEW_VALUES_BYTES_MAX: Final = 4 << 20


def decode(cls: type[T], data: bytes) -> T:
    """Decode the first JSON value in `data` and ignore the rest, as etcd's gateway does.

    Empty input and null produce an empty message. Raises JsonError with etcd's error text.
    """
    # Searching for one byte, given as an int, uses memchr and is much faster than a substring search.
    if _BACKSLASH not in data or b"\\u" not in data:
        try:
            message: T = DECODERS[cls](json_text.loads(data))
        except (ValueError, TypeError):
            pass  # fall back to `exact.py`
        else:
            return message
    from trioetcd.api.json_codec import exact as json_exact  # noqa: PLC0415 # few bodies need it

    return json_exact.decode(cls, data)


def decode_single(cls: type[T], data: bytes) -> T | None:
    """Decode exactly one message with the generated decoder, or return None if it cannot."""
    if b"\\u" not in data:
        try:
            message: T = DECODERS[cls](json_text.loads(data))
        except (ValueError, TypeError):
            return None
        else:
            return message
    return None


def decode_unsliced(cls: type[T], data: bytes) -> T | None:
    """Like `decode`, but return None if the input is expensive enough to need `decode_in_slices`."""
    if len(data) <= LONG_BYTES:
        return decode(cls, data)
    return decode_single(cls, data) if len(data) <= _DENSE_BYTES_MAX or _has_few_values(data) else None


def decode_in_slices(cls: type[T], data: bytes, *, size_max: int) -> Generator[None, None, tuple[T, int]]:
    """Import `large.py` on demand and decode incrementally."""
    from trioetcd.api.json_codec import large as json_large  # noqa: PLC0415 # few bodies need it

    return json_large.decode_in_slices(cls, data, size_max=size_max)


def _has_few_values(data: bytes) -> bool:
    """Return True if `data` consists mostly of a few long strings, which are fast to decode."""
    if len(data) > _FEW_VALUES_BYTES_MAX or _BACKSLASH in data:
        return False
    pieces = data.split(b'"', _QUOTES_MAX)
    return len(pieces) <= _QUOTES_MAX and sum(map(len, pieces[::2])) <= _DENSE_BYTES_MAX
