"""Response header blocks, encoded once and shared by all connections.

HPACK (RFC 7541) lets a sender add fields to the receiver's dynamic table and then refer to them by index. The few
blocks that most responses use are marked `repeated`. Their first use on a connection adds them to the table, and later
uses take one or two bytes. No other fields are added, so a client's table has only a few possible states, each
represented by a shared `Table`.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from trioetcd.net.http2.integers import encode_integer

_STATUS_200: Final = b"\x88"
_FIRST_INDEX: Final = 62
"""The index of the newest field in the table; older ones follow."""

TABLE_BYTES: Final = 4096
"""The default size of the dynamic table."""
TABLE_SIZE_0: Final = 0x20
"""The first byte of a block that sets the size of the table to 0."""
NO_TABLE: Final = bytes((TABLE_SIZE_0,))
FRESH_TABLE: Final = NO_TABLE + b"\x3f\xe1\x1f"
"""Empties the table, and sets its size to `TABLE_BYTES`."""


class Block:
    """An encoded header block, with precomputed frame headers that lack only the stream ID."""

    __slots__ = ("data", "indexing", "last_start", "start")

    def __init__(self, data: bytes, indexing: Indexing | None = None) -> None:
        self.data = data
        self.start = len(data).to_bytes(3) + b"\x01\x04"  # HEADERS, END_HEADERS
        self.last_start = len(data).to_bytes(3) + b"\x01\x05"  # and END_STREAM
        self.indexing = indexing


NO_TRAILERS: Final = Block(b"")
"""Finishes a response without sending trailers."""


class Indexing(NamedTuple):
    """A block whose fields the client adds to its table."""

    data: bytes
    status: bytes  # encoded using the static table
    fields: int


def encode_block(fields: Sequence[tuple[bytes, bytes]], *, status: int | None = None, repeated: bool = False) -> Block:
    """Encode response headers, or trailers if `status` is None."""
    start = b"" if status is None else _STATUS_200 if status == 200 else b"\x08\x03%d" % status
    strings = [_string(name) + _string(value) for name, value in fields]
    data = start + b"".join(b"\0" + string for string in strings)
    if not repeated:
        return Block(data)
    return Block(data, Indexing(start + b"".join(b"\x40" + string for string in strings), start, len(fields)))


def _string(text: bytes) -> bytes:
    return encode_integer(len(text), 7) + text


class Table:
    """A state of a client's HPACK table. `short` maps each block in the table to its indexed encoding.

    If the client's table is too small, `kept` is false and `short` maps each block to itself.
    """

    def __init__(self, indexed: tuple[Block, ...] = (), *, kept: bool = True) -> None:
        self._indexed = indexed
        self._kept = kept
        self._next: dict[Block, Table] = {}
        self.short: Final[dict[Block, Block]] = {}
        if not kept:
            self.short.update((block, block) for block in indexed)
            return
        index = _FIRST_INDEX
        for block in reversed(indexed):
            assert block.indexing is not None
            _, status, fields = block.indexing
            self.short[block] = Block(status + bytes(0x80 | index + place for place in reversed(range(fields))))
            index += fields

    def after(self, block: Block) -> Table:
        """Return the state of the table after sending `block`."""
        table = self._next.get(block)
        if table is None:
            table = self._next[block] = Table((*self._indexed, block), kept=self._kept)
        return table


EMPTY_TABLE: Final = Table()
ABSENT_TABLE: Final = Table(kept=False)
