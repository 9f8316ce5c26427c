"""Decodes JSON into messages, with the generated decoders where possible.

Those handle only input that every etcd release accepts. The rest goes to `general.py`, which decodes it or explains the
error. That includes input that msgspec rejects but Go allows: invalid UTF-8, unpaired surrogates, numbers too large for
a double, and very deep nesting.
"""

import sys
from collections.abc import Generator
from typing import Final

from trioetcd.api.json_codec.compiled import decode_single
from trioetcd.api.json_codec.scanner import LONG_BYTES
from trioetcd.scheduling.slicing import run_to_completion

_BACKSLASH: Final = ord("\\")
_DENSE_BYTES_MAX: Final = 32 << 10
"""The limit on non-string JSON decoded in one slice. It costs up to 1 ms per 20 KiB."""
_QUOTES_MAX: Final = 4096
_FEW_VALUES_BYTES_MAX: Final = 4 << 20


def decode[T](cls: type[T], data: bytes) -> T:
    """Decode the first JSON value in `data` and ignore the rest, as etcd's gateway does.

    Empty input and null produce an empty message. Raises JsonError.
    """
    message = decode_single(cls, data)
    return run_to_completion(decode_in_slices(cls, data, size_max=sys.maxsize))[0] if message is None else message


def decode_unsliced[T](cls: type[T], data: bytes) -> T | None:
    """Like `decode`, but return None if the input is expensive enough to need `decode_in_slices`."""
    if len(data) <= LONG_BYTES:
        return decode(cls, data)
    return decode_single(cls, data) if len(data) <= _DENSE_BYTES_MAX or _has_few_values(data) else None


def decode_in_slices[T](cls: type[T], data: bytes, *, size_max: int) -> Generator[None, None, tuple[T, int]]:
    """Import `general.py` on demand and decode incrementally."""
    from trioetcd.api.json_codec import general  # noqa: PLC0415 # few bodies need it

    return general.decode_in_slices(cls, data, size_max=size_max)


def _has_few_values(data: bytes) -> bool:
    """Return True if `data` consists mostly of a few long strings, which are fast to decode."""
    if len(data) > _FEW_VALUES_BYTES_MAX or _BACKSLASH in data:
        return False
    pieces = data.split(b'"', _QUOTES_MAX)
    return len(pieces) <= _QUOTES_MAX and sum(map(len, pieces[::2])) <= _DENSE_BYTES_MAX
