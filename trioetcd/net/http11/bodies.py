"""Parses fixed-length and chunked request bodies (RFC 9112 section 7.1).

Error messages match Go's net/http.
"""

from __future__ import annotations

import re
from typing import Final, Protocol

from trioetcd.net.http11.messages import BadBody, Request

_HEX: Final = re.compile(rb"[0-9a-fA-F]*")
_LINE_BYTES_MAX: Final = 4096  # limits a chunk header, and all trailers combined
_SIZE_DIGITS_MAX: Final = 16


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

    def read(self, buffer: bytearray) -> None:
        while self._read_chunk(buffer) if self._in_chunk else self._read_size(buffer):
            continue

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

    def _read_size(self, buffer: bytearray) -> bool:
        end = buffer.find(b"\n", 0, _LINE_BYTES_MAX)
        if end < 0:
            if len(buffer) >= _LINE_BYTES_MAX:
                raise BadBody("header line too long")
            return False
        size = bytes(buffer[:end]).rstrip(b" \t\r\n").partition(b";")[0].rstrip(b" \t\r\n")
        if not _HEX.fullmatch(size):
            raise BadBody("invalid byte in chunk length")
        if len(size) > _SIZE_DIGITS_MAX:
            raise BadBody("http chunk length too large")
        self._left = int(size or b"0", 16)
        if not self._left:
            self._skip_trailers(buffer, end + 1)
            return False
        del buffer[: end + 1]
        self._in_chunk = True
        return True

    def _skip_trailers(self, buffer: bytearray, start: int) -> None:
        """Discard the trailers that begin at offset `start`."""
        end = start
        if buffer[start : start + 2] != b"\r\n":
            end = buffer.find(b"\r\n\r\n", start) + 2
            if end < 2:
                if len(buffer) - start >= _LINE_BYTES_MAX:
                    raise BadBody("http: suspiciously long trailer after chunked body")
                return
            for line in bytes(buffer[start : end - 2]).split(b"\r\n"):
                if b":" not in line:
                    raise BadBody(f'malformed MIME header: missing colon: "{line.decode("latin-1")}"')
        del buffer[: end + 2]
        self._request.complete = True


def _move(buffer: bytearray, size_max: int, request: Request) -> int:
    """Move up to `size_max` bytes to the request, and return the number moved."""
    size = min(size_max, len(buffer))
    if size:
        request.parts.append(bytes(buffer[:size]) if size < len(buffer) else bytes(buffer))
        del buffer[:size]
    return size
