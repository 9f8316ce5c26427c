"""gRPC message framing: compression flag (1 byte), length (4 bytes), message.

Message boundaries are independent of HTTP/2 frame boundaries.
"""

import zlib
from typing import Final, NamedTuple

from trioetcd.api.errors import ApiError, Code
from trioetcd.frontend.grpc.status import internal

PREFIX_BYTES: Final = 5
_GZIP_MEMBERS_MAX: Final = 256
_GZIP: Final = 16 + zlib.MAX_WBITS


def too_large(size: int, limit: int) -> ApiError:
    """Return the error that etcd's gRPC server uses for an oversized message."""
    return ApiError(Code.RESOURCE_EXHAUSTED, f"grpc: received message larger than max ({size} vs. {limit})")


def prefix(size: int) -> bytes:
    """Return the prefix for an uncompressed message of `size` bytes."""
    return b"\0" + size.to_bytes(4)


def frame_message(data: bytes) -> bytes:
    """Prepend the 5-byte gRPC prefix."""
    return b"\0" + len(data).to_bytes(4) + data


class Packed(NamedTuple):
    """A message as received. It is compressed if `flag` is 1."""

    flag: int
    data: bytes


class MessageReader:
    """Splits a stream into messages. `encoding` is the request's `grpc-encoding`.

    Messages stay compressed until they are handled, because they can expand a thousandfold.
    """

    def __init__(self, *, message_bytes_max: int, encoding: bytes | None) -> None:
        self._message_bytes_max = message_bytes_max
        self._encoding = encoding
        self._buffer = bytearray()

    @property
    def held_bytes(self) -> int:
        """The number of bytes buffered for an incomplete message."""
        return len(self._buffer)

    def feed(self, data: bytes) -> list[Packed]:
        """Buffer `data` and return any complete messages. Raises ApiError."""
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
        """Return the message, decompressing it if necessary. Raises ApiError."""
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
