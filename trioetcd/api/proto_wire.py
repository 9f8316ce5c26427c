"""The protobuf wire format: field tags, and how to skip a field.

A tag is `number << 3 | wire type`. Wire type 0 is a varint; wire type 2 is a length followed by that many bytes.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Final

from trioetcd.api.schema import FieldSpec, WireType, fields_of
from trioetcd.varint import read_varint

DELIMITED: Final = (WireType.BYTES, WireType.STRING, WireType.MESSAGE)
_GROUP_NESTING_MAX: Final = 100
_FIELDS_A_STEP: Final = 1024


class ProtoError(Exception):
    """The data are not a protobuf encoding of the message; the text names the field and the byte.

    `told` is the text for clients, in the words of Go's protobuf.
    """

    told = "proto: cannot parse invalid wire-format data"


class NotUtf8(ProtoError):
    """A field of text holds something else."""

    told = "string field contains invalid UTF-8"


def tag_of(spec: FieldSpec, *, packed: bool = False) -> int:
    """The tag of a field."""
    return spec.number << 3 | (2 if packed or spec.wire_type in DELIMITED else 0)


def is_packed(spec: FieldSpec) -> bool:
    """True if the field is a list of numbers, which are written as one piece."""
    return spec.repeated and spec.wire_type not in DELIMITED


def by_number(cls: type) -> list[FieldSpec]:
    """The fields of a message in the order in which they are written."""
    return sorted(fields_of(cls), key=lambda spec: spec.number)


def skip_field(data: bytes, position: int, tag: int) -> int:
    """The position behind the unknown field whose tag has been read; it may be behind the end of the data."""
    if not 0 < tag >> 3 < 1 << 29:
        raise ProtoError(f"field number {tag >> 3} before byte {position}")
    match tag & 7:
        case 0:
            return read_varint(data, position)[1]
        case 1:
            return position + 8
        case 2:
            length, position = read_varint(data, position)
            return position + length
        case 3:
            steps = skip_group(data, position, tag)
            while True:
                try:
                    next(steps)
                except StopIteration as end:
                    behind: int = end.value
                    return behind
        case 5:
            return position + 4
        case wire_type:
            raise ProtoError(f"field {tag >> 3} has wire type {wire_type} before byte {position}")


def skip_group(data: bytes, position: int, tag: int) -> Generator[None, None, int]:
    """As `skip_field` for a group, in steps of many fields.

    Groups are gone from proto3, but an unknown field may be one: it goes on to its own end tag (wire type 4).
    """
    tags = [tag]  # of the groups that are open
    left = _FIELDS_A_STEP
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
            left = _FIELDS_A_STEP
    return position
