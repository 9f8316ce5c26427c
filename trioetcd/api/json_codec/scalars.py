"""Converts the validated JSON text of one scalar to a field's value.

It accepts all that any etcd release accepts. From 3.5: bytes as an array of numbers, and spaces or `null` inside a
quoted integer. From later releases: integers with a fraction or exponent, unpadded or URL-safe base64, and unknown enum
names.
"""

import re
from decimal import Decimal, InvalidOperation
from typing import Final

from trioetcd.api.go_compat import base64 as go_base64
from trioetcd.api.go_compat.text import decode_utf8
from trioetcd.api.json_codec.errors import wrong_value
from trioetcd.api.json_codec.scanner import NUMBER, SPACE
from trioetcd.api.schema import INTEGER_RANGES, FieldSpec, WireType

_NUMBER: Final = re.compile(NUMBER)
_OCTETS: Final = {b"null": 0, **{b"%d" % octet: octet for octet in range(256)}}
_BOOLEANS: Final = {b"true": True, b"false": False, b"null": False}
_ESCAPE: Final = re.compile(r"\\u([dD][89abAB]..)\\u([dD][c-fC-F]..)|\\u(....)|\\(.)")
_SHORT_ESCAPES: Final = {"b": "\b", "f": "\f", "n": "\n", "r": "\r", "t": "\t"}


def decode_scalar(spec: FieldSpec, text: bytes) -> bytes | str | int | None:
    """Return one value of a field, or None for an unknown enum name. `null` is the zero value. Raises JsonError."""
    is_string = text.startswith(b'"')
    match spec.wire_type:
        case WireType.BYTES:
            try:
                return _bytes(text)
            except ValueError:
                raise wrong_value(spec.name, "a base64 string") from None
        case WireType.STRING:
            if not is_string and text != b"null":
                raise wrong_value(spec.name, "a string")
            return unquote(text) if is_string else ""
        case WireType.BOOL:
            if text not in _BOOLEANS:
                raise wrong_value(spec.name, "true or false")
            return _BOOLEANS[text]
        case WireType.ENUM if is_string:
            assert spec.enum is not None, "an enum field must declare its class"
            member = spec.enum.__members__.get(unquote(text))
            return None if member is None else int(member)
        case _:
            low, high = INTEGER_RANGES[spec.wire_type]
            number = _integer(text[1:-1].strip(SPACE) if is_string else text, is_signed=low < 0)
            if number is None or not low <= number <= high:
                raise wrong_value(spec.name, f"an integer from {low} to {high}")
            return number


def _bytes(text: bytes) -> bytes:
    if text.startswith(b'"'):
        return go_base64.decode_any(unquote(text).encode())
    if text.startswith(b"["):  # a comma in a nested value leaves a part that is not an octet
        inside = text[1:-1].strip(SPACE)
        return bytes(_OCTETS.get(part.strip(SPACE), -1) for part in inside.split(b",")) if inside else b""
    if text != b"null":
        raise ValueError("not a string")
    return b""


def _integer(text: bytes, *, is_signed: bool) -> int | None:
    """Return the value of a number of up to 20 digits, or None if it is not an integer.

    Lua writes large integers with an exponent, and Python writes floats like `2.0`.
    """
    if text == b"null":
        return 0
    if not _NUMBER.fullmatch(text) or (text == b"-0" and not is_signed):
        return None
    try:
        number = Decimal(text.decode())
    except InvalidOperation:  # with an exponent of 19 or more digits, only zero is a valid integer
        return None if text.lower().partition(b"e")[0].strip(b"-0.") else 0
    return int(number) if number.adjusted() < 20 and number == number.to_integral_value() else None


def unquote(text: bytes) -> str:
    """Decode a validated JSON string. Invalid Unicode becomes U+FFFD, as in Go."""
    inner = decode_utf8(text[1:-1])
    return _ESCAPE.sub(_unescape, inner) if "\\" in inner else inner


def _unescape(escape: re.Match[str]) -> str:
    high, low, code, short = escape.groups()
    if high is not None:
        return chr(0x10000 + ((int(high, 16) - 0xD800) << 10) + (int(low, 16) - 0xDC00))
    if code is not None:
        number = int(code, 16)
        return "\ufffd" if 0xD800 <= number <= 0xDFFF else chr(number)
    return _SHORT_ESCAPES.get(short, short)
