"""The HTTP/2 client, tested against an `h2` server and raw frames."""

from random import Random

import h2.config
import h2.connection
import h2.events
import h2.settings
import pytest

from trioetcd.net.http2 import ClientConnection, ClientStream, encode_block
from trioetcd.net.http2 import frames as f
from trioetcd.net.http2.blocks import NO_TABLE
from trioetcd.net.http2.client import STREAM_WINDOW

REQUEST = encode_block([(b":method", b"POST"), (b":scheme", b"http"), (b":path", b"/a"), (b":authority", b"x")])


class Echo:
    """A server that echoes each request body, in chunks that fit the flow-control windows."""

    def __init__(self, random: Random, *, window: int) -> None:
        self.http = h2.connection.H2Connection(h2.config.H2Configuration(client_side=False, header_encoding=None))
        self.http.local_settings = h2.settings.Settings(
            client=False, initial_values={h2.settings.SettingCodes.INITIAL_WINDOW_SIZE: window}
        )
        self.http.initiate_connection()
        self._random = random
        self._bodies: dict[int, bytes] = {}
        self._unsent: dict[int, bytes] = {}

    def receive(self, data: bytes) -> None:
        for event in self.http.receive_data(data):
            if isinstance(event, h2.events.RequestReceived):
                self._bodies[event.stream_id] = b""
            elif isinstance(event, h2.events.DataReceived):
                self._bodies[event.stream_id] += event.data
                self.http.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
            elif isinstance(event, h2.events.StreamEnded):
                self.http.send_headers(event.stream_id, [(b":status", b"200"), (b"a", b"b")])
                self._unsent[event.stream_id] = self._bodies[event.stream_id]
        for stream_id, body in list(self._unsent.items()):
            while body and (size := min(len(body), self.http.local_flow_control_window(stream_id), 16_384)):
                size = self._random.randint(1, size)
                self.http.send_data(stream_id, body[:size])
                body = body[size:]
            self._unsent[stream_id] = body
            if not body:
                del self._unsent[stream_id]
                self.http.send_headers(stream_id, [(b"end", b"%d" % stream_id)], end_stream=True)


def cut(data: bytes, random: Random) -> list[bytes]:
    places = sorted(random.randint(0, len(data)) for _ in range(3))
    return [data[start:end] for start, end in zip([0, *places], [*places, len(data)], strict=True)]


@pytest.mark.parametrize("seed", range(4))
def test_requests_of_any_size_round_trip(seed: int) -> None:
    random = Random(seed)
    client, server = ClientConnection(), Echo(random, window=random.choice([1_000, 65_535, 1 << 20]))
    bodies = [random.randbytes(random.choice([0, 5, 20_000, 100_000, 300_000])) for _ in range(8)]
    begun: list[ClientStream] = []
    heard: dict[int, bytes] = {}
    while len([stream for stream in begun if stream.is_closed]) < len(bodies):
        for piece in cut(server.http.data_to_send(), random):
            for stream in client.receive(piece):
                heard[stream.id] = heard.get(stream.id, b"") + b"".join(client.take(stream))
        if client.is_open and len(begun) < len(bodies):
            whole = random.random() < 0.5
            begun.append(client.open(REQUEST, bodies[len(begun)], ends=True, is_fully_read=whole))
        assert client.fault is None
        server.receive(client.take_output())
    assert [heard[stream.id] for stream in begun] == bodies
    assert [stream.trailers for stream in begun] == [{b"end": b"%d" % stream.id} for stream in begun]
    assert begun[0].head == {b":status": b"200", b"a": b"b"}
    assert not client.streams


def opened(*frames: bytes) -> tuple[ClientConnection, list[ClientStream]]:
    """Start two requests and receive `frames`. Return the client and the streams that changed."""
    client = ClientConnection()
    client.receive(f.settings({}))
    for _ in range(2):
        client.open(REQUEST, b"", ends=True, is_fully_read=True)
    client.take_output()
    return client, client.receive(b"".join(frames))


def test_goaway_and_refused_stream_mark_requests_as_unprocessed() -> None:
    client, news = opened(f.goaway(1, f.ErrorCode.NO_ERROR))
    assert [(stream.id, stream.is_untouched) for stream in news] == [(3, True)]
    assert not client.can_open
    assert list(client.streams) == [1]
    client, news = opened(f.rst_stream(1, f.ErrorCode.REFUSED_STREAM), f.rst_stream(3, f.ErrorCode.INTERNAL_ERROR))
    assert [stream.is_untouched for stream in news] == [True, False]


def test_the_concurrent_stream_limit_is_respected() -> None:
    client, _ = opened(f.settings({f.Setting.MAX_CONCURRENT_STREAMS: 3}))
    client.open(REQUEST, b"", ends=True, is_fully_read=True)
    assert not client.can_open
    client.cancel(client.streams[1])
    assert client.can_open
    assert f.rst_stream(1, f.ErrorCode.CANCEL) in client.take_output()


@pytest.mark.parametrize(
    ("data", "says"),
    [
        (b"HTTP/1.1 400 Bad Request\r\n\r\n", "not HTTP/2"),
        (f.settings({}) + f.frame(f.DATA, 0, 1, b"x" * 20_000), "a frame of 20000 bytes"),
        (f.settings({}) + f.frame(f.PUSH_PROMISE, 0, 1, b""), "unexpected frame of type 5"),
        (f.settings({}) + f.frame(f.HEADERS, 0, 1, b"") + f.frame(f.DATA, 0, 1, b""), "interrupted"),
        (f.settings({}) + f.frame(f.HEADERS, f.END_HEADERS, 1, b"\xff\xff\xff\xff\xff"), ""),
    ],
)
def test_non_http2_input_and_invalid_frames_are_connection_errors(data: bytes, says: str) -> None:
    client = ClientConnection()
    assert client.receive(data) == []
    assert client.fault is not None
    assert says in client.fault.reason


@pytest.mark.parametrize("seed", range(4))
def test_nearly_identical_responses_are_each_delivered_to_the_correct_stream(seed: int) -> None:
    random = Random(seed)
    client = ClientConnection()
    client.receive(f.settings({}))
    head = encode_block([(b"a", b"b")], status=200).data
    good, bad = (encode_block([(b"state", state)]).data for state in (b"0", b"1"))
    streams, frames = [], b""
    for number in range(40):
        stream = client.open(REQUEST, b"", ends=True, is_fully_read=True)
        block = NO_TABLE + head if not number else head
        trailers = bad if number % 10 == 9 else good
        frames += f.frame(f.HEADERS, f.END_HEADERS, stream.id, block)
        frames += f.frame(f.DATA, 0, stream.id, b"%d" % number)
        if number % 10 == 5:  # an extra frame
            frames += f.frame(f.DATA, 0, stream.id, b"!")
        frames += f.frame(f.HEADERS, f.END_HEADERS | f.END_STREAM, stream.id, trailers)
        streams.append(stream)
    given_up = streams.pop(20)
    client.cancel(given_up)
    news = [stream for piece in cut(frames, random) for stream in client.receive(piece)]
    assert client.fault is None
    assert news == streams
    numbers = [number for number in range(40) if number != 20]
    assert [b"".join(stream.parts) for stream in news] == [
        b"%d" % number + b"!" * (number % 10 == 5) for number in numbers
    ]
    assert [stream.trailers for stream in news] == [{b"state": b"%d" % (number % 10 == 9)} for number in numbers]
    assert {tuple(stream.head or ()) for stream in news} == {(b":status", b"a")}
    assert not client.streams


def test_data_frame_padding_is_returned_to_the_flow_control_window() -> None:
    client, _ = opened()
    stream = client.open(REQUEST, b"", ends=True, is_fully_read=False)
    client.take_output()
    padded = f.frame(f.DATA, f.PADDED, stream.id, b"\x64" + b"d" * 100 + bytes(100))
    credited = 0
    for _ in range(3 * STREAM_WINDOW // 201):
        assert client.receive(padded) == [stream]
        assert client.take(stream) == [b"d" * 100]
        credited += window_of(client.take_output(), stream)
    assert credited > 2 * STREAM_WINDOW


def window_of(output: bytes, stream: ClientStream) -> int:
    """Sum the WINDOW_UPDATE increments for a stream."""
    head = f.window_update(stream.id, 0)[: f.HEAD_BYTES]
    return sum(int.from_bytes(part[:4]) for part in output.split(head)[1:])


def test_exceeding_the_window_is_a_flow_control_error() -> None:
    client, _ = opened()
    stream = client.open(REQUEST, b"", ends=True, is_fully_read=False)
    piece = f.frame(f.DATA, 0, stream.id, bytes(f.FRAME_BYTES_MAX))
    for _ in range(STREAM_WINDOW // f.FRAME_BYTES_MAX):
        client.receive(piece)
    assert client.fault is None
    client.receive(f.frame(f.DATA, 0, stream.id, b"1"))
    assert client.fault is not None
    assert client.fault.code is f.ErrorCode.FLOW_CONTROL_ERROR


def test_an_empty_header_block_is_accepted() -> None:
    client, news = opened(f.frame(f.HEADERS, f.END_HEADERS | f.END_STREAM, 1, b""))
    assert [(stream.id, stream.trailers) for stream in news] == [(1, {})]
    assert client.fault is None


def test_header_blocks_are_not_cached_while_the_hpack_dynamic_table_is_in_use() -> None:
    larger_table, added = b"\x20\x3f\xe1\x1f", b"\x40\x01a\x01%d"  # table size 0, then 4096; an indexed field
    newest = b"\xbe"
    client, _ = opened()
    told = []
    for number in range(2):
        first, second = (client.open(REQUEST, b"", ends=True, is_fully_read=True) for _ in range(2))
        for stream, block in ((first, larger_table * (not number) + added % number), (second, newest)):
            client.receive(f.frame(f.HEADERS, f.END_HEADERS | f.END_STREAM, stream.id, block))
        told.append(second.trailers)
    assert told == [{b"a": b"0"}, {b"a": b"1"}]


def test_an_empty_end_stream_frame_is_sent_despite_a_negative_flow_control_window() -> None:
    client, _ = opened()
    stream = client.open(REQUEST, b"12345", ends=False, is_fully_read=True)
    client.receive(f.settings({f.Setting.INITIAL_WINDOW_SIZE: 0}))
    client.take_output()
    client.send(stream, b"", ends=True)
    assert client.take_output() == f.frame(f.DATA, f.END_STREAM, stream.id, b"")


@pytest.mark.parametrize("seed", range(20))
def test_random_server_frames_raise_no_exception(seed: int) -> None:
    random = Random(seed)
    client, server = ClientConnection(), Echo(random, window=65_535)
    client.receive(server.http.data_to_send())
    for _ in range(100):
        if client.can_open:
            client.open(REQUEST, b"12345", ends=True, is_fully_read=random.random() < 0.5)
        kind, flags = random.randrange(11), random.randrange(64)
        size = random.choice([0, 0, 1, 4, 5, 6, 8, 9, 40])
        payload = random.choice([bytes(size), random.randbytes(size), encode_block([(b"a", b"b")], status=200).data])
        for stream in client.receive(f.frame(kind, flags, random.randrange(8), payload)):
            client.take(stream)
        if client.fault is not None:
            client = ClientConnection()
            client.receive(f.settings({}))


def test_a_ping_is_acknowledged() -> None:
    client, _ = opened(f.ping(b"12345678"))
    assert client.take_output() == f.PING_ACK_HEAD + b"12345678"
