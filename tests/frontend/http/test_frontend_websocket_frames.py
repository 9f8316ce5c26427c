"""WebSocket messages, control frames and protocol errors."""

import pytest
from trio.testing import memory_stream_pair

from tests.frontend.http.websocket_frames import frame, read
from trioetcd.frontend.http.websocket import WebSocketLines


@pytest.mark.parametrize("size", [0, 1, 125, 126, 65_535, 65_536])
async def test_text_and_binary_messages_are_received(size: int) -> None:
    text, binary = "\u20ac".encode() * size, bytes(index % 251 for index in range(size))
    assert await read(frame(0x81, text) + frame(0x82, binary)) == ([text + b"\n", binary + b"\n"], b"", False)


async def test_a_ping_between_message_fragments_gets_a_pong_and_the_message_is_reassembled() -> None:
    data = frame(0x01, b"ab") + frame(0x89, b"?") + frame(0x00, b"c") * 5000 + frame(0x80, b"e")
    assert await read(data) == ([b"ab" + b"c" * 5000 + b"e\n"], b"\x8a\x01?", False)


@pytest.mark.parametrize(
    ("data", "code"),
    [
        (frame(0x81, b"x", mask=b""), 1002),
        (frame(0xC1, b"x"), 1002),
        (frame(0x83, b"x"), 1002),
        (frame(0x89, b"x" * 126), 1002),
        (frame(0x09, b"x"), 1002),
        (frame(0x80, b"x"), 1002),
        (frame(0x01, b"x") + frame(0x81, b"y"), 1002),
        (frame(0x88, b"\x03"), 1002),
        (frame(0x88, b"\x03\xed"), 1002),
        (frame(0x88, b"\x27\x0f"), 1002),
        (frame(0x88, b"\x03\xe8\xff"), 1007),
        (frame(0x81, b"\xff"), 1007),
        (frame(0x02, b"x" * 60) + frame(0x80, b"x" * 600)[:60], 1009),
    ],
)
async def test_a_protocol_error_closes_the_websocket(data: bytes, code: int) -> None:
    messages, output, closed_cleanly = await read(data + frame(0x81, b"ignored"), message_bytes_max=100)
    assert (messages, output[0], int.from_bytes(output[2:4]), closed_cleanly) == ([], 0x88, code, False)


@pytest.mark.parametrize("payload", [b"", b"\x03\xe8", b"\x03\xe9bye", b"\x0f\xa0"])
async def test_a_close_frame_is_echoed_with_its_code(payload: bytes) -> None:
    assert await read(frame(0x88, payload)) == ([], frame(0x88, payload[:2], mask=b""), True)


@pytest.mark.parametrize("size", [3, 125, 126, (1 << 16) - 1, 1 << 16])
async def test_an_outgoing_line_is_sent_as_one_text_frame_without_the_newline(size: int) -> None:
    client, server = memory_stream_pair()
    await WebSocketLines(server, message_bytes_max=100).send_lines(b"x" * size + b"\n")
    assert await client.receive_some() == frame(0x81, b"x" * size, mask=b"")
