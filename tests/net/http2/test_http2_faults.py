"""Protocol violations by a client are handled as RFC 9113 requires, and resource limits are enforced."""

import pytest

from tests.net.http2.rig import Clock, block, goaway_code, headers, make_server, opened, split
from trioetcd.net.http2 import PREFACE, ErrorCode, HeaderBlockCache, Stream, StreamReset
from trioetcd.net.http2 import frames as f

E = ErrorCode


def data(stream_id: int, payload: bytes = b"x", flags: int = 0) -> bytes:
    return f.frame(f.DATA, flags, stream_id, payload)


CONNECTION_FAULTS = {
    "a frame that is too large": (data(1, bytes(16_385)), E.FRAME_SIZE_ERROR),
    "DATA on stream 0": (data(0), E.PROTOCOL_ERROR),
    "DATA on an idle stream": (data(5), E.PROTOCOL_ERROR),
    "HEADERS on stream 0": (headers(0), E.PROTOCOL_ERROR),
    "HEADERS on an even stream": (headers(2), E.PROTOCOL_ERROR),
    "HEADERS on a stream below the last": (headers(5) + headers(3), E.STREAM_CLOSED),
    "HEADERS that depend on themselves": (
        headers(1, data=(1).to_bytes(4) + b"\0" + block(), flags=f.PRIORITY_FLAG),
        E.PROTOCOL_ERROR,
    ),
    "padding that is longer than its frame": (data(1, b"\x05abc", f.PADDED), E.PROTOCOL_ERROR),
    "padding without its length": (data(1, b"", f.PADDED), E.FRAME_SIZE_ERROR),
    "a block that is none": (headers(1, data=b"\x20\x80"), E.COMPRESSION_ERROR),
    "a block that is cut off": (headers(1, data=b"\x20\x00\x05ab"), E.COMPRESSION_ERROR),
    "a table that we did not allow": (headers(1, data=b"\x20" + block()) + headers(3, data=b"\x3f\x10" + block()), 9),
    "a table above the initial size": (headers(1, data=b"\x3f\xe2\x1f" + block()), E.COMPRESSION_ERROR),
    "a PRIORITY on stream 0": (f.frame(f.PRIORITY, 0, 0, bytes(5)), E.PROTOCOL_ERROR),
    "a PRIORITY of 4 bytes": (f.frame(f.PRIORITY, 0, 1, bytes(4)), E.FRAME_SIZE_ERROR),
    "a RST_STREAM on stream 0": (f.rst_stream(0, E.CANCEL), E.PROTOCOL_ERROR),
    "a RST_STREAM of 3 bytes": (headers(1) + f.frame(f.RST_STREAM, 0, 1, bytes(3)), E.FRAME_SIZE_ERROR),
    "SETTINGS on a stream": (f.frame(f.SETTINGS, 0, 1, b""), E.PROTOCOL_ERROR),
    "SETTINGS of 5 bytes": (f.frame(f.SETTINGS, 0, 0, bytes(5)), E.FRAME_SIZE_ERROR),
    "an acknowledgement with settings": (f.frame(f.SETTINGS, f.ACK, 0, bytes(6)), E.FRAME_SIZE_ERROR),
    "ENABLE_PUSH of 2": (f.settings({f.Setting.ENABLE_PUSH: 2}), E.PROTOCOL_ERROR),
    "an initial window that is too large": (
        f.settings({f.Setting.INITIAL_WINDOW_SIZE: 1 << 31}),
        E.FLOW_CONTROL_ERROR,
    ),
    "a frame size below the least": (f.settings({f.Setting.MAX_FRAME_SIZE: 16_383}), E.PROTOCOL_ERROR),
    "a PUSH_PROMISE": (f.frame(f.PUSH_PROMISE, f.END_HEADERS, 1, bytes(4) + block()), E.PROTOCOL_ERROR),
    "a PING on a stream": (f.frame(f.PING, 0, 1, bytes(8)), E.PROTOCOL_ERROR),
    "a PING of 6 bytes": (f.frame(f.PING, 0, 0, bytes(6)), E.FRAME_SIZE_ERROR),
    "a GOAWAY on a stream": (f.frame(f.GOAWAY, 0, 1, bytes(8)), E.PROTOCOL_ERROR),
    "a WINDOW_UPDATE by 0": (f.window_update(0, 0), E.PROTOCOL_ERROR),
    "a WINDOW_UPDATE above the largest": (f.window_update(0, f.WINDOW_MAX), E.FLOW_CONTROL_ERROR),
    "a WINDOW_UPDATE on an idle stream": (f.window_update(9, 1), E.PROTOCOL_ERROR),
    "a WINDOW_UPDATE of 3 bytes": (f.frame(f.WINDOW_UPDATE, 0, 0, bytes(3)), E.FRAME_SIZE_ERROR),
    "a CONTINUATION of nothing": (headers(1) + f.frame(f.CONTINUATION, f.END_HEADERS, 1, b""), E.PROTOCOL_ERROR),
    "a block interrupted by another frame": (f.frame(f.HEADERS, 0, 1, b"\x20") + f.ping(bytes(8)), E.PROTOCOL_ERROR),
    "a block interrupted by another stream's": (
        f.frame(f.HEADERS, 0, 1, b"\x20") + f.frame(f.CONTINUATION, f.END_HEADERS, 3, block()),
        E.PROTOCOL_ERROR,
    ),
    "a block of too many frames": (
        f.frame(f.HEADERS, 0, 1, b"\x20") + f.frame(f.CONTINUATION, 0, 1, b"") * 17,
        E.ENHANCE_YOUR_CALM,
    ),
    "a block that is too large": (
        f.frame(f.HEADERS, 0, 1, b"\x20") + f.frame(f.CONTINUATION, 0, 1, bytes(16_384)) * 16,
        E.ENHANCE_YOUR_CALM,
    ),
    "a block that unpacks to too much": (
        headers(1, data=b"\x40\x01a\x7f\xa1\x1e" + bytes(4000) + b"\xbe" * 200),
        E.ENHANCE_YOUR_CALM,
    ),
}


@pytest.mark.parametrize("name", CONNECTION_FAULTS)
def test_a_connection_error_sends_goaway_and_later_frames_are_ignored(name: str) -> None:
    frames, code = CONNECTION_FAULTS[name]
    server, _ = opened(frames)
    assert server.fault is not None
    assert goaway_code(server) == code
    assert server.receive(headers(101)) == []
    assert not server.output


def test_a_reset_of_a_stream_that_was_never_opened_is_ignored_but_counts_as_overhead() -> None:
    """grpcio sends one for a call that is cancelled before its headers are written."""
    server, _ = opened(headers(1, end=False) + f.rst_stream(3, E.CANCEL) + headers(5))
    assert (server.fault, [*server.streams]) == (None, [1, 5])
    server.receive(f.rst_stream(7, E.CANCEL) * 20_000)
    assert goaway_code(server) == E.ENHANCE_YOUR_CALM


STREAM_FAULTS = {
    "an unknown pseudo-header": (headers(1, data=b"\x20" + block((":x", "y"), request=False) + block()), 1),
    "a pseudo-header behind a field": (headers(1, data=b"\x20" + block(("a", "b"), request=False) + block()), 1),
    "a repeated pseudo-header": (headers(1, data=b"\x20" + block((":path", "/"))), 1),
    "no path": (headers(1, data=b"\x20" + block((":method", "GET"), (":scheme", "http"), request=False)), 1),
    "an empty path": (
        headers(1, data=b"\x20" + block((":method", "GET"), (":scheme", "http"), (":path", ""), request=False)),
        1,
    ),
    "an upper-case name": (headers(1, data=b"\x20" + block(("Token", "x"))), 1),
    "a field of a connection": (headers(1, data=b"\x20" + block(("connection", "close"))), 1),
    "a TE other than trailers": (headers(1, data=b"\x20" + block(("te", "gzip"))), 1),
    "a line break in a value": (headers(1, data=b"\x20" + block(("a", "b\nc"))), 1),
    "a content-length that is none": (headers(1, data=b"\x20" + block(("content-length", "-1"))), 1),
    "a body shorter than announced": (
        headers(1, end=False, data=b"\x20" + block(("content-length", "2"))) + data(1, b"x", f.END_STREAM),
        1,
    ),
    "no body where one was announced": (headers(1, data=b"\x20" + block(("content-length", "2"))), 1),
    "DATA behind the end": (headers(1) + data(1), E.STREAM_CLOSED),
    "HEADERS behind the end": (headers(1) + headers(1, data=b""), E.STREAM_CLOSED),
    "trailers that do not end": (headers(1, end=False) + headers(1, end=False, data=b""), E.PROTOCOL_ERROR),
    "a WINDOW_UPDATE by 0": (headers(1) + f.window_update(1, 0), E.PROTOCOL_ERROR),
    "a WINDOW_UPDATE above the largest": (headers(1) + f.window_update(1, f.WINDOW_MAX), E.FLOW_CONTROL_ERROR),
    "more data than the window": (headers(1, end=False) + data(1, bytes(16_384)) * 17, E.FLOW_CONTROL_ERROR),
}


@pytest.mark.parametrize("name", STREAM_FAULTS)
def test_a_stream_error_resets_the_stream_and_keeps_the_connection_open(name: str) -> None:
    frames, code = STREAM_FAULTS[name]
    server, events = opened(frames)
    assert server.fault is None
    assert (f.RST_STREAM, 0, 1, int(code).to_bytes(4)) in split(server.take_output())
    assert server.streams == {}
    opens = sum(isinstance(event, Stream) for event in events)
    assert opens == sum(isinstance(event, StreamReset) for event in events), (
        "every stream reported as opened must also be reported as reset"
    )
    [stream] = server.receive(headers(3, data=block()))
    assert isinstance(stream, Stream)


def test_non_http2_input_gets_goaway_with_protocol_error() -> None:
    server = make_server()
    assert server.receive(b"GET / HTTP/1.1\r\n") == []
    assert goaway_code(server) == E.PROTOCOL_ERROR


def test_the_first_frame_must_be_settings() -> None:
    server = make_server()
    server.receive(PREFACE + f.ping(bytes(8)))
    assert goaway_code(server) == E.PROTOCOL_ERROR


def test_unknown_frames_and_settings_are_ignored() -> None:
    server, events = opened(f.frame(0x16, 0xFF, 3, b"abc"), f.frame(f.SETTINGS, 0, 0, b"\0\x77" + bytes(4)), headers(1))
    assert len(events) == 1
    assert server.fault is None


def test_data_in_flight_for_a_reset_stream_is_ignored() -> None:
    server, [stream] = opened(headers(1, end=False))
    assert isinstance(stream, Stream)
    server.reset(stream, E.CANCEL)
    server.take_output()
    assert server.receive(data(1) + headers(1, data=b"")) == []
    assert not server.output
    assert server.fault is None


def test_trailers_without_end_stream_are_a_protocol_error_even_on_a_reset_stream() -> None:
    server, [stream] = opened(headers(1, end=False))
    assert isinstance(stream, Stream)
    server.reset(stream, E.CANCEL)
    server.receive(headers(1, end=False, data=b""))
    assert goaway_code(server) == E.PROTOCOL_ERROR


def test_a_client_that_keeps_the_initial_hpack_table_size_is_served() -> None:
    server, events = opened(f.frame(f.SETTINGS, f.ACK, 0, b""), headers(1, data=b"\x3f\xe1\x1f" + block()))
    assert server.fault is None
    assert len(events) == 1


def test_the_reserved_bit_of_a_frame_is_ignored() -> None:
    reserved = 1 << 31
    server, events = opened(f.frame(f.PING, 0, reserved, b"12345678"), headers(1 | reserved))
    server.ack_pings()
    assert (f.PING, f.ACK, 0, b"12345678") in split(server.take_output())
    assert [event.id for event in events if isinstance(event, Stream)] == [1]


@pytest.mark.parametrize("ended_by", ["client", "server"])
def test_a_few_control_frames_per_request_do_not_trigger_the_rate_limit(ended_by: str) -> None:
    server, _ = opened(headers(1))
    fields = block()
    streams = server.receive(b"".join(headers(n, end=False, data=fields) for n in range(3, 12_003, 2)))
    if ended_by == "server":
        for stream in streams:
            server.reset(stream, E.NO_ERROR)
    for stream in streams:
        priority = f.frame(f.PRIORITY, 0, stream.id, bytes(5))
        updates = f.window_update(stream.id, 5) + f.window_update(0, 5)
        server.receive(priority + updates + data(stream.id) + data(stream.id, b"") + f.rst_stream(stream.id, E.CANCEL))
    assert server.fault is None
    assert list(server.streams) == [1]


def test_repeated_resets_of_one_stream_are_rate_limited() -> None:
    clock = Clock()
    server, _ = opened(headers(1), f.rst_stream(1, E.CANCEL) * 1000, clock=clock)
    clock.now += 1
    server.receive(f.rst_stream(1, E.CANCEL) * 100)
    assert server.fault is None
    server.receive(f.rst_stream(1, E.CANCEL) * 100)
    assert goaway_code(server) == E.ENHANCE_YOUR_CALM


@pytest.mark.parametrize(
    "chore",
    [
        f.settings({}),
        data(1, b""),
        f.frame(f.PRIORITY, 0, 3, bytes(5)),
        f.frame(0x99, 0, 0, b""),
        f.window_update(0, 1),
        f.window_update(1, 1),
    ],
)
def test_floods_of_control_frames_or_empty_data_frames_are_rate_limited(chore: bytes) -> None:
    server, _ = opened(headers(1, end=False), chore * 900)
    assert server.fault is None
    server.receive(chore * 200)
    assert goaway_code(server) == E.ENHANCE_YOUR_CALM


def test_the_header_cache_is_bounded() -> None:
    heads = HeaderBlockCache()
    for number in range(5000):
        heads.find(block(("n", str(number))))
    assert len(heads) == 4096
    heads.find(block(("n", "x" * 5000)))
    assert len(heads) == 4096


def test_the_header_cache_does_not_mistake_bytes_in_a_header_value_for_the_deadline_header() -> None:
    heads = HeaderBlockCache(varying=b"deadline")
    mark = b"\x40\x08deadline\x02"  # the encoded prefix of the field
    inside = block() + b"\x00\x01a" + bytes((len(mark) + 2,)) + mark + b"1S"
    beside = block() + mark + b"1S" + b"\x00\x01a\x01b"
    for _ in range(2):
        head, varying = heads.find(inside)
        assert (head.first(b"a"), varying) == (mark + b"1S", None)
        head, varying = heads.find(beside)
        assert (head.first(b"a"), varying) == (b"b", b"\x021S")
