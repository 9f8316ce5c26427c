"""Decodes HPACK header blocks (RFC 7541) without revealing their fields.

The obvious choice is `hpack.Decoder`. It logs every block and field at DEBUG, and quotes blocks in its errors, so a
host program's log would contain auth tokens. Silencing its loggers would change the host's logging configuration. So
hpack provides only the static table and the Huffman codec.

    1xxxxxxx   a field from the tables, by index
    01xxxxxx   a name's index (or 0 and a name), then a value; the field enters the dynamic table
    001xxxxx   a new size for the dynamic table; allowed only before the first field
    000?xxxx   like 01, but the table does not change
"""

from collections import deque
from typing import Final

from hpack import HPACKError
from hpack.huffman_table import decode_huffman
from hpack.table import HeaderTable

from trioetcd.net.http2.blocks import TABLE_BYTES
from trioetcd.net.http2.frames import ConnectionFault, ErrorCode
from trioetcd.net.http2.integers import read_integer

type Field = tuple[bytes, bytes]

_STATIC_TABLE: Final = HeaderTable.STATIC_TABLE
_FIELD_OVERHEAD_BYTES: Final = 32


class Decoder:
    """Decodes the blocks of one sender, in order."""

    def __init__(self, *, fields_bytes_max: int, table_bytes_max: int = TABLE_BYTES) -> None:
        self._fields_bytes_max = fields_bytes_max
        # _used_bytes <= table_bytes <= table_bytes_max; the sender chooses `table_bytes`.
        self.table_bytes = self.table_bytes_max = table_bytes_max
        self._used_bytes = 0
        self._table: deque[Field] = deque()  # newest first

    def decode(self, block: bytes) -> list[Field]:
        """Raises ConnectionFault if the block is invalid, or if its fields exceed `fields_bytes_max`."""
        fields: list[Field] = []
        at = size_bytes = 0
        while at < len(block):
            if block[at] & 0xE0 == 0x20:
                if fields:
                    raise _invalid("a table size follows a field")
                at = self._resize(block, at)
                continue
            field, at = self._read_field(block, at)
            fields.append(field)
            size_bytes += field_bytes(field)
            if size_bytes > self._fields_bytes_max:
                raise ConnectionFault(
                    ErrorCode.ENHANCE_YOUR_CALM, f"the header fields are larger than {self._fields_bytes_max} bytes"
                )
        return fields

    def _read_field(self, block: bytes, at: int) -> tuple[Field, int]:
        if block[at] & 0x80:
            index, at = _read_integer(block, at, 7)
            return self._look_up(index), at
        enters_table = block[at] & 0x40
        index, at = _read_integer(block, at, 6 if enters_table else 4)
        name, at = (self._look_up(index)[0], at) if index else _read_string(block, at)
        value, at = _read_string(block, at)
        field = name, value
        if enters_table:
            self._table.appendleft(field)
            self._used_bytes += field_bytes(field)
            self._evict()
        return field, at

    def _look_up(self, index: int) -> Field:
        static = len(_STATIC_TABLE)
        if not 1 <= index <= static + len(self._table):
            raise _invalid(f"the table has no index {index}")
        return _STATIC_TABLE[index - 1] if index <= static else self._table[index - static - 1]

    def _resize(self, block: bytes, at: int) -> int:
        size_bytes, at = _read_integer(block, at, 5)
        if size_bytes > self.table_bytes_max:
            raise _invalid(f"the table size exceeds {self.table_bytes_max} bytes")
        self.table_bytes = size_bytes
        self._evict()
        return at

    def _evict(self) -> None:
        while self._used_bytes > self.table_bytes:
            self._used_bytes -= field_bytes(self._table.pop())


def field_bytes(field: Field) -> int:
    """Return the size that a field counts for in a table or a header list (RFC 7541 section 4.1)."""
    return len(field[0]) + len(field[1]) + _FIELD_OVERHEAD_BYTES


def _read_integer(block: bytes, at: int, prefix_bits: int) -> tuple[int, int]:
    try:
        return read_integer(block, at, prefix_bits)
    except ValueError as error:
        raise _invalid(str(error)) from None


def _read_string(block: bytes, at: int) -> tuple[bytes, int]:
    size, start = _read_integer(block, at, 7)
    end = start + size
    if end > len(block):
        raise _invalid("a string is truncated")
    text = bytes(block[start:end])
    try:
        return decode_huffman(text) if block[at] & 0x80 else text, end
    except HPACKError:
        raise _invalid("a string has an invalid Huffman code") from None


def _invalid(reason: str) -> ConnectionFault:
    return ConnectionFault(ErrorCode.COMPRESSION_ERROR, f"invalid header block: {reason}")
