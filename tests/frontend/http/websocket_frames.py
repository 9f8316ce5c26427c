"""Builds WebSocket frames, and feeds them to the front end."""

from contextlib import suppress

from trio.testing import memory_stream_pair

from trioetcd.frontend.http.websocket import WebSocketLines
from trioetcd.net.http11 import ClientGone

MASK = b"\x01\x02\x03\x04"


def frame(first: int, payload: bytes, *, mask: bytes = MASK) -> bytes:
    """Encode a client frame."""
    size = len(payload)
    flag = 0x80 if mask else 0
    if size < 126:
        head = bytes([first, flag | size])
    elif size < 1 << 16:
        head = bytes([first, flag | 126]) + size.to_bytes(2, "big")
    else:
        head = bytes([first, flag | 127]) + size.to_bytes(8, "big")
    return head + mask + bytes(byte ^ (mask or b"\0")[index % len(mask or b"\0")] for index, byte in enumerate(payload))


async def read(data: bytes, *, message_bytes_max: int = 1 << 20) -> tuple[list[bytes], bytes, bool]:
    """Return the messages read, the server's output, and whether the client closed cleanly."""
    client, server = memory_stream_pair()
    await client.send_all(data)
    await client.send_eof()
    lines, messages = WebSocketLines(server, message_bytes_max=message_bytes_max), []
    with suppress(ClientGone):
        while True:
            messages.append(await lines.read())
    await server.aclose()
    return messages, bytes(await client.receive_some()), lines.closed_cleanly
