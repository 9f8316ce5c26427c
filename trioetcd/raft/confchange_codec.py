"""Protobuf encoding of configuration changes, compatible with etcd's `raftpb`.

    ConfChange        1 id, 2 type, 3 node_id (varints, always present), 4 context (bytes, optional)
    ConfChangeV2      1 transition (varint, always present), 2 changes (messages), 3 context (bytes, optional)
    ConfChangeSingle  1 type, 2 node_id (varints, always present)

Empty input decodes to an empty ConfChangeV2, which a leader uses to leave a joint configuration automatically. Unknown
fields are skipped.
"""

from collections.abc import Iterator
from enum import IntEnum

from trioetcd.raft.errors import ConfChangeMalformed
from trioetcd.raft.types import (
    ConfChange,
    ConfChangeSingle,
    ConfChangeTransition,
    ConfChangeType,
    ConfChangeV2,
    Entry,
    EntryType,
)
from trioetcd.util.varint import VarintOverflow, read_varint, varint

_VARINT = 0
_BYTES = 2
_FIXED = {1: 8, 5: 4}  # wire type: bytes to skip


def conf_change_entry(change: ConfChange | ConfChangeV2) -> Entry:
    """Return the entry that proposes `change`. The leader assigns its term and index."""
    entry_type = EntryType.CONF_CHANGE if isinstance(change, ConfChange) else EntryType.CONF_CHANGE_V2
    return Entry(0, 0, entry_type, encode_conf_change(change))


def decode_conf_change_entry(entry: Entry) -> ConfChange | ConfChangeV2:
    """Decode the change in `entry`. Raise `ConfChangeMalformed` if the entry is corrupt or of another type."""
    match entry.type:
        case EntryType.CONF_CHANGE:
            return decode_conf_change(entry.data)
        case EntryType.CONF_CHANGE_V2:
            return decode_conf_change_v2(entry.data)
        case _:
            raise ConfChangeMalformed(
                f"entry {entry.term}/{entry.index} has type {entry.type!r}, which is not a conf change"
            )


def as_v2(change: ConfChange | ConfChangeV2) -> ConfChangeV2:
    if isinstance(change, ConfChangeV2):
        return change
    return ConfChangeV2(changes=(ConfChangeSingle(change.type, change.node_id),), context=change.context)


def encode_conf_change(change: ConfChange | ConfChangeV2) -> bytes:
    if isinstance(change, ConfChange):
        fields = _varint_field(1, change.id) + _varint_field(2, change.type) + _varint_field(3, change.node_id)
        return fields + (_bytes_field(4, change.context) if change.context else b"")
    singles = (_varint_field(1, single.type) + _varint_field(2, single.node_id) for single in change.changes)
    fields = _varint_field(1, change.transition) + b"".join(_bytes_field(2, single) for single in singles)
    return fields + (_bytes_field(3, change.context) if change.context else b"")


def decode_conf_change(data: bytes) -> ConfChange:
    """Decode a `ConfChange`, or raise `ConfChangeMalformed`."""
    numbers, texts = _collect(data)
    return ConfChange(
        type=_enum(ConfChangeType, numbers.get(2, 0)),
        node_id=numbers.get(3, 0),
        context=texts.get(4, [b""])[-1],
        id=numbers.get(1, 0),
    )


def decode_conf_change_v2(data: bytes) -> ConfChangeV2:
    """Decode a `ConfChangeV2`, or raise `ConfChangeMalformed`."""
    numbers, texts = _collect(data)
    singles = [_collect(single)[0] for single in texts.get(2, [])]
    return ConfChangeV2(
        changes=tuple(ConfChangeSingle(_enum(ConfChangeType, s.get(1, 0)), s.get(2, 0)) for s in singles),
        transition=_enum(ConfChangeTransition, numbers.get(1, 0)),
        context=texts.get(3, [b""])[-1],
    )


def _varint_field(number: int, value: int) -> bytes:
    return varint(number << 3 | _VARINT) + varint(value)


def _bytes_field(number: int, value: bytes) -> bytes:
    return varint(number << 3 | _BYTES) + varint(len(value)) + value


def _enum[Enum: IntEnum](enum: type[Enum], value: int) -> Enum:
    if value not in enum._value2member_map_:
        raise ConfChangeMalformed(f"invalid {enum.__name__} {value}; expected one of {list(map(int, enum))}")
    return enum(value)


def _collect(data: bytes) -> tuple[dict[int, int], dict[int, list[bytes]]]:
    """Return the last value of each varint field and all values of each bytes field, keyed by field number."""
    numbers: dict[int, int] = {}
    texts: dict[int, list[bytes]] = {}
    for number, value in _fields(data):
        if isinstance(value, int):
            numbers[number] = value
        else:
            texts.setdefault(number, []).append(value)
    return numbers, texts


def _fields(data: bytes) -> Iterator[tuple[int, int | bytes]]:
    position = 0
    while position < len(data):
        tag, position = _read_varint(data, position)
        wire_type = tag & 7
        if wire_type == _VARINT:
            value, position = _read_varint(data, position)
            yield tag >> 3, value
            continue
        if wire_type == _BYTES:
            length, position = _read_varint(data, position)
        elif wire_type in _FIXED:
            length = _FIXED[wire_type]
        else:
            raise ConfChangeMalformed(f"wire type {wire_type} before byte {position}; expected 0, 1, 2 or 5")
        if position + length > len(data):
            raise ConfChangeMalformed(f"a field of {length} bytes at byte {position} of {len(data)} is truncated")
        if wire_type == _BYTES:
            yield tag >> 3, data[position : position + length]
        position += length


def _read_varint(data: bytes, position: int) -> tuple[int, int]:
    try:
        return read_varint(data, position)
    except (IndexError, VarintOverflow) as error:
        raise ConfChangeMalformed(f"the varint at byte {position} of {len(data)} is truncated or too long") from error
