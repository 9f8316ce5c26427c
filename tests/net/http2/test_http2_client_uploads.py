"""The order in which the HTTP/2 client frames large and small requests."""

from itertools import groupby

import pytest

from tests.net.http2.rig import split
from trioetcd.net.http2 import ClientConnection, encode_block
from trioetcd.net.http2 import frames as f

REQUEST = encode_block([(b":method", b"POST"), (b":scheme", b"http"), (b":path", b"/a"), (b":authority", b"x")])
MB = 1_000_000
PART = 128 << 10


def connected(*, window=100 * MB, stream_window=100 * MB, clock=lambda: 0.0):
    client = ClientConnection(clock)
    client.receive(f.settings({f.Setting.INITIAL_WINDOW_SIZE: stream_window}))
    client.receive(f.window_update(0, window - f.WINDOW_DEFAULT))
    client.take_output()
    return client


def request(client, size):
    return client.open(REQUEST, bytes(size), ends=True, is_fully_read=True)


def drain(client):
    """Return the stream ID and the size of each run of DATA frames."""
    output = b""
    while client.has_output:
        output += client.take_output()
    frames = [(stream_id, len(payload)) for kind, _, stream_id, payload in split(output) if kind == f.DATA]
    return [(stream_id, sum(size for _, size in run)) for stream_id, run in groupby(frames, key=lambda one: one[0])]


def respond(client, stream):
    client.confirm_upload(client.receive(f.frame(f.HEADERS, f.END_HEADERS | f.END_STREAM, stream.id, b"")))


def test_a_small_request_overtakes_large_ones_which_stay_in_order():
    client = connected()
    first, second = request(client, MB), request(client, MB)
    assert len(client.take_output()) < PART + 1000
    small = request(client, 10_000)
    assert drain(client) == [(small.id, 10_000), (first.id, MB - PART), (second.id, MB)]


def test_a_tiny_request_gets_the_next_credit_of_an_exhausted_connection():
    client = connected(window=100_000)
    large = request(client, 150_000)
    assert drain(client) == [(large.id, 100_000)]
    medium, tiny = request(client, 10_000), request(client, 20)
    assert drain(client) == []
    client.receive(f.window_update(0, MB))
    assert drain(client) == [(tiny.id, 20), (large.id, 50_000), (medium.id, 10_000)]


def test_a_stream_without_credit_keeps_its_place_and_blocks_no_other():
    client = connected(stream_window=100_000)
    first, second = request(client, 300_000), request(client, 300_000)
    assert drain(client) == [(first.id, 100_000), (second.id, 100_000)]
    client.receive(f.window_update(second.id, 50_000) + f.window_update(first.id, 50_000))
    assert drain(client) == [(first.id, 50_000), (second.id, 50_000)]
    client.receive(f.settings({f.Setting.INITIAL_WINDOW_SIZE: MB}))
    assert drain(client) == [(first.id, 150_000), (second.id, 150_000)]


def test_the_rest_of_a_cancelled_request_is_not_sent():
    client = connected()
    first, second = request(client, MB), request(client, MB)
    client.take_output()
    client.cancel(first)
    assert drain(client) == [(second.id, MB)]


def test_the_messages_of_one_stream_stay_in_order_and_its_end_needs_no_credit():
    client = connected(window=2 * PART)
    stream = client.open(REQUEST, bytes(2 * PART - 1), ends=False, is_fully_read=False)
    client.send(stream, b"!")
    client.send(stream, b"", ends=True)
    output = client.take_output() + client.take_output()
    assert split(output)[-2:] == [(f.DATA, 0, stream.id, b"!"), (f.DATA, f.END_STREAM, stream.id, b"")]
    assert not client.has_output


def test_the_response_to_a_call_that_overtook_an_upload_does_not_confirm_it():
    client = connected()
    large = request(client, MB)
    client.take_output()
    small = request(client, 20)
    drain(client)
    respond(client, small)
    assert client.upload_bytes == MB
    respond(client, large)
    assert client.upload_bytes == 0


def test_the_response_to_a_later_call_confirms_a_cancelled_upload():
    client = connected()
    large = request(client, MB)
    client.take_output()
    client.cancel(large)
    assert client.upload_bytes == PART
    respond(client, request(client, 20))
    assert client.upload_bytes == 0


def bytes_before_each_ack(output):
    size, sizes = 0, []
    for kind, flags, _, payload in split(output):
        size += len(payload) if kind == f.DATA else 0
        if (kind, flags) == (f.PING, f.ACK):
            sizes.append(size)
    return sizes


@pytest.mark.parametrize(
    ("window", "size", "expected"), [(MB, 0, 0), (MB, 3 * MB, MB), (3 * MB, MB, MB), (100 * MB, 20 * MB, 16 << 20)]
)
def test_the_reply_to_a_ping_follows_the_data_that_was_admitted_before_it(window, size, expected):
    """Otherwise grpc-go measures a narrow link, and etcd's windows stay small."""
    client = connected(window=window)
    request(client, size)
    client.receive(f.ping(b"estimate") + f.window_update(0, 100 * MB))
    output = b""
    while client.has_output:
        output += client.take_output()
    (sent,) = bytes_before_each_ack(output)
    assert expected <= sent < expected + PART


@pytest.mark.parametrize(("seconds", "is_delayed"), [(0.3, True), (0.35, True), (0.5, False)])
def test_the_reply_to_a_ping_is_not_delayed_once_the_upload_queues_up(seconds, is_delayed):
    """Otherwise etcd's windows keep growing on a narrow link, and renewals wait behind all that they admit."""
    now = 0.0
    client = connected(clock=lambda: now)
    now = 0.3  # the round trip
    client.receive(f.SETTINGS_ACK)
    now = 60.0
    client.receive(f.ping(b"estimate"))
    client.take_output()
    request(client, MB)
    now += seconds
    client.receive(f.ping(b"estimate"))
    assert bytes_before_each_ack(client.take_output()) == ([] if is_delayed else [0])


def test_a_stream_without_credit_does_not_delay_the_reply_to_a_ping():
    client = connected(stream_window=1000)
    request(client, MB)
    client.receive(f.ping(b"estimate"))
    assert bytes_before_each_ack(client.take_output()) == [1000]


def test_a_small_request_and_a_second_ping_overtake_the_reply_to_a_ping():
    client = connected()
    request(client, MB)
    client.receive(f.ping(b"estimate") + f.ping(b"is alive"))
    small = request(client, 20)
    frames = [(kind, stream_id, payload) for kind, _, stream_id, payload in split(client.take_output())]
    assert (f.DATA, small.id, bytes(20)) in frames
    assert [payload for kind, _, payload in frames if kind == f.PING] == [b"is alive"]
