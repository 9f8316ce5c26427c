"""The frames of a lone write or read, with every number at a fixed place.

They are frames of `framing` like any other, as msgpack lets a small number take 8 bytes: a member of any version reads
them. But one `Struct` reads and writes them too, and what it returns needs no check of its type: a quarter
fewer instructions on either side.

Such a frame has one message, which neither votes nor rejects, and has either one normal entry or a short context.
"""

from __future__ import annotations

from struct import Struct
from typing import Final

from trioetcd.raft.types import APP, APP_RESP, HEARTBEAT, HEARTBEAT_RESP, NORMAL, Entry, Message, make

_STARTS: Final = {kind: b"\x92\x01\x91\x9d%c" % kind for kind in (APP, APP_RESP, HEARTBEAT, HEARTBEAT_RESP)}
"""By the type of the message: `[1, [[type`."""
_KINDS: Final = {start: kind for kind, start in _STARTS.items()}
_U64: Final = 0xCF  # a number of 8 bytes follows

_HEAD: Final = Struct(">5s BQ BQ BQ BQ BQ BQ 5s")  # start, to, from, term, log_term, index, commit, and one of:
_NO_CONTEXT: Final = b"\x00\xc2\x00\xc4\x00"  # no vote, no reject, no hint, a context of no bytes
_READ_CONTEXT: Final = b"\x00\xc2\x00\xc4\x08"  # or of 8, as a ReadIndex round has
_CONTEXTS: Final = {0: _NO_CONTEXT, 8: _READ_CONTEXT}
_HEAD_BYTES: Final = _HEAD.size
_NO_ENTRIES: Final = b"\x90\xc0"  # and no snapshot

_ENTRY: Final = Struct(">3s Q BQ 2s I")  # term, index, and the length of the data
_BEFORE_TERM: Final = b"\x91\x94\xcf"
_BEFORE_LENGTH: Final = b"\x00\xc6"  # a normal entry
_DATA_AT: Final = _HEAD_BYTES + _ENTRY.size
_NO_SNAPSHOT: Final = b"\xc0"


def encode_fixed(message: Message) -> bytes | None:
    """The frame of this message alone; None if it has no fixed form."""
    entries, context = message.entries, message.context
    start, end = _STARTS.get(message.type), _CONTEXTS.get(len(context))
    if not start or not end or message.reject or message.reject_hint or message.vote or message.snapshot is not None:
        return None
    head = _HEAD.pack(
        start, _U64, message.to, _U64, message.from_, _U64, message.term,
        _U64, message.log_term, _U64, message.index, _U64, message.commit, end,
    )  # fmt: skip
    if not entries:
        return head + context + _NO_ENTRIES
    term, index, kind, data = entries[0]
    if context or len(entries) > 1 or kind is not NORMAL:
        return None
    return b"".join((head, _ENTRY.pack(_BEFORE_TERM, term, _U64, index, _BEFORE_LENGTH, len(data)), data, _NO_SNAPSHOT))


def decode_fixed(frame: bytes) -> Message | None:
    """The message of a frame that `encode_fixed` may have made; None for any other bytes."""
    size = len(frame)
    if size <= _HEAD_BYTES:
        return None
    start, u1, to, u2, from_, u3, term, u4, log_term, u5, index, u6, commit, end = _HEAD.unpack_from(frame)
    kind = _KINDS.get(start)
    if kind is None or not u1 == u2 == u3 == u4 == u5 == u6 == _U64:
        return None
    if size <= _DATA_AT:
        context = frame[_HEAD_BYTES:-2]
        if end != _CONTEXTS.get(len(context)) or frame[-2:] != _NO_ENTRIES:
            return None
        message = Message(kind, to, from_, term, log_term, index, (), commit)
        message.context = context
        return message
    before_term, entry_term, u7, entry_index, before_length, length = _ENTRY.unpack_from(frame, _HEAD_BYTES)
    if end != _NO_CONTEXT or before_term != _BEFORE_TERM or u7 != _U64 or before_length != _BEFORE_LENGTH:
        return None
    if frame[_DATA_AT + length :] != _NO_SNAPSHOT:
        return None
    entry = make(Entry, (entry_term, entry_index, NORMAL, frame[_DATA_AT:-1]))
    return Message(kind, to, from_, term, log_term, index, (entry,), commit)
