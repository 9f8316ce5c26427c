"""An example of each rule of the protobuf wire format."""

import tracemalloc

import pytest

from trioetcd.api import messages as m
from trioetcd.api import proto_codec


@pytest.mark.parametrize(
    ("message", "encoded"),
    [
        (m.PutRequest(), ""),
        (m.PutRequest(key=b"a", value=b"bc"), "0a0161 12026263"),
        (m.PutRequest(key=b"a", value=b"bc", lease=300, prev_kv=True), "0a0161 12026263 18ac02 2001"),
        (m.RangeRequest(limit=-1), "18ffffffffffffffffff01"),
        (m.RangeRequest(sort_order=-1), "28ffffffffffffffffff01"),
        (m.Compare(range_end=b"z", lease=0), "4000 82047a".replace("7a", "017a")),
        (m.RangeResponse(header=m.ResponseHeader(), kvs=[m.KeyValue(), m.KeyValue(version=1)]), "0a00 1200 12022001"),
        (m.RequestOp(request_txn=m.TxnRequest()), "2200"),
        (m.WatchCreateRequest(filters=[0, 1, 200]), "2a04 0001c801"),
        (m.HashKVResponse(hash=4294967295), "10ffffffff0f"),
        (m.AuthRoleAddRequest(name="\u00e9"), "0a02c3a9"),
    ],
)
def test_messages_match_their_expected_encoding(message: object, encoded: str) -> None:
    data = bytes.fromhex(encoded)
    assert proto_codec.encode(message) == data
    assert proto_codec.encoded_size(message) == len(data)
    assert proto_codec.decode(type(message), data) == message


@pytest.mark.parametrize(
    ("cls", "encoded", "message"),
    [
        (m.WatchCreateRequest, "28012800", m.WatchCreateRequest(filters=[1, 0])),  # not packed
        (m.PutRequest, "0a01610a0162", m.PutRequest(key=b"b")),  # the last value wins
        (m.PutResponse, "0a0208010a021002", m.PutResponse(header=m.ResponseHeader(cluster_id=1, member_id=2))),
        (m.RequestOp, "0a0012030a0161", m.RequestOp(request_put=m.PutRequest(key=b"a"))),  # the last oneof field wins
        (m.PutRequest, "980601 9906" + "00" * 8 + "9a060100 9d0600000000 9b0608019c06", m.PutRequest()),
        (m.DefragmentRequest, "0801", m.DefragmentRequest()),
        (m.PutRequest, "0801 1a00 120161", m.PutRequest(value=b"a")),  # known fields, wrong wire types
    ],
)  # fmt: skip
def test_non_canonical_encodings_are_decoded(cls: type, encoded: str, message: object) -> None:
    assert proto_codec.decode(cls, bytes.fromhex(encoded)) == message


@pytest.mark.parametrize(
    ("encoded", "message"),
    [
        ("0a0561", "a field is truncated at byte 3"),
        ("0a", "a field is truncated at byte 1"),
        ("18", "a field is truncated at byte 1"),
        ("1880", "a field is truncated at byte 2"),
        ("9a0605", "a field is truncated at byte 3"),
        ("990600", "a field is truncated at byte 3"),
        ("18" + "80" * 11, "the number before byte 11 has more than 64 bits"),
        ("18" + "ff" * 9 + "02", "the number before byte 11 has more than 64 bits"),
        ("0001", "field number 0 before byte 1"),
        ("8080808010 00", "field number 536870912"),
        ("9e06", "field 99 has wire type 6"),
        ("0c", "field 1 has wire type 4"),
        ("9b06" * 200, "groups nest deeper than 100"),
    ],
)
def test_malformed_protobuf_is_rejected_with_a_specific_error_message(encoded: str, message: str) -> None:
    with pytest.raises(proto_codec.ProtoError, match=message) as caught:
        proto_codec.decode(m.PutRequest, bytes.fromhex(encoded))
    assert caught.value.go_message == "proto: cannot parse invalid wire-format data"


def test_a_string_field_with_invalid_utf8_is_rejected() -> None:
    with pytest.raises(proto_codec.NotUtf8, match=r"AuthRoleAddRequest\.name: not UTF-8") as caught:
        proto_codec.decode(m.AuthRoleAddRequest, b"\n\x01\xff")
    assert caught.value.go_message == "string field contains invalid UTF-8"
    with pytest.raises(proto_codec.ProtoError, match="truncated"):
        proto_codec.decode(m.AuthRoleAddRequest, b"\n\x02\xff")


def test_cached_response_headers_encode_correctly_for_any_revision() -> None:
    """Headers are assembled from cached parts."""
    for revision in (0, -1, 1, 127, 128, 129, 255, 256, 16_383, 16_384, 1 << 40, (1 << 63) - 1):
        for term in (0, 7):
            header = m.ResponseHeader(1 << 63, 300, revision, term)
            encoded = proto_codec.encode(header)
            assert proto_codec.encode(m.PutResponse(header=header)) == b"\x0a" + bytes([len(encoded)]) + encoded


def test_messages_nested_deeper_than_256_levels_are_rejected() -> None:
    data = b""
    for _ in range(129):  # two levels each
        data = proto_codec.encode(m.RequestOp(request_txn=m.TxnRequest()))[:1] + _delimited(b"\x12" + _delimited(data))
    with pytest.raises(proto_codec.ProtoError, match="nest deeper than 256"):
        proto_codec.decode(m.RequestOp, data)


def _delimited(data: bytes) -> bytes:
    length = len(data)
    return (bytes([length]) if length < 128 else bytes([length & 127 | 128, length >> 7])) + data


@pytest.mark.parametrize("cluster_id", [1, 0x18, 0x18 << 56, 0x18 << 49, (1 << 64) - 1, 0x1818181818181818])
def test_response_headers_round_trip(cluster_id: int) -> None:
    """The decoder caches the bytes that headers share, and must not confuse two headers."""
    for member_id in (2, 0x18 << 56, 0x98 << 49, (1 << 64) - 2):
        for revision in (*range(120, 300), 0x18, 0x1898, 1 << 40, (1 << 40) + 1):
            header = m.ResponseHeader(cluster_id, member_id, revision, raft_term=revision % 3)
            assert proto_codec.decode(m.ResponseHeader, proto_codec.encode(header)) == header


def test_modifying_a_decoded_header_does_not_affect_headers_decoded_later() -> None:
    data = proto_codec.encode(m.ResponseHeader(1 << 63, 1 << 62, 1000, 2))
    proto_codec.decode(m.ResponseHeader, data).cluster_id = 0
    assert proto_codec.decode(m.ResponseHeader, data).cluster_id == 1 << 63


@pytest.mark.parametrize("key_size", [0, 1, 127, 128, 300])
@pytest.mark.parametrize("value_size", [0, 1, 127, 128, 16_383, 16_384, 3_000_000])
def test_puts_of_any_size_round_trip(key_size: int, value_size: int) -> None:
    put = m.PutRequest(key=b"k" * key_size, value=b"\x12" * value_size)
    data = proto_codec.encode(put)
    assert len(data) == proto_codec.encoded_size(put)
    assert proto_codec.decode(m.PutRequest, data) == put
    for more in (m.PutRequest(lease=5), m.PutRequest(prev_kv=True), m.PutRequest(key=b"other")):
        decoded = proto_codec.decode(m.PutRequest, data + proto_codec.encode(more))
        assert decoded == m.PutRequest(more.key or put.key, put.value, more.lease, more.prev_kv)
    if data:
        with pytest.raises(proto_codec.ProtoError):
            proto_codec.decode(m.PutRequest, data[:-1])


def test_put_responses_round_trip() -> None:
    header = m.ResponseHeader(cluster_id=1 << 63, member_id=0x18, revision=5_000, raft_term=2)
    for response in (m.PutResponse(), m.PutResponse(header), m.PutResponse(header, m.KeyValue(b"a", 1, 2, 3, b"b"))):
        data = proto_codec.encode(response)
        assert len(data) == proto_codec.encoded_size(response)
        assert proto_codec.decode(m.PutResponse, data) == response
    with pytest.raises(proto_codec.ProtoError):
        proto_codec.decode(m.PutResponse, proto_codec.encode(m.PutResponse(header))[:-1])


class _Counted(bytes):
    """Counts the bytes copied by concatenation."""

    copied = 0

    def __getitem__(self, place: object) -> object:
        found = super().__getitem__(place)  # type: ignore[index] # an index or a slice
        return _Counted(found) if isinstance(found, bytes) else found

    def __add__(self, other: bytes) -> bytes:
        _Counted.copied += len(self) + len(other)
        return _Counted(super().__add__(other))


def test_duplicates_of_a_message_field_are_merged_without_copying_bytes_twice() -> None:
    data = _Counted(b"\x0a\x03\x0a\x01a" * 1000)
    assert proto_codec.decode(m.RequestOp, data) == m.RequestOp(request_range=m.RangeRequest(key=b"a"))
    assert _Counted.copied <= len(data)


def _decode_in_steps(cls: type, data: bytes) -> tuple[object, int]:
    steps, count = proto_codec.decode_in_slices(cls, data), 0
    while True:
        count += 1
        try:
            next(steps)
        except StopIteration as end:
            return end.value, count


@pytest.mark.parametrize("depth", [45, 127])
def test_decoder_memory_use_does_not_grow_with_nesting_depth(depth: int) -> None:
    txn = m.TxnRequest(success=[m.RequestOp(request_put=m.PutRequest(b"k", bytes(1000)))] * 1000)
    for _ in range(depth):
        txn = m.TxnRequest(success=[m.RequestOp(request_txn=txn)])
    data = proto_codec.encode(txn)
    tracemalloc.start()
    try:
        next(proto_codec.decode_in_slices(m.TxnRequest, data))
        assert tracemalloc.get_traced_memory()[1] < len(data), (
            "the first step of incremental decoding must not copy the input buffer"
        )
        decoded, _ = _decode_in_steps(m.TxnRequest, data)
        assert tracemalloc.get_traced_memory()[1] < 2 * len(data)
    finally:
        tracemalloc.stop()
    assert proto_codec.encode(decoded) == data


def test_a_long_packed_field_is_decoded_incrementally() -> None:
    request = m.WatchCreateRequest(filters=[1, 300, -1] * 10_000)
    decoded, steps = _decode_in_steps(m.WatchCreateRequest, proto_codec.encode(request))
    assert decoded == request
    assert steps > 10


@pytest.mark.parametrize("encoded", ["1202 0a02 7800", "1201 18 7800", "1202 1880 7800"])
def test_a_field_that_overruns_its_enclosing_message_is_rejected(encoded: str) -> None:
    with pytest.raises(proto_codec.ProtoError, match="PutRequest: a field is truncated"):
        proto_codec.decode(m.RequestOp, bytes.fromhex(encoded))


@pytest.mark.parametrize(
    ("cls", "field", "low", "high"),
    [
        (m.RangeRequest, "revision", -(2**63), 2**63 - 1),
        (m.RangeRequest, "sort_order", -(2**31), 2**31 - 1),
        (m.MemberRemoveRequest, "ID", 0, 2**64 - 1),
        (m.HashResponse, "hash", 0, 2**32 - 1),
    ],
)
def test_an_integer_is_encoded_exactly_or_refused(cls: type, field: str, low: int, high: int) -> None:
    for number in (low, high):
        assert getattr(proto_codec.decode(cls, proto_codec.encode(cls(**{field: number}))), field) == number
    for number in (low - 1, high + 1, 2**64 + 2):
        with pytest.raises(ValueError, match=f"{field} must be an integer from {low} to {high}, not {number}"):
            proto_codec.encode(cls(**{field: number}))
