"""The encoding of messages between members.

A frame is one msgpack array; a WebSocket message or a pipeline's body is one frame:

    frame    [version = 1, [message, ...]]                    no message at all: the link's heartbeat
    message  [type, to, from, term, log_term, index, commit, vote, reject, reject_hint, context, entries, snapshot]
    entries  [[term, index, type, data], ...]
    snapshot nil, or [[[voters, learners, voters_outgoing, learners_next, auto_leave], index, term], data]

Fields are positional, so that nothing but values is on the wire, and named tuples are packed as they are. Decoding
is strict: another version, a field too many or of another type, a number outside 0..2^64-1, a message that a member
only ever sends to itself, or a byte left over make the whole frame `DamagedFrame`. It allocates in proportion to
what arrived: no array may claim more members than the frame has bytes. The most frequent frames have a fast path
(`fixed_frames.py`).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, TypeVar

import msgpack

from trioetcd.peer.fixed_frames import decode_fixed, encode_fixed
from trioetcd.raft.types import (
    LOCAL_MESSAGES,
    ConfState,
    Entry,
    EntryType,
    Message,
    MessageType,
    Snapshot,
    SnapshotMetadata,
    make,
)

FRAME_VERSION: Final = 1

FRAME_BYTES_MAX: Final = 64 * 1024 * 1024
"""The largest frame, on either side. A message is about 1 MiB of entries, or one entry of `--max-request-bytes`."""

FRAME_BYTES_TARGET: Final = 1024 * 1024
"""Messages are gathered into a frame until it is about this large."""

ARRAY_LENGTH_MAX: Final = 262_144
"""Limit for arrays: far above the entries in a message of 1 MiB, and so small that a hostile frame cannot make us
allocate much."""

_UINT64_MAX: Final = 2**64 - 1
_MESSAGE_OVERHEAD_BYTES: Final = 64
_ENTRY_OVERHEAD_BYTES: Final = 24

LOCAL_TYPES: Final = LOCAL_MESSAGES | {MessageType.FORGET_LEADER}
"""Messages that no member sends to another; one that arrives is a fault or an attack."""

_WIRE_TYPES: Final = {int(kind): kind for kind in MessageType if kind not in LOCAL_TYPES}
_ENTRY_TYPES: Final = {int(kind): kind for kind in EntryType}

_PACKER: Final = msgpack.Packer()
"""One packer for all, empty between calls: its buffer is made once."""

_T = TypeVar("_T")


class DamagedFrame(Exception):
    """The received bytes are not a frame of this version. None of them may be used."""


def message_size(message: Message) -> int:
    """About how many bytes a message takes in a frame; never less than half of it."""
    size = _MESSAGE_OVERHEAD_BYTES + len(message.context)
    for entry in message.entries:
        size += len(entry.data) + _ENTRY_OVERHEAD_BYTES
    if message.snapshot is not None:
        size += len(message.snapshot.data) + _MESSAGE_OVERHEAD_BYTES
    return size


def encode_frame(messages: Sequence[Message]) -> bytes:
    """One frame of these messages, in their order. `responses`, which are local, do not travel."""
    if len(messages) == 1 and (fixed := encode_fixed(messages[0])) is not None:
        return fixed
    frame: bytes = _PACKER.pack((FRAME_VERSION, [_fields_of(message) for message in messages]))
    return frame


HEARTBEAT_FRAME: Final = encode_frame(())


def decode_frame(data: bytes) -> list[Message]:
    """The messages of one frame; raises `DamagedFrame`, saying what was expected and what came."""
    size = len(data)
    if size > FRAME_BYTES_MAX:
        raise DamagedFrame(f"a frame of {size} bytes is larger than the {FRAME_BYTES_MAX} bytes that are allowed")
    if (message := decode_fixed(data)) is not None:
        return [message]
    try:
        frame = msgpack.unpackb(
            data,
            use_list=False,
            max_array_len=min(size, ARRAY_LENGTH_MAX),
            max_map_len=0,
            max_str_len=0,
            max_ext_len=0,
        )
    except (ValueError, msgpack.UnpackException) as error:
        raise DamagedFrame(f"a frame of {size} bytes is not msgpack of the expected kind: {error}") from error
    version, messages = _array(frame, 2, "frame")
    if version != FRAME_VERSION:
        raise DamagedFrame(f"a frame of version {version!r} came; this member reads version {FRAME_VERSION} only")
    return [_message(fields) for fields in _typed(messages, tuple, "messages")]


def _fields_of(message: Message) -> tuple[object, ...]:
    return (
        message.type,
        message.to,
        message.from_,
        message.term,
        message.log_term,
        message.index,
        message.commit,
        message.vote,
        message.reject,
        message.reject_hint,
        message.context,
        message.entries,
        message.snapshot,
    )


def _message(fields: Any) -> Message:
    if type(fields) is not tuple or len(fields) != 13:
        _check_message(fields)
    number, to, from_, term, log_term, index, commit, vote, reject, reject_hint, context, entries, snapshot = fields
    if not (
        type(number) is type(to) is type(from_) is type(term) is type(log_term) is int
        and type(index) is type(commit) is type(vote) is type(reject_hint) is int
        and (to >= 0 and from_ >= 0 and term >= 0 and log_term >= 0)  # msgpack has none beyond 64 bits
        and (index >= 0 and commit >= 0 and vote >= 0 and reject_hint >= 0)
        and type(reject) is bool
        and type(context) is bytes
        and type(entries) is tuple
    ):
        _check_message(fields)
    if (kind := _WIRE_TYPES.get(number)) is None:
        raise _unknown("type of message", number, _WIRE_TYPES)
    entries = tuple(map(_entry, entries))
    snapshot = None if snapshot is None else _snapshot(snapshot)
    return Message(
        kind, to, from_, term, log_term, index, entries, commit, vote, snapshot, reject, reject_hint, context
    )


def _check_message(fields: object) -> None:
    """Raise the `DamagedFrame` that says what is wrong with the fields."""
    *numbers, reject, reject_hint, context, entries, _ = _array(fields, 13, "message")
    for number in (*numbers, reject_hint):
        _uint(number)
    _typed(entries, tuple, "entries"), _typed(reject, bool, "reject"), _typed(context, bytes, "context")


def _entry(fields: object) -> Entry:
    term, index, number, data = fields if type(fields) is tuple and len(fields) == 4 else _array(fields, 4, "entry")
    if not (type(term) is type(index) is type(number) is int and type(data) is bytes and term >= 0 and index >= 0):
        _uint(term), _uint(index), _uint(number), _typed(data, bytes, "data of an entry")
    if (kind := _ENTRY_TYPES.get(number)) is None:
        raise _unknown("type of entry", number, _ENTRY_TYPES)
    return make(Entry, (term, index, kind, data))


def _snapshot(fields: object) -> Snapshot:
    metadata, data = _array(fields, 2, "snapshot")
    conf_state, index, term = _array(metadata, 3, "metadata of a snapshot")
    *groups, auto_leave = _array(conf_state, 5, "configuration")
    voters, learners, outgoing, learners_next = (_ids(group) for group in groups)
    configuration = ConfState(voters, learners, outgoing, learners_next, _typed(auto_leave, bool, "auto_leave"))
    position = SnapshotMetadata(configuration, _uint(index), _uint(term))
    return Snapshot(position, _typed(data, bytes, "data of a snapshot"))


def _ids(group: object) -> tuple[int, ...]:
    return tuple(_uint(member) for member in _typed(group, tuple, "members"))


def _uint(value: object) -> int:
    # bool is an int to Python, but not on the wire.
    if type(value) is not int or not 0 <= value <= _UINT64_MAX:
        raise DamagedFrame(f"a number from 0 to 2^64-1 was expected, {value!r:.100} came")
    return value


def _typed(value: object, kind: type[_T], what: str) -> _T:
    if type(value) is not kind:
        raise DamagedFrame(f"{what}: {kind.__name__} was expected, {type(value).__name__} came")
    return value


def _array(value: object, length: int, what: str) -> tuple[Any, ...]:
    if type(value) is not tuple or len(value) != length:
        raise DamagedFrame(f"{what}: an array of {length} fields was expected, {value!r:.100} came")
    return value


def _unknown(what: str, value: int, known: dict[int, Any]) -> DamagedFrame:
    return DamagedFrame(f"{what}: one of {sorted(known)} was expected, {value} came")
