"""Parsing a stream of JSON values that arrives in chunks."""

import pytest

from trioetcd.api import json_codec
from trioetcd.api import messages as m
from trioetcd.scheduling.slicing import run_to_completion

CREATE = m.WatchRequest(create_request=m.WatchCreateRequest(key=b"foo"))
CANCEL = m.WatchRequest(cancel_request=m.WatchCancelRequest(watch_id=1))
BOTH = b' {"create_request":{"key":"Zm9v","x":"}\\"{"}}{"cancel_request":{"watch_id":"1"}}\n'


@pytest.mark.parametrize("size", [1, 2, 3, 7, 30, 1000])
def test_a_stream_decodes_to_the_same_messages_for_any_chunk_size(size: int) -> None:
    decoder = json_codec.StreamDecoder(m.WatchRequest)
    pieces = [BOTH[start : start + size] for start in range(0, len(BOTH), size)]
    assert [message for piece in pieces for message in decoder.feed(piece)] == [CREATE, CANCEL]
    assert decoder.finish() == []


def test_a_value_is_returned_as_soon_as_it_is_complete() -> None:
    decoder = json_codec.StreamDecoder(m.WatchRequest)
    assert decoder.feed(b'{"progress_request":{}}') == [m.WatchRequest(progress_request=m.WatchProgressRequest())]
    assert decoder.feed(b"null") == [m.WatchRequest()]


@pytest.mark.parametrize(
    ("bad", "message"),
    [
        (b"{bad", "expected a quoted name, got 'b'"),
        (b'{"cancel_request":{"watch_id":"x"}}', "watch_id must be an integer"),
        (b"[]", "the message must be an object"),
    ],
)
def test_values_that_precede_invalid_json_are_still_returned(bad: bytes, message: str) -> None:
    decoder = json_codec.StreamDecoder(m.WatchRequest)
    assert decoder.feed(b'{"create_request":{"key":"Zm9v"}}' + bad) == [CREATE]
    assert decoder.error is not None
    for _ in range(2):
        with pytest.raises(json_codec.JsonError) as refusal:
            decoder.feed(b"{}")
        assert message in refusal.value.message


def test_an_invalid_first_value_raises_immediately() -> None:
    with pytest.raises(json_codec.JsonError, match="expected a value, got 'x'"):
        json_codec.StreamDecoder(m.WatchRequest).feed(b"x")


def test_eof_inside_a_value_is_an_error() -> None:
    decoder = json_codec.StreamDecoder(m.WatchRequest)
    assert decoder.feed(b'{"create_request"') == []
    with pytest.raises(json_codec.JsonError, match="the input ends within a value"):
        decoder.finish()


def test_an_unterminated_value_is_rejected_at_the_size_limit() -> None:
    decoder = json_codec.StreamDecoder(m.WatchRequest, value_size_max=1000)
    assert decoder.feed(b'{"x":"' + b"y" * 900) == []
    with pytest.raises(json_codec.JsonError, match="larger than 1000 bytes"):
        decoder.feed(b"y" * 200)
    smaller = json_codec.StreamDecoder(m.WatchRequest, value_size_max=1000)
    assert [len(smaller.feed(b'{"x":"' + b"y" * 550 + b'"}')) for _ in range(2)] == [1, 1]


@pytest.mark.parametrize(
    ("data", "count"),
    [(b"{}" * 20_000, 20_000), (b'{"x":[%b{}]}' % (b"{}," * 20_000), 1), (b'{"x":[%b' % (b"{}," * 20_000), 0)],
)
def test_large_input_is_decoded_incrementally(data: bytes, count: int) -> None:
    steps = json_codec.StreamDecoder(m.WatchRequest).feed_in_slices(data)
    for _ in range(9):
        next(steps)
    assert run_to_completion(steps) == [m.WatchRequest()] * count
