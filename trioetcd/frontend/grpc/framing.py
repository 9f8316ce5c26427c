"""Messages of gRPC in a stream of bytes: compressed or not (1 byte), length (4 bytes), message.

They pay no heed to the frames of HTTP/2.
"""

from __future__ import annotations

import zlib
from typing import Final, NamedTuple

from trioetcd.api.errors import ApiError, Code
from trioetcd.frontend.grpc.status import internal

PREFIX_BYTES: Final = 5
_GZIP_MEMBERS_MAX: Final = 256
_GZIP: Final = 16 + zlib.MAX_WBITS


def too_large(size: int, limit: int) -> ApiError:
    """The refusal of a message above the limit, in the words of etcd's gRPC server."""
    return ApiError(Code.RESOURCE_EXHAUSTED, f"grpc: received message larger than max ({size} vs. {limit})")


def prefix(size: int) -> bytes:
    """The prefix of an uncompressed message of that size."""
    return b"\0" + size.to_bytes(4)


def frame_message(data: bytes) -> bytes:
    """A message with its prefix."""
    return b"\0" + len(data).to_bytes(4) + data


class Packed(NamedTuple):
    """A message as it came: compressed if its flag is 1."""

    flag: int
    data: bytes


class MessageReader:
    """Finds the messages of one stream. `encoding` is the request's `grpc-encoding`.

    They stay compressed until they are served: a window full of them may hold a thousand times its size.
    """

    def __init__(self, *, message_bytes_max: int, encoding: bytes | None) -> None:
        self._message_bytes_max = message_bytes_max
        self._encoding = encoding
        self._buffer = bytearray()

    @property
    def held_bytes(self) -> int:
        """The bytes received of a message that is not whole."""
        return len(self._buffer)

    def feed(self, data: bytes) -> list[Packed]:
        """Take what came; the messages that it completes. Raises ApiError."""
        buffer = self._buffer
        buffer += data
        messages = []
        while len(buffer) >= PREFIX_BYTES:
            size = int.from_bytes(buffer[1:5])
            if size > self._message_bytes_max:
                raise too_large(size, self._message_bytes_max)
            end = PREFIX_BYTES + size
            if len(buffer) < end:
                break
            messages.append(Packed(buffer[0], bytes(buffer[PREFIX_BYTES:end])))
            del buffer[:end]
        return messages

    def unpack(self, packed: Packed) -> bytes:
        """The message. Raises ApiError."""
        flag, message = packed
        if not flag:
            return message
        if flag != 1:
            raise internal(f"grpc: received unexpected payload format {flag}")
        if self._encoding in (None, b"identity"):
            raise internal("grpc: compressed flag set with identity or empty encoding")
        if self._encoding != b"gzip":
            name = (self._encoding or b"").decode("latin-1")
            raise ApiError(Code.UNIMPLEMENTED, f'grpc: Decompressor is not installed for grpc-encoding "{name}"')
        return _gunzip(message, self._message_bytes_max)


def _gunzip(data: bytes, limit: int) -> bytes:
    """Decompress and concatenate all members of a gzip stream (RFC 1952, section 2.2)."""
    message = bytearray()
    for _ in range(_GZIP_MEMBERS_MAX):
        decompressor = zlib.decompressobj(_GZIP)
        try:
            message += decompressor.decompress(data, limit + 1 - len(message))
        except zlib.error as error:
            raise internal(f"grpc: failed to decompress the received message: {error}") from error
        if len(message) > limit:
            text = f"grpc: received message after decompression larger than max {limit}"
            raise ApiError(Code.RESOURCE_EXHAUSTED, text)
        if not decompressor.eof:
            raise internal("grpc: failed to decompress the received message: unexpected EOF")
        data = decompressor.unused_data
        if not data:
            return bytes(message)
    raise ApiError(Code.RESOURCE_EXHAUSTED, f"grpc: received message has more than {_GZIP_MEMBERS_MAX} gzip members")
