"""The WebSocket frames of a peer stream (RFC 6455 section 5.2): binary messages from the server to the client.

    byte 0   0x80 if this is the message's last fragment | opcode: 2 (binary), or 0 in later fragments
    byte 1   the payload's length, or 126 or 127 if the length follows in 2 or 8 bytes
    payload  not masked, because a server sends it

The obvious choice is wsproto, which the client-facing server uses. It also handles masks, extensions, text and control
frames, and took a tenth of all the work of a write. A peer stream has none of these: any other frame ends it. Messages
are sent unfragmented, but a proxy may fragment them.
"""

from struct import Struct
from typing import Final

_LAST: Final = 0x80
_RESERVED_BITS: Final = 0x70
_OPCODE_BITS: Final = 0x0F
_MASKED: Final = 0x80
_CONTINUATION, _BINARY = 0, 2
_UNFRAGMENTED: Final = _LAST | _BINARY
_NAMES: Final = {_CONTINUATION: "continuation", 1: "text", _BINARY: "binary", 8: "close", 9: "ping", 10: "pong"}

_short_header: Final = Struct(">BB").pack
_medium_header: Final = Struct(">BBH").pack
_long_header: Final = Struct(">BBQ").pack


def binary_message(payload: bytes) -> bytes:
    """Return the frame that carries `payload` from a server."""
    size = len(payload)
    if size < 126:
        return _short_header(_UNFRAGMENTED, size) + payload
    if size < 1 << 16:
        return _medium_header(_UNFRAGMENTED, 126, size) + payload
    return _long_header(_UNFRAGMENTED, 127, size) + payload


class MessageReader:
    """Splits a server's bytes into messages. Once `problem` is set, the stream is invalid and must be closed."""

    def __init__(self, *, message_bytes_max: int) -> None:
        self.problem: str | None = None
        self._message_bytes_max = message_bytes_max
        self._unread = bytearray()  # the start of a frame that has not fully arrived
        self._needed_bytes = 0  # how much of that frame must arrive before parsing can continue
        self._fragments: bytearray | None = None  # the start of a fragmented message

    def feed(self, data: bytes) -> list[bytes]:
        """Return the messages that `data` completes, up to the first problem."""
        if self._unread:
            self._unread += data
            if len(self._unread) < self._needed_bytes:
                return []
            data, self._unread = bytes(self._unread), bytearray()
        messages: list[bytes] = []
        start, size = 0, len(data)
        while (end := start + 2) <= size:
            kind, length = data[start], data[start + 1]
            if length >= 126:
                if length & _MASKED:
                    self.problem = "received a masked WebSocket frame"
                    return messages
                end += 2 if length == 126 else 8
                if end > size:
                    break
                length = int.from_bytes(data[start + 2 : end])
            if kind != _UNFRAGMENTED or self._fragments is not None or length > self._message_bytes_max:
                self.problem = self._problem_of(kind, length)
                if self.problem:
                    return messages
            payload_start, end = end, end + length
            if end > size:
                break
            if kind == _UNFRAGMENTED:
                messages.append(data[payload_start:end])
            else:
                messages += self._add_fragment(kind, data[payload_start:end])
            start = end
        if start < size:
            self._unread += data[start:]
            self._needed_bytes = end - start
        return messages

    def _problem_of(self, kind: int, length: int) -> str | None:
        opcode, expected = kind & _OPCODE_BITS, _BINARY if self._fragments is None else _CONTINUATION
        if kind & _RESERVED_BITS:
            return "received a WebSocket frame with a reserved bit set, but no extension was negotiated"
        if opcode != expected:
            return f"expected a {_NAMES[expected]} WebSocket frame, got {_NAMES.get(opcode, f'opcode {opcode}')}"
        if len(self._fragments or b"") + length > self._message_bytes_max:
            return f"a frame is larger than the limit of {self._message_bytes_max} bytes"
        return None

    def _add_fragment(self, kind: int, payload: bytes) -> list[bytes]:
        fragments = self._fragments or bytearray()
        fragments += payload
        self._fragments = None if kind & _LAST else fragments
        return [bytes(fragments)] if kind & _LAST else []
