"""Decodes request header blocks and caches them across connections.

HPACK (RFC 7541) normally keeps a dynamic table per connection, so every block must be decoded, which costs several
times as much as the rest of a call. We advertise a table size of 0. Once a client has applied it, its blocks are
stateless. Clients send the same blocks repeatedly, so one bounded cache can serve all connections.

One field that varies per request (the timeout) is removed before the lookup and returned undecoded. Matching bytes
could also occur inside another field's value, so the field boundary is verified on a cache miss and stored in the
entry.
"""

from typing import Any, Final, NamedTuple

from hpack import HPACKError
from hpack.huffman import HuffmanEncoder
from hpack.huffman_constants import REQUEST_CODES, REQUEST_CODES_LENGTH
from hpack.huffman_table import decode_huffman

from trioetcd.net.http2.decoder import Decoder, field_bytes
from trioetcd.net.http2.frames import ErrorCode, StreamFault
from trioetcd.net.http2.integers import read_integer

HEADER_LIST_BYTES_MAX: Final = 65_536
"""The maximum header list size, as defined in RFC 9113 section 6.5.2. It allows for a 60 kB token."""
DECODED_BYTES_MAX: Final = 4 * HEADER_LIST_BYTES_MAX
"""Oversized headers are still decoded up to this size, which keeps the HPACK table in sync so that only their stream
fails. Larger headers close the connection."""

_CACHED_HEADS_MAX: Final = 4096
_CACHED_BLOCK_BYTES_MAX: Final = 4096

_PSEUDO: Final = frozenset({b":method", b":scheme", b":authority", b":path"})
_HOP_BY_HOP: Final = frozenset({b"connection", b"proxy-connection", b"keep-alive", b"transfer-encoding", b"upgrade"})


class RequestHeaders:
    """The header fields of a request. Instances are cached and shared, and so is the application's `route`."""

    __slots__ = ("_first", "content_length", "fields", "method", "path", "route")

    def __init__(self, fields: tuple[tuple[bytes, bytes], ...]) -> None:
        self.fields = fields
        self._first = dict(reversed(fields))
        self.method = self.first(b":method") or b""
        self.path = self.first(b":path") or b""
        self.content_length: int | None = None
        self.route: object = None

    def first(self, name: bytes) -> bytes | None:
        """Return the first value of the field `name`, which must be lowercase."""
        return self._first.get(name)


class _Cut(NamedTuple):
    """Headers without the varying field, which was at offset `at`."""

    head: RequestHeaders
    at: int


class HeaderBlockCache:
    """Decodes and caches stateless header blocks. The field named `varying` is excluded from the cache key."""

    def __init__(self, *, varying: bytes | None = None) -> None:
        self._known: Final[dict[bytes, RequestHeaders]] = {}
        self._cuts: dict[bytes, _Cut] = {}
        self._marks = () if varying is None else _encodings_of_name(varying)
        self._decoder = Decoder(fields_bytes_max=DECODED_BYTES_MAX, table_bytes_max=0)

    def __len__(self) -> int:
        return len(self._known) + len(self._cuts)

    def find(self, block: bytes) -> tuple[RequestHeaders, bytes | None]:
        """Return the decoded headers, and the encoded value of the varying field if it was extracted.

        Raises ConnectionFault for invalid HPACK, and StreamFault for a malformed request.
        """
        head = self._known.get(block)
        if head is not None:
            return head, None
        for mark in self._marks:
            at = block.find(mark)
            if at >= 0:
                value_at = at + len(mark)
                size = block[value_at] & 0x7F if value_at < len(block) else 0x7F
                if size == 0x7F:
                    break
                end = value_at + 1 + size
                rest = block[:at] + block[end:]
                cut = self._cuts.get(rest)
                if cut is None and _is_boundary(block, at) and end <= len(block):
                    cut = _Cut(decode_head(self._decoder, rest), at)
                    _remember(self._cuts, rest, cut)
                if cut is None or cut.at != at:
                    break
                return cut.head, block[value_at:end]
        head = decode_head(self._decoder, block)
        _remember(self._known, block, head)
        return head, None


def _remember(cache: dict[bytes, Any], block: bytes, value: object) -> None:
    if len(block) <= _CACHED_BLOCK_BYTES_MAX:
        if len(cache) >= _CACHED_HEADS_MAX:
            del cache[next(iter(cache))]  # evict the oldest entry
        cache[block] = value


def _encodings_of_name(name: bytes) -> tuple[bytes, ...]:
    """Return every HPACK encoding of a literal field name: each indexing mode, with and without Huffman coding."""
    packed = HuffmanEncoder(REQUEST_CODES, REQUEST_CODES_LENGTH).encode(name)
    names = (bytes((0x80 | len(packed),)) + packed, bytes((len(name),)) + name)
    return tuple(bytes((kind,)) + encoded for encoded in names for kind in (0x00, 0x40, 0x10))


def _is_boundary(block: bytes, position: int) -> bool:
    """Return True if a field starts at `position`."""
    at = 0
    try:
        while at < position:
            first = block[at]
            bits = 7 if first & 0x80 else 6 if first & 0x40 else 5 if first & 0x20 else 4
            index, at = read_integer(block, at, bits)
            if bits in (4, 6):
                for _ in range(1 if index else 2):
                    size, at = read_integer(block, at, 7)
                    at += size
    except ValueError:
        return False
    return at == position


def decode_string(encoded: bytes) -> bytes:
    """Decode an HPACK string literal with a one-byte length. Invalid input is returned unchanged."""
    if encoded[0] & 0x80:
        try:
            return bytes(decode_huffman(encoded[1:]))
        except HPACKError:
            return encoded
    return encoded[1:]


def decode_head(decoder: Decoder, block: bytes) -> RequestHeaders:
    """Decode and validate a request header block."""
    fields = tuple(decoder.decode(block))
    if sum(map(field_bytes, fields)) > HEADER_LIST_BYTES_MAX:
        raise StreamFault(ErrorCode.FRAME_SIZE_ERROR, "the header list is too large")  # the code that grpc-go uses
    head = RequestHeaders(fields)
    _check(head)
    return head


def _check(head: RequestHeaders) -> None:
    """Raise StreamFault if the request is malformed (RFC 9113 sections 8.2 and 8.3)."""
    seen: set[bytes] = set()
    after_pseudo = False
    for name, value in head.fields:
        if name.startswith(b":"):
            if after_pseudo or name not in _PSEUDO or name in seen:
                raise _malformed(f"the pseudo-header {name!r} is unknown, repeated or follows a regular header")
            seen.add(name)
            continue
        after_pseudo = True
        if not name or name != name.lower() or b"\n" in value or b"\r" in value or b"\0" in value:
            raise _malformed(f"the field {name!r} has an upper-case name or a control character")
        if name in _HOP_BY_HOP or (name == b"te" and value != b"trailers"):
            raise _malformed(f"the field {name!r} is not allowed in HTTP/2")
        if name == b"content-length":
            if not value.isdigit() or len(value) > 19:
                raise _malformed("content-length is not a valid number")
            head.content_length = int(value)
    if not {b":method", b":scheme", b":path"} <= seen or not head.path:
        raise _malformed("the request is missing :method, :scheme or :path")


def _malformed(reason: str) -> StreamFault:
    return StreamFault(ErrorCode.PROTOCOL_ERROR, reason)
