"""A base64 decoder that accepts the same input and reports the same errors as Go's encoding/base64.

Padding is either required or forbidden. CR and LF are skipped anywhere, and unused trailing bits are ignored.
"""

from __future__ import annotations

import re
from typing import Final

import pybase64

_INVALID_BYTE: Final = re.compile(rb"[^A-Za-z0-9+/\r\n]")
_NEWLINES: Final = b"\r\n"
_KNOWN: Final = bytes(byte for byte in range(256) if not _INVALID_BYTE.match(bytes((byte,))))
_PIECE_BYTES: Final = 65_536
_PAD: Final = 0x3D
_FROM_URLS: Final = bytes.maketrans(b"-_+/", b"+/!!")
"""Translates the URL-safe alphabet to the standard one, mapping `+` and `/` to an invalid character."""


class Base64Error(Exception):
    """Invalid base64 at `offset`. Equivalent to Go's CorruptInputError."""

    def __init__(self, offset: int) -> None:
        super().__init__(f"illegal base64 data at input byte {offset}")
        self.offset = offset


def decode(text: bytes, *, padded: bool = True) -> bytes:
    """Decode `text`. Raises Base64Error with the offset that Go would report."""
    return _decode_padded(text) if padded else _decode_raw(text)


def decode_any(text: bytes) -> bytes:
    """Decode any base64 variant that etcd accepts. Raises Base64Error.

    Since 3.6, etcd uses protojson, which also allows the URL-safe alphabet and missing padding.
    """
    try:
        return _decode_padded(text)
    except Base64Error:
        is_for_urls = b"-" in text or b"_" in text
        try:
            return decode(text.translate(_FROM_URLS) if is_for_urls else text, padded=len(text) % 4 == 0)
        except Base64Error:
            pass  # report the original error
        raise


def _decode_raw(text: bytes) -> bytes:
    invalid = _first_invalid(text)
    if invalid is not None:
        raise Base64Error(invalid)
    text = text.translate(None, _NEWLINES)
    if len(text) % 4 == 1:
        raise Base64Error(len(text) - 1)
    return pybase64.b64decode(text + b"=" * (-len(text) % 4), None, validate=True)


def _decode_padded(text: bytes) -> bytes:
    offset = _first_error(text) if not _is_plain(text) else None
    if offset is not None:
        raise Base64Error(offset)
    return pybase64.b64decode(text.translate(None, _NEWLINES), None, validate=True)


def _first_invalid(text: bytes) -> int | None:
    """Return the offset of the first byte outside the base64 alphabet, or None."""
    for start in range(0, len(text), _PIECE_BYTES):
        piece = text[start : start + _PIECE_BYTES]
        if piece.translate(None, _KNOWN):  # five times faster than the regular expression
            found = _INVALID_BYTE.search(piece)
            assert found is not None, "the piece contains an invalid byte"
            return start + found.start()
    return None


def _is_plain(text: bytes) -> bool:
    try:
        pybase64.b64decode(text, None, validate=True)
    except ValueError:
        return False
    return True


def _first_error(text: bytes) -> int | None:
    """Return the offset at which Go's decodeQuantum would fail, or None."""
    invalid = _first_invalid(text)
    position = len(text) if invalid is None else invalid
    newlines = text.count(b"\r", 0, position) + text.count(b"\n", 0, position)
    in_quantum = (position - newlines) % 4
    if invalid is None:
        return position - in_quantum if in_quantum else None
    if text[position] != _PAD or in_quantum < 2:
        return position
    return _padding_error(text, position + 1, in_quantum)


def _padding_error(text: bytes, position: int, in_quantum: int) -> int | None:
    """Validate the text after the first padding character, which is at `position - 1`."""
    if in_quantum == 2:
        position = _skip_newlines(text, position)
        if position == len(text):
            return position
        if text[position] != _PAD:
            return position - 1
        position += 1
    position = _skip_newlines(text, position)
    return position if position < len(text) else None


def _skip_newlines(text: bytes, position: int) -> int:
    while position < len(text) and text[position] in _NEWLINES:
        position += 1
    return position
