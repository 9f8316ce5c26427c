import contextlib

import msgpack
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from trioetcd.peer import framing
from trioetcd.peer.framing import DamagedFrame, decode_frame, encode_frame
from trioetcd.raft.types import ConfState, Entry, EntryType, Message, MessageType, Snapshot, SnapshotMetadata

relaxed = settings(deadline=None, suppress_health_check=[HealthCheck.too_slow])  # generous, for a busy machine

ids = st.integers(0, 2**64 - 1)
groups = st.lists(ids, max_size=3).map(tuple)
entries = st.builds(Entry, ids, ids, st.sampled_from(EntryType), st.binary(max_size=40))
snapshots = st.builds(
    Snapshot,
    st.builds(SnapshotMetadata, st.builds(ConfState, groups, groups, groups, groups, st.booleans()), ids, ids),
    st.binary(max_size=10),
)
messages = st.builds(
    Message,
    type=st.sampled_from([kind for kind in MessageType if kind not in framing.LOCAL_TYPES]),
    to=ids,
    from_=ids,
    term=ids,
    log_term=ids,
    index=ids,
    entries=st.lists(entries, max_size=3).map(tuple),
    commit=ids,
    vote=ids,
    snapshot=st.none() | snapshots,
    reject=st.booleans(),
    reject_hint=ids,
    context=st.binary(max_size=10),
    responses=st.just(()),
)


@relaxed
@given(st.lists(messages, max_size=4))
def test_frames_round_trip(batch: list[Message]) -> None:
    assert decode_frame(encode_frame(batch)) == batch


@relaxed
@given(st.lists(messages, min_size=1, max_size=2), st.data())
def test_a_corrupt_frame_is_rejected_or_decodes_to_valid_messages(batch: list[Message], data: st.DataObject) -> None:
    frame = bytearray(encode_frame(batch))
    frame[data.draw(st.integers(0, len(frame) - 1))] ^= data.draw(st.integers(1, 255))
    try:
        decoded = decode_frame(bytes(frame))
    except DamagedFrame:
        return
    assert encode_frame(decoded)


@relaxed
@given(st.binary(max_size=200))
def test_decoding_arbitrary_bytes_either_succeeds_or_raises_a_frame_error(data: bytes) -> None:
    with contextlib.suppress(DamagedFrame):
        decode_frame(data)


def test_truncated_frames_and_trailing_bytes_are_rejected() -> None:
    frame = encode_frame([Message(MessageType.APP, 1, 2, entries=(Entry(1, 1, data=b"x" * 50),))])
    for end in range(len(frame)):
        with pytest.raises(DamagedFrame):
            decode_frame(frame[:end])
    with pytest.raises(DamagedFrame):
        decode_frame(frame + b"\x00")


def fields(**changes: object) -> tuple[object, ...]:
    values: dict[str, object] = dict.fromkeys(
        ("type", "to", "from_", "term", "log_term", "index", "commit", "vote", "reject", "hint", "context"), 0
    )
    values |= {"type": 3, "reject": False, "context": b"", "entries": (), "snapshot": None}
    return tuple((values | changes).values())


@pytest.mark.parametrize(
    ("frame", "reason"),
    [
        (msgpack.packb((2, ())), "version 2"),
        (msgpack.packb((True, ())), "got `bool`"),
        (msgpack.packb((1, (), 3)), "of length 2"),
        (msgpack.packb([1, {}]), "Expected `array`"),
        (msgpack.packb((1, {"a": 1})), "msgpack"),
        (msgpack.packb((1, (fields()[:-1],))), "of length 13"),
        (msgpack.packb((1, (fields(term=-1),))), ">= 0"),
        (msgpack.packb((1, (fields(term=1.5),))), "Expected `int`"),
        (msgpack.packb((1, (fields(term=True),))), "Expected `int`"),
        (msgpack.packb((1, (fields(reject=1),))), "Expected `bool`"),
        (msgpack.packb((1, (fields(context="text"),))), "msgpack"),
        (msgpack.packb((1, (fields(type=int(MessageType.HUP)),))), "local message type"),
        (msgpack.packb((1, (fields(type=99),))), "enum value 99"),
        (msgpack.packb((1, (fields(entries=((1, 1, 9, b""),)),))), "enum value 9"),
        (msgpack.packb((1, (fields(entries=((1, 1, 0, None),)),))), "Expected `bytes`"),
        (msgpack.packb((1, (fields(snapshot=((), b"")),))), "of length 3"),
        (b"\xdd\xff\xff\xff\xff", "msgpack"),
        (b"\x92\x01" + b"\xdd\x00\x00\x00\x05" * 2000, "msgpack"),
    ],
)
def test_a_malformed_frame_is_rejected_with_a_specific_reason(frame: bytes, reason: str) -> None:
    with pytest.raises(DamagedFrame, match=reason):
        decode_frame(frame)


def test_a_frame_over_the_size_limit_is_rejected_before_decoding(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(framing, "FRAME_BYTES_MAX", 10)
    with pytest.raises(DamagedFrame, match="exceeds the limit of 10"):
        decode_frame(encode_frame([Message(MessageType.APP, entries=(Entry(1, 1, data=b"x" * 50),))]))


@relaxed
@given(messages)
def test_the_message_size_estimate_is_at_least_a_third_of_the_encoded_size(message: Message) -> None:
    real = len(encode_frame([message]))
    assert framing.message_size(message) >= real / 3


def test_integers_padded_to_eight_bytes_are_decoded() -> None:
    """Release 0.2.0 encodes its most frequent frames this way."""
    numbers = b"".join(b"\xcf" + number.to_bytes(8, "big") for number in (1, 2, 3, 0, 7, 0))
    frame = b"\x92\x01\x91\x9d\x04" + numbers + b"\x00\xc2\x00\xc4\x00\x90\xc0"
    assert decode_frame(frame) == [Message(MessageType.APP_RESP, to=1, from_=2, term=3, index=7)]


@relaxed
@given(st.lists(messages, max_size=4))
def test_frames_are_plain_msgpack(batch: list[Message]) -> None:
    frame = encode_frame(batch)
    assert msgpack.packb(msgpack.unpackb(frame)) == frame
