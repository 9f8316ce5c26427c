r"""JSON to messages, compiled from the table: orjson reads, generated functions build.

The compiled path accepts only input that Go accepts too. When it is not sure, and so before every refusal, the exact
path decides. This covers the differences between orjson and Go: orjson refuses invalid UTF-8, unpaired surrogates,
numbers beyond a double and nesting beyond 1024, which the exact path then accepts. Input that can only be judged by its
raw bytes (an integer or a name written with \u escapes) goes straight to the exact path.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Final, TypeVar

import orjson

from trioetcd.api.go_scanner import LONG_BYTES
from trioetcd.api.json_compiled import DECODERS

T = TypeVar("T")
_BACKSLASH: Final = ord("\\")
_DENSE_BYTES_MAX: Final = 32 << 10
"""Of numbers, names and brackets, which take up to a millisecond for each 20 KiB."""
_QUOTES_MAX: Final = 4096
_FEW_VALUES_BYTES_MAX: Final = 4 << 20


def decode(cls: type[T], data: bytes) -> T:
    """Decode the first JSON value of `data`; anything after it is ignored, as by etcd's gateway.

    Nothing and null are the empty message. Raises JsonError with the text that etcd answers.
    """
    # One byte is looked for by memchr, two by a loop that takes 2.7 ms a megabyte: hence both. As an
    # integer, it takes 0.07 instead of 0.21 us: for bytes, `in` first makes an error that they are none, and drops it.
    if _BACKSLASH not in data or b"\\u" not in data:
        try:
            message: T = DECODERS[cls](orjson.loads(data))
        except (ValueError, TypeError):
            pass  # not a refusal yet: the exact path, below, accepts more than this one and words what it refuses
        else:
            return message
    from trioetcd.api import json_exact  # noqa: PLC0415 # few bodies need it

    return json_exact.decode(cls, data)


def decode_single(cls: type[T], data: bytes) -> T | None:
    """Decode `data`, which must be exactly one message; None when the compiled path is not sure."""
    if b"\\u" not in data:
        try:
            message: T = DECODERS[cls](orjson.loads(data))
        except (ValueError, TypeError):
            return None
        else:
            return message
    return None


def decode_at_once(cls: type[T], data: bytes) -> T | None:
    """As `decode`, if that takes no more than some milliseconds; None: it needs `decode_in_steps`."""
    if len(data) <= LONG_BYTES:
        return decode(cls, data)
    return decode_single(cls, data) if len(data) <= _DENSE_BYTES_MAX or _has_few_values(data) else None


def decode_in_steps(cls: type[T], data: bytes, *, size_max: int) -> Generator[None, None, tuple[T, int]]:
    """As `json_large.decode_in_steps`."""
    from trioetcd.api import json_large  # noqa: PLC0415 # few bodies need it

    return json_large.decode_in_steps(cls, data, size_max=size_max)


def _has_few_values(data: bytes) -> bool:
    """True if nearly all of `data` is in a few strings, which take a millisecond a megabyte."""
    if len(data) > _FEW_VALUES_BYTES_MAX or _BACKSLASH in data:
        return False
    pieces = data.split(b'"', _QUOTES_MAX)
    return len(pieces) <= _QUOTES_MAX and sum(map(len, pieces[::2])) <= _DENSE_BYTES_MAX
