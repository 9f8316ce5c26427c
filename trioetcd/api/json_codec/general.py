"""Decodes any JSON that etcd accepts, in slices of about a millisecond, and reports what is wrong with the rest.

The scanner first validates the text and records where long values end. Long values can then be split level by level
without rescanning. A short value goes to the generated decoders. If they decline it, it is decoded here with every
value counted as long. Unknown fields are skipped, so a hostile body with a million values does not create a million
objects.
"""

import re
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from pybase64 import b64decode

from trioetcd.api.json_codec.compiled import decode_single
from trioetcd.api.json_codec.errors import too_deep, wrong_value
from trioetcd.api.json_codec.misleading import RULES, VALUE_BYTES_MAX
from trioetcd.api.json_codec.scalars import decode_scalar, unquote
from trioetcd.api.json_codec.scanner import LONG_BYTES, PLAIN_TEXT, SPACE, Scanner
from trioetcd.api.proto_codec.encoder import encoded_size
from trioetcd.api.proto_codec.wire import is_packed
from trioetcd.api.schema import NESTING_MAX, FieldSpec, WireType, fields_of
from trioetcd.scheduling.slicing import Slices
from trioetcd.util.varint import varint_size

_GAP: Final = re.compile(rb"[ \t\r\n,:]*+")
_SCALAR: Final = re.compile(rb'"[^"\\]*+(?:\\.[^"\\]*+)*+"|[^ \t\r\n,:{}\[\]"]++')
_BRACKETS: Final = re.compile(  # a run of strings and containers that hold only numbers, or one bracket
    rb'(?:(?:"[^"\\]*+(?:\\.[^"\\]*+)*+"|\{[^{}\[\]"]*+\}|\[[^{}\[\]"]*+\])[^{}\[\]"]*+){1,256}|[{}\[\]]'
)
_PARTS_PER_SLICE: Final = 256
_DROPPED_PER_SLICE: Final = 4096
_STRING_SLICE_BYTES: Final = 65_536
type Part = tuple[int, int] | None


class _Place(NamedTuple):
    """Where a message occurs: the name of its field, for errors, and its nesting level."""

    name: str
    depth: int


def decode_in_slices[T](cls: type[T], data: bytes, *, size_max: int) -> Slices[tuple[T, int]]:
    """Like `json_codec.decode`, but return both the message and its protobuf size.

    If the size exceeds `size_max`, repeated fields may be incomplete and the caller must reject the message.
    """
    return _decode(cls, data, _Place("the message", 0), long_bytes=LONG_BYTES, size_max=size_max)


def _decode[T](cls: type[T], data: bytes, place: _Place, *, long_bytes: int, size_max: int) -> Slices[tuple[T, int]]:
    scanner = Scanner(long_bytes)
    end = None
    for position in range(0, len(data), LONG_BYTES):
        end = scanner.scan(data, position, min(position + LONG_BYTES, len(data)))
        if end is not None:
            break
        yield
    start = len(data) - len(data.lstrip(SPACE))
    if start == len(data):
        return cls(), 0
    if end is None:
        scanner.finish()
    return (yield from _Decoder(data, scanner, size_max).message(cls, start, end or len(data), place))


class _Decoder:
    """Decodes the text that a scanner has validated."""

    def __init__(self, text: bytes, scanner: Scanner, size_max: int) -> None:
        self._text = text
        self._long_ends = scanner.long_ends
        self._long_bytes = scanner.long_bytes
        self._size_max = size_max

    def message[T](self, cls: type[T], start: int, end: int, place: _Place) -> Slices[tuple[T, int]]:
        """Decode the message between two offsets, and return it with its protobuf size."""
        text, depth = self._text, place.depth
        if text.startswith(b"null", start):
            return cls(), 0
        if not text.startswith(b"{", start):
            raise wrong_value(place.name, "an object")
        if end - start <= self._long_bytes:
            message = decode_single(cls, text[start:end], depth)
            if message is None:
                return (yield from _decode(cls, text[start:end], place, long_bytes=0, size_max=self._size_max))
            return message, encoded_size(message)
        if depth > NESTING_MAX:
            raise too_deep()
        names = {name for spec in fields_of(cls) for name in (spec.name, spec.camel_name)}
        members: dict[str, tuple[int, int]] = {}
        rule = RULES.get(cls)
        name = misleading = None
        for part in self._parts(start):
            if part is None:
                yield
            elif name is None:
                name = unquote(text[slice(*part)])
            else:
                if name in names:
                    members[name] = part
                elif rule is not None and misleading is None and rule.concerns(name):
                    value = text[part[0] : min(part[1], part[0] + VALUE_BYTES_MAX)]
                    misleading = name if rule.is_meant(name, value) else None
                name = None
        message, size = yield from self._build(cls, members, depth)
        if rule is not None and misleading is not None and rule.is_missing(message):
            raise rule.error(misleading)
        return message, size

    def _build[T](self, cls: type[T], members: dict[str, tuple[int, int]], depth: int) -> Slices[tuple[T, int]]:
        values: dict[str, Any] = {}
        sizes: dict[str, int] = {}  # saves measuring lists and nested messages twice
        chosen: dict[str, str] = {}
        for spec in fields_of(cls):
            start, end = members.get(spec.camel_name) or members.get(spec.name) or (0, 0)
            if start == end or self._text[start] == 0x6E:  # null
                continue
            if spec.repeated:
                values[spec.name], size = yield from self._list(cls, spec, start, depth)
                if not is_packed(spec):
                    sizes[spec.name] = size
            elif spec.message is not None:
                values[spec.name], size = yield from self.message(
                    spec.message(), start, end, _Place(spec.name, depth + 1)
                )
                sizes[spec.name] = _field_size(spec, size)
            else:
                value: object = None
                if spec.wire_type is WireType.BYTES and end - start > _STRING_SLICE_BYTES and self._text[start] == 0x22:
                    value = yield from self._long_base64(start + 1, end - 1)
                if value is None and (value := decode_scalar(spec, self._text[start:end])) is None:
                    continue
                values[spec.name] = value
            if spec.oneof is not None:
                earlier = chosen.get(spec.oneof, "")
                values.pop(earlier, None)
                sizes.pop(earlier, None)
                chosen[spec.oneof] = spec.name
            yield
        size = encoded_size(cls(**{name: value for name, value in values.items() if name not in sizes}))
        return cls(**values), size + sum(sizes.values())

    def _list(self, cls: type, spec: FieldSpec, start: int, depth: int) -> Slices[tuple[list[Any], int]]:
        """Decode a repeated field and return it with its size. The list is emptied if it exceeds the limit."""
        text = self._text
        if text[start] != 0x5B:
            raise wrong_value(spec.name, "an array")
        values: list[Any] = []
        size = 0
        value: Any
        for part in self._parts(start):
            if part is None:
                yield
                continue
            at, end = part
            if spec.message is not None:
                value, value_size = yield from self.message(
                    spec.message(), at, end, _Place(f"each element of {spec.name}", depth + 1)
                )
                size += _field_size(spec, value_size)
            else:
                value = decode_scalar(spec, text[at:end])
                if value is None:
                    continue
                size += encoded_size(cls(**{spec.name: [value]}))
            if size <= self._size_max:
                values.append(value)
        while values and size > self._size_max:
            del values[-_DROPPED_PER_SLICE:]
            yield
        return values, size

    def _long_base64(self, start: int, end: int) -> Slices[bytes | None]:
        """Decode a long base64 string, or return None if it is not standard padded base64."""
        decoded: list[bytes] = []
        rest = b""
        while start < end:
            plain = PLAIN_TEXT.match(self._text, start, min(start + _STRING_SLICE_BYTES, end))  # never splits an escape
            assert plain is not None, "the pattern matches the empty string"
            start = plain.end()
            rest += unquote(b'"%b"' % plain.group()).encode().translate(None, b"\r\n")
            aligned = len(rest) // 4 * 4
            if (len(rest) > aligned and start == end) or (b"=" in rest[:aligned] and start < end):
                return None
            try:
                decoded.append(b64decode(rest[:aligned], None, validate=True))
            except ValueError:
                return None
            rest = rest[aligned:]
            yield
        return b"".join(decoded)

    def _parts(self, start: int) -> Iterator[Part]:
        """Yield the (start, end) offsets of a container's elements, or of its alternating keys and values.

        Yield None at the end of each slice.
        """
        text, long_ends = self._text, self._long_ends
        position = start + 1
        slice_end, left = position + LONG_BYTES, _PARTS_PER_SLICE
        while True:
            if position >= slice_end or not left:
                yield None
                slice_end, left = position + LONG_BYTES, _PARTS_PER_SLICE
            gap = _GAP.match(text, position, position + LONG_BYTES)
            assert gap is not None, "the pattern matches the empty string"
            start = gap.end()
            if start == position + LONG_BYTES:
                position = start
                continue
            left -= 1
            first = text[start]
            if first in b"]}":
                return
            end = long_ends.get(start)
            if end is None:
                if first in b"{[":
                    end = _end_of(text, start)
                else:
                    scalar = _SCALAR.match(text, start)
                    assert scalar is not None, "validated JSON has no unclosed containers"
                    end = scalar.end()
            yield start, end
            position = end


def _field_size(spec: FieldSpec, size: int) -> int:
    """Return the encoded size of a message field, including its tag and length."""
    return varint_size(spec.number << 3) + varint_size(size) + size


def _end_of(text: bytes, start: int) -> int:
    """Return the offset just past the container that begins at `start`."""
    depth = 1
    for token in _BRACKETS.finditer(text, start + 1):
        word = token.group()
        depth += (word in (b"{", b"[")) - (word in (b"}", b"]"))
        if depth == 0:
            return token.end()
    raise AssertionError("validated JSON has no unclosed containers")
