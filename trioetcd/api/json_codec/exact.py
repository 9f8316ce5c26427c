"""A slow JSON decoder that exactly follows etcd 3.5 (golang/protobuf's jsonpb on encoding/json).

It is the fallback for the generated decoders and the source of their error messages.

It also accepts the extensions of later releases (protojson): integers written with a fraction or exponent, unpadded or
URL-safe base64, and unknown enum names, which are ignored.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from decimal import Decimal, InvalidOperation
from typing import Any, Final, TypeVar

from trioetcd.api.go_compat import base64 as go_base64
from trioetcd.api.go_compat import json as go_json
from trioetcd.api.go_compat import scanner as go_scanner
from trioetcd.api.go_compat.json import Raw
from trioetcd.api.go_compat.scanner import JsonError
from trioetcd.api.json_codec.errors import too_deep
from trioetcd.api.schema import NESTING_MAX, FieldSpec, WireType, fields_of

T = TypeVar("T")

ABSENT: Final = object()
"""A sentinel for a value that must be treated as absent."""
_DIGITS: Final = re.compile(rb"-?[0-9]+")
_INTEGERS: Final = {
    WireType.INT64: ("int64", -(1 << 63), (1 << 63) - 1),
    WireType.UINT64: ("uint64", 0, (1 << 64) - 1),
    WireType.UINT32: ("uint32", 0, (1 << 32) - 1),
    WireType.ENUM: ("protoreflect.EnumNumber", -(1 << 31), (1 << 31) - 1),
}


def decode(cls: type[T], data: bytes) -> T:
    """Decode the first JSON value in `data`. Empty input and null produce an empty message.

    Raises JsonError with etcd's error text.
    """
    text = go_scanner.first_value(data)
    return cls() if text is None else decode_checked(cls, text, 0)


def decode_checked(cls: type[T], text: bytes, depth: int) -> T:
    """Decode validated JSON as a message at nesting level `depth`."""
    return _message(cls, go_json.parse(text, _SHAPES[cls]), depth)


class _Shapes(dict[type, go_json.Shape]):
    """Caches the JSON shape of each message class."""

    def __missing__(self, cls: type) -> go_json.Shape:
        shape = self[cls] = _shape_of(cls, {})  # published when complete, or another thread would skip fields
        return shape


def _shape_of(cls: type, started: dict[type, go_json.Shape]) -> go_json.Shape:
    if cls not in started:
        shape = started[cls] = go_json.Shape()
        for spec in fields_of(cls):
            inner = go_json.Shape() if spec.repeated else None
            if spec.message is not None:
                inner = _shape_of(spec.message(), started)
            shape[spec.name.encode()] = shape[spec.camel_name.encode()] = inner
    return started[cls]


_SHAPES: Final = _Shapes()


def mismatch(kind: str, go_type: str) -> JsonError:
    """Return Go's error for a value of the wrong type."""
    return JsonError(f"json: cannot unmarshal {kind} into Go value of type {go_type}")


def _message(cls: type[T], raw: Raw, depth: int) -> T:
    if raw.kind == "null":
        return cls()
    if raw.kind != "object":
        raise mismatch(raw.kind, "map[string]json.RawMessage")
    if depth > NESTING_MAX:
        raise too_deep()
    values: dict[str, Any] = {}
    chosen: dict[str, str] = {}
    for spec in fields_of(cls):
        member = raw.members.get(spec.camel_name.encode(), raw.members.get(spec.name.encode()))
        if member is None or member.kind == "null":
            continue
        value = _repeated(spec, member, depth) if spec.repeated else decode_single(spec, member, depth)
        if value is ABSENT:
            continue
        values[spec.name] = value
        if spec.oneof is not None:
            values.pop(chosen.get(spec.oneof, ""), None)
            chosen[spec.oneof] = spec.name
    return cls(**values)


def _repeated(spec: FieldSpec, raw: Raw, depth: int) -> list[Any]:
    if raw.kind != "array":
        raise mismatch(raw.kind, "[]json.RawMessage")
    values = []
    for element in raw.elements:  # a comprehension would add a stack frame to every level of nesting
        value = decode_single(spec, element, depth)
        if value is not ABSENT:
            values.append(value)
    return values


def decode_single(spec: FieldSpec, raw: Raw, depth: int) -> Any:
    """Decode one value of a field, or return `ABSENT`."""
    match spec.wire_type:
        case WireType.MESSAGE:
            assert spec.message is not None, "a message field must declare its class"
            return _message(spec.message(), raw, depth + 1)
        case WireType.BYTES:
            return _bytes(raw)
        case WireType.STRING:
            return _string(raw)
        case WireType.BOOL:
            return _boolean(raw)
        case WireType.ENUM if raw.kind == "string":
            return _enum_by_name(spec, raw)
        case WireType.ENUM:
            return _integer(WireType.ENUM, raw)
        case _:
            # Go parses the contents of a quoted number as JSON.
            bare = Raw(go_scanner.check(raw.text[1:-1])) if raw.kind == "string" else raw
            return _integer(spec.wire_type, bare)


def _bytes(raw: Raw) -> bytes:
    if raw.kind == "null":
        return b""
    if raw.kind == "array":  # Go also accepts an array of numbers for []uint8
        return bytes(_octets(raw.text))
    if raw.kind != "string":
        raise mismatch(raw.kind, "[]uint8")
    try:
        return go_base64.decode_any(go_json.unquote(raw.text).encode())
    except go_base64.Base64Error as error:
        raise JsonError(str(error)) from None


_OCTETS: Final = {b"null": 0, **{b"%d" % octet: octet for octet in range(256)}}


def _octets(text: bytes) -> Iterator[int]:
    """Yield the bytes in a JSON array. Splitting on commas is safe because any string or container raises an error."""
    inside = text[1:-1].strip(go_scanner.SPACE)
    for piece in inside.split(b",") if inside else ():
        octet = _OCTETS.get(piece)
        if octet is None:
            element = Raw(piece.strip(go_scanner.SPACE))
            octet = _OCTETS.get(element.text)
            if octet is None:
                octet = _number(element, "uint8", 0, 255)
        yield octet


def _string(raw: Raw) -> str:
    if raw.kind == "null":
        return ""
    if raw.kind != "string":
        raise mismatch(raw.kind, "string")
    return go_json.unquote(raw.text)


def _boolean(raw: Raw) -> bool:
    if raw.kind == "null":
        return False
    if raw.kind != "bool":
        raise mismatch(raw.kind, "bool")
    return raw.text == b"true"


def _enum_by_name(spec: FieldSpec, raw: Raw) -> object:
    assert spec.enum is not None, "an enum field must declare its class"
    member = spec.enum.__members__.get(go_json.unquote(raw.text))
    return ABSENT if member is None else int(member)


def _integer(wire_type: WireType, raw: Raw) -> int:
    if raw.kind == "null":
        return 0
    go_type, low, high = _INTEGERS[wire_type]
    integer = _as_integer(raw)
    return integer if integer is not None and low <= integer <= high else _number(raw, go_type, low, high)


def _as_integer(raw: Raw) -> int | None:
    """Return the value of an integer written like `2.0` or `2e0`, or None for any other input.

    Lua writes large integers this way, and Python does so for floats.
    """
    if raw.kind != "number" or _DIGITS.fullmatch(raw.text):
        return None
    try:
        number = Decimal(raw.text.decode())
    except InvalidOperation:  # with an exponent of 19 or more digits, only zero is a valid integer
        return None if raw.text.lower().partition(b"e")[0].strip(b"-0.") else 0
    return int(number) if number.adjusted() < 20 and number == number.to_integral_value() else None


def _number(raw: Raw, go_type: str, low: int, high: int) -> int:
    if raw.kind != "number":
        raise mismatch(raw.kind, go_type)
    digits = raw.text.decode()
    # Unsigned types reject any minus sign, even in -0. Every 64-bit integer fits in 20 characters.
    fits = digits.removeprefix("-").isdecimal() and len(digits) <= 20 and not (low == 0 and digits[0] == "-")
    if not fits or not low <= int(digits) <= high:
        raise mismatch(f"number {digits}", go_type)
    return int(digits)
