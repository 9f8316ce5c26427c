"""Requests and responses between the HTTP/2 server and an `h2` client."""

from random import Random

import h2.events
import h2.settings
import pytest

from tests.net.http2.rig import HEAD, REQUEST, TRAILERS, Pair, echo, headers, opened, split
from trioetcd.net.http2 import (
    DataReceived,
    Drained,
    ErrorCode,
    Event,
    PingAcked,
    Pinged,
    ServerConnection,
    Stream,
    StreamReset,
    decode_string,
    encode_block,
)
from trioetcd.net.http2 import frames as f

HEAD_FIELDS = [(":status", "200"), ("content-type", "text/x")]
TRAILING_FIELDS = [("state", "0"), ("reason", "")]


def test_a_request_produces_one_event_and_its_response_has_headers_body_and_trailers() -> None:
    pair = Pair(echo)
    first, second = pair.request(b"hello"), pair.request(b"again")
    pair.exchange()
    assert [type(event) for event in pair.server_events] == [Stream, Stream]
    assert pair.answers() == {first: b"hello", second: b"again"}
    [answer, _] = pair.events(h2.events.ResponseReceived)
    assert answer.headers == HEAD_FIELDS
    [trailers, _] = pair.events(h2.events.TrailersReceived)
    assert trailers.headers == TRAILING_FIELDS
    assert pair.server.streams == {}


def test_a_per_request_deadline_header_is_decoded_when_the_other_headers_are_cached() -> None:
    pair = Pair(echo)
    for deadline in ("1S", "2S"):
        pair.request(b"x", token="abc", deadline=deadline)
        pair.exchange()  # the first request sets the table size, so that the second hits the cache
    first, second = pair.server_events
    assert isinstance(first, Stream)
    assert isinstance(second, Stream)
    assert first.head.method == b"POST"
    assert first.head.path == b"/a.B/C"
    assert first.head.first(b"token") == b"abc"
    assert first.head.first(b"none") is None
    assert first.encoded_varying is None or decode_string(first.encoded_varying) == b"1S"
    assert second.encoded_varying is not None
    assert decode_string(second.encoded_varying) == b"2S"
    assert second.head.first(b"token") == b"abc"


def test_repeated_response_headers_are_sent_as_hpack_table_indexes() -> None:
    pair = Pair()
    sizes = []
    for number in range(4):
        pair.request(b"a")
        pair.exchange()
        stream = pair.server_events[-1]
        refused = encode_block([(b"state", b"%d" % number)])  # never cached
        pair.server.respond(stream, HEAD, b"b", refused if number == 2 else TRAILERS)
        out = pair.server.take_output()
        sizes.append(len(out))
        pair.client_events += pair.client.receive_data(out)
    assert sizes[1] == sizes[3] == 3 * 9 + len(b"\x88\xc0b\xbf\xbe") < sizes[0] - 30
    assert [event.headers for event in pair.events(h2.events.ResponseReceived)] == 4 * [HEAD_FIELDS]
    told = [event.headers for event in pair.events(h2.events.TrailersReceived)]
    assert told == [TRAILING_FIELDS, TRAILING_FIELDS, [("state", "2")], TRAILING_FIELDS]


@pytest.mark.parametrize("size", [0, 100, 4096, 1 << 20])
def test_response_headers_stay_decodable_after_the_client_resizes_its_hpack_table(size: int) -> None:
    pair = Pair(echo)
    for _ in range(2):
        for _ in range(2):
            pair.request(b"a")
            pair.exchange()
        pair.client.update_settings({h2.settings.SettingCodes.HEADER_TABLE_SIZE: size})
    assert [event.headers for event in pair.events(h2.events.ResponseReceived)] == 4 * [HEAD_FIELDS]
    assert [event.headers for event in pair.events(h2.events.TrailersReceived)] == 4 * [TRAILING_FIELDS]


def test_requests_using_the_default_hpack_table_before_the_settings_exchange_are_decoded() -> None:
    pair = Pair(echo)
    pair.request(b"a", token="secret")
    pair.request(b"b", token="secret")  # encoded as a table index
    for event in pair.server.receive(pair.client.data_to_send()):
        assert isinstance(event, Stream)
        assert event.head.first(b"token") == b"secret"


def test_consuming_chunks_of_a_large_body_replenishes_the_flow_control_window() -> None:
    received = bytearray()

    def serve(server: ServerConnection, event: Event) -> None:
        if isinstance(event, Stream):
            received.extend(event.body)
            server.take(event)
        elif isinstance(event, DataReceived):
            received.extend(event.data)
            server.take(event.stream)
            if event.ended:
                server.respond(event.stream, HEAD, b"%d" % len(received), TRAILERS)

    pair = Pair(serve)
    pair.exchange()
    stream_id = pair.client.get_next_available_stream_id()
    pair.client.send_headers(stream_id, REQUEST)
    left = 3_000_000
    while left:
        size = min(left, pair.client.local_flow_control_window(stream_id), 16_384)
        assert size, "the server did not replenish the flow control window"
        left -= size
        pair.client.send_data(stream_id, b"d" * size, end_stream=not left)
        pair.exchange()
    assert pair.answers() == {stream_id: b"3000000"}


def test_responding_to_a_multi_frame_request_replenishes_the_flow_control_window() -> None:
    pair = Pair(lambda server, event: server.respond(event, HEAD, b"", TRAILERS) if isinstance(event, Stream) else None)
    pair.exchange()
    for _ in range(40):  # 1.9 MB, against a connection window of 1 MiB
        stream_id = pair.client.get_next_available_stream_id()
        pair.client.send_headers(stream_id, REQUEST)
        for rest in (2, 1, 0):
            assert pair.client.local_flow_control_window(stream_id) >= 16_384, (
                "the server did not replenish the flow control window"
            )
            pair.client.send_data(stream_id, bytes(16_384), end_stream=not rest)
        pair.exchange()
    assert len(pair.answers()) == 40


def test_the_flow_control_window_is_not_replenished_until_data_is_consumed() -> None:
    pair = Pair()
    pair.exchange()
    stream_id = pair.client.get_next_available_stream_id()
    pair.client.send_headers(stream_id, REQUEST)
    sent = 0
    while size := min(pair.client.local_flow_control_window(stream_id), 16_384):
        pair.client.send_data(stream_id, bytes(size))
        sent += size
        pair.exchange()
    assert sent == 256 << 10
    [stream] = pair.server.streams.values()
    pair.server.take(stream)
    pair.exchange()
    assert pair.client.local_flow_control_window(stream_id) == 256 << 10


def test_a_large_response_waits_for_window_updates_from_the_client() -> None:
    body = Random(1).randbytes(500_000)

    def serve(server: ServerConnection, event: Event) -> None:
        if isinstance(event, Stream):
            server.respond(event, HEAD, body, TRAILERS)

    pair = Pair(serve)
    streams = [pair.request(b"x") for _ in range(3)]
    pair.exchange()
    assert pair.answers() == {}
    assert pair.server.unsent_bytes == 3 * len(body) - 65_535
    while pair.server.unsent_bytes:
        pair.client.increment_flow_control_window(50_000)
        for stream_id in pair.server.streams:
            pair.client.increment_flow_control_window(50_000, stream_id)
        pair.exchange()
    assert pair.answers() == dict.fromkeys(streams, body)


def test_raising_the_initial_window_size_resumes_blocked_streams() -> None:
    def serve(server: ServerConnection, event: Event) -> None:
        if isinstance(event, Stream):
            server.respond(event, HEAD, bytes(60_000), TRAILERS)

    pair = Pair(serve)
    pair.client.update_settings({4: 10})
    stream_id = pair.request(b"x")
    pair.exchange()
    assert pair.server.unsent_bytes == 59_990
    pair.client.update_settings({4: 60_000})
    pair.exchange()
    assert pair.answers() == {stream_id: bytes(60_000)}


def test_a_drained_event_is_emitted_when_the_send_buffer_of_a_stream_empties() -> None:
    pair = Pair()
    stream_id = pair.request()
    pair.exchange()
    [stream] = pair.server.streams.values()
    pair.server.start(stream, HEAD)
    pair.server.send(stream, b"small")
    assert stream.unsent_bytes == 0
    pair.server.send(stream, bytes(70_000))
    pair.exchange()
    assert stream.unsent_bytes == 70_000 - 65_530
    pair.client.increment_flow_control_window(100_000)
    pair.client.increment_flow_control_window(100_000, stream_id)
    pair.exchange()
    assert pair.server_events[-1] == Drained(stream)
    pair.server.end(stream, TRAILERS)
    pair.exchange()
    assert len(pair.answers()[stream_id]) == 70_005


def test_responding_before_the_request_ends_sends_rst_stream_with_code_no_error() -> None:
    pair = Pair()
    stream_id = pair.client.get_next_available_stream_id()
    pair.client.send_headers(stream_id, REQUEST)
    pair.exchange()
    [stream] = pair.server.streams.values()
    pair.server.respond(stream, HEAD, b"no", TRAILERS)
    pair.exchange()
    assert pair.answers() == {stream_id: b"no"}
    [reset] = pair.events(h2.events.StreamReset)
    assert reset.error_code == ErrorCode.NO_ERROR


def test_a_client_rst_stream_emits_a_reset_event_and_discards_the_unsent_response() -> None:
    pair = Pair()
    stream_id = pair.request(b"x")
    pair.exchange()
    [stream] = pair.server.streams.values()
    pair.server.respond(stream, HEAD, bytes(100_000), TRAILERS)
    pair.client.reset_stream(stream_id, ErrorCode.CANCEL)
    pair.exchange()
    assert pair.server_events[-1] == StreamReset(stream, ErrorCode.CANCEL)
    assert pair.server.unsent_bytes == 0
    assert pair.server.streams == {}
    pair.server.respond(stream, HEAD, b"late", TRAILERS)
    assert not pair.server.output


def test_ping_acks_are_delayed_unless_a_response_is_blocked_by_flow_control() -> None:
    pair = Pair()
    stream_id = pair.request()
    pair.client.ping(b"the 1st.")
    pair.exchange()
    assert pair.events(h2.events.PingAckReceived) == []
    pair.server.ack_pings()
    pair.exchange()
    assert len(pair.events(h2.events.PingAckReceived)) == 1
    pair.client.ping(b"the 2nd.")
    pair.exchange()
    assert len(pair.events(h2.events.PingAckReceived)) == 1
    [stream] = pair.server.streams.values()
    pair.server.respond(stream, HEAD, bytes(70_000), TRAILERS)
    pair.exchange()
    assert len(pair.events(h2.events.PingAckReceived)) == 2
    pair.client.ping(b"the 3rd.")
    pair.exchange()
    assert [event.ping_data for event in pair.events(h2.events.PingAckReceived)][2:] == [b"the 3rd."]
    pair.client.increment_flow_control_window(100_000)
    pair.client.increment_flow_control_window(100_000, stream_id)
    pair.exchange()
    assert len(pair.answers()[stream_id]) == 70_000
    pair.client.ping(b"the 4th.")
    pair.client.ping(b"the 5th.")
    pair.exchange()
    assert len(pair.events(h2.events.PingAckReceived)) == 5, (
        "a second PING must cause both PING acks to be sent immediately"
    )


def test_grpc_go_bdp_ping_acks_are_delayed_unless_a_response_is_blocked_by_flow_control() -> None:
    pair = Pair()
    pair.request()
    pair.client.ping(bytes((2, 4, 16, 16, 9, 14, 7, 7)))
    pair.exchange()
    for _ in range(7):
        pair.server.ack_pings()
        assert not pair.server.output
        assert pair.server.has_pings
    pair.server.ack_pings()
    pair.exchange()
    assert len(pair.events(h2.events.PingAckReceived)) == 1
    pair.client.ping(bytes((2, 4, 16, 16, 9, 14, 7, 7)))
    pair.exchange()
    [stream] = pair.server.streams.values()
    pair.server.respond(stream, HEAD, bytes(70_000), TRAILERS)
    pair.exchange()
    assert len(pair.events(h2.events.PingAckReceived)) == 2


def test_pings_beyond_one_per_response_frame_are_counted_for_keepalive_enforcement() -> None:
    pair = Pair(echo)
    pair.exchange()
    for number in range(3):
        pair.client.ping(b"%08d" % number)
        pair.exchange()
    assert pair.server_events == [Pinged(1), Pinged(2)]
    pair.request(b"x")
    pair.client.ping(bytes(8))
    pair.exchange()
    assert pair.server_events[-1] == Pinged(3), (
        "a PING that arrives before the response is sent must still count toward a ping flood"
    )
    for _ in range(3):  # the response has three frames
        pair.client.ping(bytes(8))
        pair.exchange()
        assert pair.server_events[-1] == Pinged(3)
    pair.client.ping(bytes(8))
    pair.exchange()
    assert pair.server_events[-1] == Pinged(1), (
        "the ping flood counter must restart at 1 after the server sends response frames"
    )
    pair.server.ping(b"from us.")
    pair.exchange()
    assert pair.server_events[-1] == PingAcked(b"from us.")


def test_one_ping_per_response_frame_is_not_counted_as_a_ping_flood() -> None:
    pair = Pair()
    stream_id = pair.request(b"x")
    pair.exchange()
    [stream] = pair.server.streams.values()
    pair.server.start(stream, HEAD)
    pair.server.send(stream, bytes(120_000))
    for _ in range(8):
        pair.client.ping(bytes(8))
        pair.client.increment_flow_control_window(15_000)
        pair.client.increment_flow_control_window(15_000, stream_id)
        pair.exchange()
    assert not any(isinstance(event, Pinged) for event in pair.server_events)


def test_streams_above_max_concurrent_streams_are_refused() -> None:
    pair = Pair(streams_max=2)
    pair.request(b"1")
    pair.request(b"2")
    third = pair.request(b"3")  # before the client knows the limit
    pair.exchange()
    [reset] = pair.events(h2.events.StreamReset)
    assert (reset.stream_id, reset.error_code) == (third, ErrorCode.REFUSED_STREAM)
    assert len(pair.server_events) == 2
    assert pair.client.remote_settings.max_concurrent_streams == 2


def test_open_streams_complete_and_new_streams_are_refused_after_a_graceful_goaway() -> None:
    pair = Pair()
    first = pair.request(b"1")
    pair.exchange()
    pair.server.announce_end()
    out = pair.server.take_output()
    assert [(kind, payload[:4]) for kind, _, _, payload in split(out)] == [
        (f.GOAWAY, f.STREAM_MAX.to_bytes(4)),
        (f.PING, b"goin"),
    ]
    second = pair.request(b"2")  # sent before the client receives the GOAWAY
    pair.exchange()
    pair.server.refuse_more()
    assert split(pair.server.take_output()) == [(f.GOAWAY, 0, 0, second.to_bytes(4) + bytes(4))]
    third = pair.request(b"3")
    assert not pair.server.receive(pair.client.data_to_send())
    assert split(pair.server.take_output()) == [(f.RST_STREAM, 0, third, ErrorCode.REFUSED_STREAM.to_bytes(4))]
    for stream in list(pair.server.streams.values()):
        pair.server.respond(stream, HEAD, stream.body, TRAILERS)
    pair.exchange()
    assert pair.answers() == {first: b"1", second: b"2"}


@pytest.mark.parametrize("seed", range(30))
def test_responses_do_not_depend_on_how_input_is_split(seed: int) -> None:
    random = Random(seed)
    received: dict[int, bytes] = {}

    def serve(server: ServerConnection, event: Event) -> None:
        stream = event.stream if isinstance(event, DataReceived) else event
        if isinstance(stream, Stream):
            received[stream.id] = received.get(stream.id, b"") + (
                event.data if isinstance(event, DataReceived) else stream.body
            )
            server.take(stream)
            if event.ended:  # type: ignore[union-attr] # both have it
                server.respond(stream, HEAD, received[stream.id], TRAILERS)

    def cut(data: bytes) -> list[bytes]:
        places = sorted(random.randrange(len(data) + 1) for _ in range(random.choice((0, 1, 5, 50))))
        return [data[a:b] for a, b in zip([0, *places], [*places, len(data)], strict=True)]

    pair = Pair(serve)
    expected = {}
    for _ in range(random.randrange(1, 12)):
        body = random.randbytes(random.choice((0, 1, 20, 16_384)))
        stream_id = pair.client.get_next_available_stream_id()
        pair.client.send_headers(stream_id, [*REQUEST, ("n", str(random.random()))], end_stream=not body)
        half = len(body) // 2
        if half:
            pair.client.send_data(stream_id, body[:half])
        if body:
            pair.client.send_data(stream_id, body[half:], end_stream=True, pad_length=random.choice((None, 0, 9)))
        expected[stream_id] = body
        if random.random() < 0.4:
            pair.client.ping(random.randbytes(8))
            pair.exchange(cut)
    pair.exchange(cut)
    for _ in range(8):
        pair.client.increment_flow_control_window(60_000)
        pair.exchange(cut)
    assert pair.answers() == expected
    assert pair.server.fault is None


def test_connections_share_the_header_cache() -> None:
    from trioetcd.net.http2 import HeaderBlockCache

    heads = HeaderBlockCache()
    streams = [opened(headers(1), heads=heads)[1][0] for _ in range(2)]
    assert isinstance(streams[0], Stream)
    assert isinstance(streams[1], Stream)
    assert streams[0].head is streams[1].head
    assert len(heads) == 1
