"""Requests whose HEADERS and DATA frames arrive together."""

import pytest

from tests.net.http2.rig import Clock, block, headers, make_server, split
from trioetcd.net.http2 import PREFACE, ServerConnection, Stream
from trioetcd.net.http2 import frames as f


def request(stream_id: int, data: bytes, body: bytes = b"=1") -> bytes:
    return f.frame(f.HEADERS, f.END_HEADERS, stream_id, data) + f.frame(f.DATA, f.END_STREAM, stream_id, body)


def opened(streams_max: int = 2) -> ServerConnection:
    server = make_server(clock=Clock(), streams_max=streams_max)
    server.receive(PREFACE + f.settings({}) + headers(1))
    server.take_output()
    return server


@pytest.mark.parametrize(
    "frames",
    [
        request(1, block()),  # the stream exists
        request(2, block()),  # client stream IDs must be odd
        f.frame(f.HEADERS, 0, 3, block()[:3]) + request(3, block()[3:]),  # CONTINUATION is expected
        request(3, b"\x00\x01A\x01b" + block()),  # an upper-case name
        request(3, block(("content-length", "9"))),
    ],
)
def test_invalid_requests_get_rst_stream_or_goaway(frames: bytes) -> None:
    server = opened()
    server.receive(frames)
    kinds = {kind for kind, _, _, _ in split(server.take_output())}
    assert kinds in ({f.GOAWAY}, {f.RST_STREAM})


def test_fully_received_requests_above_max_concurrent_streams_are_refused() -> None:
    server = opened()
    server.receive(request(3, block(), b"later") + request(5, block()))
    assert split(server.take_output()) == [(f.RST_STREAM, 0, 5, f.ErrorCode.REFUSED_STREAM.to_bytes(4))]


def test_headers_and_data_received_together_produce_a_single_event() -> None:
    (event,) = opened().receive(request(3, block(), b"body"))
    assert isinstance(event, Stream)
    assert (event.id, event.body, event.ended) == (3, b"body", True)
