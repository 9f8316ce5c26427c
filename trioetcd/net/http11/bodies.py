"""Parses fixed-length and chunked request bodies (RFC 9112 section 7.1).

Error messages match Go's net/http.
"""

import re
from typing import Final, Protocol

from trioetcd.net.http11.messages import BadBody, Request

_HEX: Final = re.compile(rb"[0-9a-fA-F]+")
_LINE_BYTES_MAX: Final = 4096  # limits a chunk header, and all trailers combined
_SIZE_DIGITS_MAX: Final = 16
_OVERHEAD_BYTES_MAX: Final = 16 << 10


class BodyReader(Protocol):
    """Moves body data from a buffer to `Request.parts` until the request is complete."""

    def read(self, buffer: bytearray) -> None:
        """Consume the available body data. Raises BadBody."""


class SizedBody:
    """Reads a body with a known Content-Length."""

    def __init__(self, request: Request, size: int) -> None:
        self._request = request
        self._left = size

    def read(self, buffer: bytearray) -> None:
        self._left -= _move(buffer, self._left, self._request)
        self._request.complete = not self._left


class ChunkedBody:
    """Reads a body with chunked transfer encoding."""

    def __init__(self, request: Request) -> None:
        self._request = request
        self._left = 0  # bytes remaining in the current chunk
        self._in_chunk = False
        self._trailer_bytes: int | None = None  # set after the last chunk
        self._overhead_bytes = 0  # framing beyond what the data so far justifies

    def read(self, buffer: bytearray) -> None:
        while not self._request.complete:
            if self._in_chunk:
                if not self._read_chunk(buffer):
                    return
            elif (line := _take_line(buffer)) is None:
                return
            elif self._trailer_bytes is None:
                self._read_size(line)
            else:
                self._skip_trailer(line, self._trailer_bytes)

    def _read_chunk(self, buffer: bytearray) -> bool:
        if self._left:
            self._left -= _move(buffer, self._left, self._request)
        if self._left or len(buffer) < 2:
            return False
        if buffer[:2] != b"\r\n":
            raise BadBody("malformed chunked encoding")
        del buffer[:2]
        self._in_chunk = False
        return True

    def _read_size(self, line: bytes) -> None:
        size = line.rstrip(b" \t").partition(b";")[0]
        if not size:
            raise BadBody("empty hex number for chunk length")
        if not _HEX.fullmatch(size):
            raise BadBody("invalid byte in chunk length")
        if len(size) > _SIZE_DIGITS_MAX:
            raise BadBody("http chunk length too large")
        self._left = int(size, 16)
        self._overhead_bytes = max(0, self._overhead_bytes + len(line) - _SIZE_DIGITS_MAX - 2 * self._left)
        if self._overhead_bytes > _OVERHEAD_BYTES_MAX:
            raise BadBody("chunked encoding contains too much non-data")
        if self._left:
            self._in_chunk = True
        else:
            self._trailer_bytes = 0

    def _skip_trailer(self, line: bytes, earlier_bytes: int) -> None:
        self._trailer_bytes = earlier_bytes + len(line) + 2
        if self._trailer_bytes > _LINE_BYTES_MAX:
            raise BadBody("http: suspiciously long trailer after chunked body")
        if line and b":" not in line:
            raise BadBody(f'malformed MIME header: missing colon: "{line.decode("latin-1")}"')
        self._request.complete = not line


def _take_line(buffer: bytearray) -> bytes | None:
    """Remove and return a line without its CRLF, or return None if it is incomplete.

    A proxy in front of the member might take a bare CR or LF for the end of a line, or might not. It would then
    disagree with the member about where the next request starts (CVE-2025-22871).
    """
    end = buffer.find(b"\n", 0, _LINE_BYTES_MAX)
    if end < 0:
        if len(buffer) >= _LINE_BYTES_MAX:
            raise BadBody("header line too long")
        return None
    line, carriage_return, rest = bytes(buffer[:end]).partition(b"\r")
    if not carriage_return:
        raise BadBody("chunked line ends with bare LF")
    if rest:
        raise BadBody("invalid CR in chunked line")
    del buffer[: end + 1]
    return line


def _move(buffer: bytearray, size_max: int, request: Request) -> int:
    """Move up to `size_max` bytes to the request, and return the number moved."""
    size = min(size_max, len(buffer))
    if size:
        request.parts.append(bytes(buffer[:size]) if size < len(buffer) else bytes(buffer))
        del buffer[:size]
    return size
