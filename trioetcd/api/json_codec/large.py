"""Decodes large JSON in slices of about a millisecond, with the same results and errors as `exact.py`.

The scanner first validates the text incrementally and records where long values end. Long values can then be split
level by level without rescanning, and short values are passed to the regular decoders.
"""

from __future__ import annotations

import re
from collections.abc import Generator, Iterator
from typing import Any, Final, TypeVar

from pybase64 import b64decode

from trioetcd import json_text
from trioetcd.api.go_compat import json as go_json
from trioetcd.api.go_compat.scanner import LONG_BYTES, PLAIN_TEXT, Scanner, scanned_value
from trioetcd.api.json_codec import exact as json_exact
from trioetcd.api.json_codec.compiled import DECODERS
from trioetcd.api.json_codec.errors import too_deep
from trioetcd.api.proto_codec.encoder import encoded_size
from trioetcd.api.proto_codec.wire import is_packed
from trioetcd.api.schema import NESTING_MAX, FieldSpec, WireType, contains_itself, fields_of
from trioetcd.varint import varint_size

T = TypeVar("T")
Slices = Generator[None, None, T]

_GAP: Final = re.compile(rb"[ \t\r\n,:]*+")
_SCALAR: Final = re.compile(rb'"[^"\\]*+(?:\\.[^"\\]*+)*+"|[^ \t\r\n,:{}\[\]"]++')
_PARTS_PER_SLICE: Final = 256
_DROPPED_PER_SLICE: Final = 4096
_PIECE_BYTES: Final = 65_536
"""The number of string bytes decoded per slice."""
Part = tuple[int, int] | None


def decode_in_slices(cls: type[T], data: bytes, *, size_max: int) -> Slices[tuple[T, int]]:
    """Like `json_codec.decode`, but return both the message and its protobuf size.

    If the size exceeds `size_max`, repeated fields may be incomplete and the caller must reject the message.
    """
    scanner = Scanner()
    end = None
    for start in range(0, len(data), LONG_BYTES):
        end = scanner.scan(data, start, min(start + LONG_BYTES, len(data)))
        if end is not None:
            break
        yield
    text = scanned_value(scanner, data, end)
    if text is None:
        return cls(), 0
    shift = data.index(text[:1])  # length of the leading whitespace
    large = _SlicedDecoder(text, {start - shift: end - shift for start, end in scanner.long_ends.items()}, size_max)
    return (yield from large.message(cls, 0, len(text), 0))


class _SlicedDecoder:
    """An incremental decoder for validated JSON."""

    def __init__(self, text: bytes, long_ends: dict[int, int], size_max: int) -> None:
        self._text = text
        self._long_ends = long_ends
        self._size_max = size_max

    def message(self, cls: type[T], start: int, end: int, depth: int) -> Slices[tuple[T, int]]:
        """Decode the message between two offsets, and return it with its protobuf size."""
        text = self._text
        if end - start <= LONG_BYTES:
            message = _decode_short(cls, text[start:end], depth)
            return message, encoded_size(message)
        if text[start] != 0x7B:
            raise json_exact.mismatch(go_json.kind_of(text[start : start + 1]), "map[string]json.RawMessage")
        if depth > NESTING_MAX:
            raise too_deep()
        names = {name.encode() for spec in fields_of(cls) for name in (spec.name, spec.camel_name)}
        members: dict[bytes, tuple[int, int]] = {}
        name = None
        for part in self._parts(start):
            if part is None:
                yield
            elif name is None:
                name = go_json.unquote(text[slice(*part)]).encode()
            else:
                if name in names:
                    members[name] = part
                name = None
        return (yield from self._build(cls, members, depth))

    def _build(self, cls: type[T], members: dict[bytes, tuple[int, int]], depth: int) -> Slices[tuple[T, int]]:
        values: dict[str, Any] = {}
        sizes: dict[str, int] = {}  # saves measuring lists and nested messages twice
        chosen: dict[str, str] = {}
        for spec in fields_of(cls):
            start, end = members.get(spec.camel_name.encode()) or members.get(spec.name.encode()) or (0, 0)
            if start == end or self._text[start] == 0x6E:  # null
                continue
            if spec.repeated:
                values[spec.name], size = yield from self._list(cls, spec, start, depth)
                if not is_packed(spec):
                    sizes[spec.name] = size
            elif spec.message is not None:
                values[spec.name], size = yield from self.message(spec.message(), start, end, depth + 1)
                sizes[spec.name] = _field_size(spec, size)
            else:
                value = None
                if spec.wire_type is WireType.BYTES and end - start > _PIECE_BYTES and self._text[start] == 0x22:
                    value = yield from self._long_bytes(start + 1, end - 1)
                if value is None:
                    value = json_exact.decode_single(spec, go_json.Raw(self._text[start:end]), depth)
                if value is json_exact.ABSENT:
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
            raise json_exact.mismatch(go_json.kind_of(text[start : start + 1]), "[]json.RawMessage")
        values: list[Any] = []
        size = 0
        value: Any
        for part in self._parts(start):
            if part is None:
                yield
                continue
            at, end = part
            if spec.message is not None:
                value, value_size = yield from self.message(spec.message(), at, end, depth + 1)
                size += _field_size(spec, value_size)
            else:
                value = json_exact.decode_single(spec, go_json.Raw(text[at:end]), depth)
                if value is json_exact.ABSENT:
                    continue
                size += encoded_size(cls(**{spec.name: [value]}))
            if size <= self._size_max:
                values.append(value)
        while values and size > self._size_max:
            del values[-_DROPPED_PER_SLICE:]
            yield
        return values, size

    def _long_bytes(self, start: int, end: int) -> Slices[bytes | None]:
        """Decode a long base64 string, or return None if it is not standard padded base64."""
        decoded: list[bytes] = []
        rest = b""
        while start < end:
            plain = PLAIN_TEXT.match(self._text, start, min(start + _PIECE_BYTES, end))  # never splits an escape
            assert plain is not None, "the pattern matches the empty string"
            start = plain.end()
            rest += go_json.unquote(b'"%b"' % plain.group()).encode().translate(None, b"\r\n")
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
                    end = go_json.end_of(text, start)
                else:
                    scalar = _SCALAR.match(text, start)
                    assert scalar is not None, "validated JSON has no unclosed containers"
                    end = scalar.end()
            yield start, end
            position = end


def _field_size(spec: FieldSpec, size: int) -> int:
    """Return the encoded size of a message field, including its tag and length."""
    return varint_size(spec.number << 3) + varint_size(size) + size


def _decode_short(cls: type, text: bytes, depth: int) -> Any:
    if b"\\u" not in text:
        deeper = (depth,) if depth and contains_itself(cls) else ()
        try:
            message = DECODERS[cls](json_text.loads(text), *deeper)
        except (ValueError, TypeError):
            pass  # fall back to `exact.py`
        else:
            return message
    return json_exact.decode_checked(cls, text, depth)
