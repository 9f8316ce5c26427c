"""Assembles and decodes the request header blocks of one connection."""

from typing import Final, NamedTuple

from trioetcd.net.http2 import frames as f
from trioetcd.net.http2.blocks import TABLE_SIZE_0
from trioetcd.net.http2.decoder import Decoder
from trioetcd.net.http2.frames import ConnectionFault, ErrorCode
from trioetcd.net.http2.headers import DECODED_BYTES_MAX, HeaderBlockCache, RequestHeaders, decode_head

_CONTINUATIONS_MAX: Final = 16


class CompleteBlock(NamedTuple):
    """A complete header block, with the flags of its HEADERS frame."""

    data: bytes
    flags: int


class HeaderReader:
    """Joins CONTINUATION frames and decodes header blocks, using the client's HPACK table if it has one."""

    def __init__(self, heads: HeaderBlockCache) -> None:
        """`heads` is the cache of decoded header blocks, which all connections share."""
        self._heads = heads
        self._decoder: Decoder | None = None  # used until the client sets its table size to 0
        self._first_block: bytes | None = None  # served from the cache, and not yet in `_decoder`'s table
        self._is_stateless = False
        self.is_gathering = False
        """True while a CONTINUATION frame is expected."""
        self._stream_id = 0
        self._flags = 0
        self._data = b""
        self._frames = 0

    def gather(self, stream_id: int, flags: int, data: bytes) -> None:
        """Start a header block that spans several frames."""
        self.is_gathering = True
        self._stream_id, self._flags, self._data, self._frames = stream_id, flags, data, 0

    def add_continuation(self, kind: int, flags: int, stream_id: int, payload: bytes) -> CompleteBlock | None:
        """Add a CONTINUATION frame, and return the block if it is complete."""
        if kind != f.CONTINUATION or stream_id != self._stream_id:
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "a header block is interrupted by another frame")
        self._data += payload
        self._frames += 1
        if len(self._data) > DECODED_BYTES_MAX or self._frames > _CONTINUATIONS_MAX:
            raise ConnectionFault(
                ErrorCode.ENHANCE_YOUR_CALM,
                f"header block exceeds {DECODED_BYTES_MAX} bytes or {_CONTINUATIONS_MAX} CONTINUATION frames",
            )
        if not flags & f.END_HEADERS:
            return None
        self.is_gathering = False
        data, self._data = self._data, b""
        return CompleteBlock(data, self._flags)

    def read(self, block: bytes) -> tuple[RequestHeaders, bytes | None]:
        """Decode a block, with the same result and exceptions as `HeaderBlockCache.find`."""
        return self._heads.find(block) if self._is_stateless else self._decode(block)

    def skip(self, block: bytes) -> None:
        """Discard a block while keeping the HPACK table in sync."""
        if not self._is_stateless:
            self._own_decoder().decode(block)

    def _decode(self, block: bytes) -> tuple[RequestHeaders, bytes | None]:
        """Decode a block that may refer to the dynamic table.

        Clients that ignore our setting and keep the default 4096-byte table are also supported.
        """
        if block[:1] == b"\x20" and block[1:2] and block[1] & 0xE0 != TABLE_SIZE_0:
            self._is_stateless = True
            self._decoder = self._first_block = None
            return self._heads.find(block[1:])
        if self._decoder is None and self._first_block is None:
            # The first block may precede our settings, but it meets an empty table, so the cache can decode it too.
            self._first_block = block
            try:
                return self._heads.find(block)
            except ConnectionFault:  # it resizes the table, or refers to an entry that it added itself
                self._first_block = None
        return decode_head(self._own_decoder(), block), None

    def _own_decoder(self) -> Decoder:
        if self._decoder is None:
            self._decoder = Decoder(fields_bytes_max=DECODED_BYTES_MAX)
            if self._first_block is not None:
                self.skip(self._first_block)
        return self._decoder
