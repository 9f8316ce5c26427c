"""The protobuf wire format: field tags, and how to skip a field.

A tag is `number << 3 | wire type`. Wire type 0 is a varint; wire type 2 is a length followed by that many bytes.
"""

from collections.abc import Generator
from typing import Final

from trioetcd.api.schema import FieldSpec, WireType, fields_of
from trioetcd.util.varint import read_varint

DELIMITED: Final = (WireType.BYTES, WireType.STRING, WireType.MESSAGE)
_GROUP_NESTING_MAX: Final = 100
_FIELDS_PER_SLICE: Final = 1024


class ProtoError(Exception):
    """The input is not a valid protobuf encoding of the message.

    The exception text has the details. `go_message` is the message for clients, which matches Go's protobuf.
    """

    go_message = "proto: cannot parse invalid wire-format data"


class NotUtf8(ProtoError):
    """A string field contains invalid UTF-8."""

    go_message = "string field contains invalid UTF-8"


def tag_of(spec: FieldSpec, *, packed: bool = False) -> int:
    return spec.number << 3 | (2 if packed or spec.wire_type in DELIMITED else 0)


def is_packed(spec: FieldSpec) -> bool:
    """Return True for repeated numeric fields, which use packed encoding."""
    return spec.repeated and spec.wire_type not in DELIMITED


def by_number(cls: type) -> list[FieldSpec]:
    """Return a message's fields in field number order."""
    return sorted(fields_of(cls), key=lambda spec: spec.number)


def skip_field(data: bytes, position: int, tag: int) -> int:
    """Skip the value that follows `tag`, and return the next offset, which may be past the end of `data`."""
    if not 0 < tag >> 3 < 1 << 29:
        raise ProtoError(f"invalid field number {tag >> 3} before byte {position}")
    match tag & 7:
        case 0:
            return read_varint(data, position)[1]
        case 1:
            return position + 8
        case 2:
            length, position = read_varint(data, position)
            return position + length
        case 3:
            slices = skip_group(data, position, tag)
            while True:
                try:
                    next(slices)
                except StopIteration as end:
                    after: int = end.value
                    return after
        case 5:
            return position + 4
        case wire_type:
            raise ProtoError(f"field {tag >> 3} has wire type {wire_type} before byte {position}")


def skip_group(data: bytes, position: int, tag: int) -> Generator[None, None, int]:
    """Like `skip_field`, but skip a group incrementally.

    proto3 has no groups, but an unknown field may still be one. It extends to the matching end tag (wire type 4).
    """
    tags = [tag]  # start tags of the open groups
    left = _FIELDS_PER_SLICE
    while tags:
        if len(tags) > _GROUP_NESTING_MAX:
            raise ProtoError(f"groups nest deeper than {_GROUP_NESTING_MAX} at byte {position}")
        inner, position = read_varint(data, position)
        if inner == (tags[-1] & ~7 | 4):
            tags.pop()
        elif inner & 7 == 3 and 0 < inner >> 3 < 1 << 29:
            tags.append(inner)
        else:
            position = skip_field(data, position, inner)
        left -= 1
        if not left:
            yield
            left = _FIELDS_PER_SLICE
    return position
