"""Fixed frames beside the general codec, which is all that earlier versions have."""

from __future__ import annotations

from dataclasses import replace

import pytest

from trioetcd.peer import framing
from trioetcd.peer.fixed_frames import decode_fixed, encode_fixed
from trioetcd.raft.types import Entry, EntryType, Message, MessageType, Snapshot

APPEND = Message(MessageType.APP, 2**64 - 1, 2, 3, 4, 5, (Entry(6, 7, data=b"data"),), 8)
FIXED = [
    APPEND,
    replace(APPEND, entries=()),
    replace(APPEND, entries=(Entry(6, 7),)),
    Message(MessageType.APP_RESP, 1, 2, 3, index=4),
    Message(MessageType.HEARTBEAT, 1, 2, 3, commit=4),
    Message(MessageType.HEARTBEAT_RESP, 1, 2, 3, context=b"12345678"),
]


@pytest.fixture(autouse=True)
def general_codec_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(framing, "decode_fixed", lambda _: None)


@pytest.mark.parametrize("message", FIXED)
def test_both_read_the_same(message: Message) -> None:
    frame = encode_fixed(message)
    assert framing.decode_frame(frame) == [decode_fixed(frame)] == [message]


@pytest.mark.parametrize("message", FIXED)
def test_a_changed_frame_is_left_to_the_general_codec_or_read_as_by_it(message: Message) -> None:
    frame = encode_fixed(message)
    for place in range(len(frame)):
        assert decode_fixed(frame[:place]) is None
        for byte in range(256):
            for rest in (frame[place:], frame[place + 1 :]):
                changed = frame[:place] + bytes([byte]) + rest
                if (decoded := decode_fixed(changed)) is not None:
                    assert framing.decode_frame(changed) == [decoded]


@pytest.mark.parametrize(
    "change",
    [
        {"type": MessageType.PROP},
        {"reject": True},
        {"reject_hint": 1},
        {"vote": 1},
        {"snapshot": Snapshot()},
        {"context": b"12345678"},
        {"context": b"1", "entries": ()},
        {"entries": APPEND.entries * 2},
        {"entries": (Entry(6, 7, EntryType.CONF_CHANGE),)},
    ],
    ids=str,
)
def test_other_messages_have_no_fixed_form(change) -> None:
    assert encode_fixed(replace(APPEND, **change)) is None
