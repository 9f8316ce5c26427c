"""Verifies a LevelDB table, because LevelDB reports a corrupt block without naming the file.

A table holds data blocks, a filter block, a metaindex block, an index block and a footer (LevelDB,
doc/table_format.md):

    block   contents (n bytes); compression (1), 0 = none, 1 = Snappy; masked CRC-32C of both (4)
    index   one entry per data block, whose value is the block's handle: offset and size, as varints
    footer  metaindex and index handles, zero padding to byte 40, magic number (8)
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Final

from trioetcd.storage.engine.leveldb_format import Broken, masked
from trioetcd.storage.wal.record import crc32c
from trioetcd.varint import VarintOverflow, read_varint

_FOOTER_BYTES: Final = 48
_MAGIC: Final = 0xDB4775248B80FB57.to_bytes(8, "little")
_TRAILER_BYTES: Final = 5
_SNAPPY: Final = 1
_COPIES: Final = {1: (1, 4), 2: (2, 1), 3: (4, 1)}
"""Maps each Snappy copy type to its offset width in bytes and its minimum length."""


def find_fault(path: Path) -> str | None:
    """Describe the corruption in a table, or return None if it is intact."""
    data = path.read_bytes()
    try:
        _verify(data)
    except Broken as broken:
        return str(broken)
    except (IndexError, VarintOverflow):
        return "its index cannot be read"
    return None


def _verify(data: bytes) -> None:
    footer = data[-_FOOTER_BYTES:]
    if not footer.endswith(_MAGIC) or len(footer) < _FOOTER_BYTES:
        raise Broken("it does not end with a table's footer")
    position = 0
    for _ in range(2):  # skip the metaindex handle; LevelDB tolerates a corrupt metaindex
        _, position = read_varint(footer, position)
    index_offset, position = read_varint(footer, position)
    index_size, _ = read_varint(footer, position)
    for offset, size in _block_handles(_read_block(data, index_offset, index_size)):
        _check_block(data, offset, size)


def _check_block(data: bytes, offset: int, size: int) -> None:
    end = offset + size
    if end + _TRAILER_BYTES > len(data):
        raise Broken(f"the block at offset {offset} is not within the file")
    if masked(crc32c(0, data[offset : end + 1])) != int.from_bytes(data[end + 1 : end + _TRAILER_BYTES], "little"):
        raise Broken(f"the checksum of the block at offset {offset} does not match")


def _read_block(data: bytes, offset: int, size: int) -> bytes:
    _check_block(data, offset, size)
    block = data[offset : offset + size]
    return _uncompress(block) if data[offset + size] == _SNAPPY else block


def _block_handles(index: bytes) -> Iterator[tuple[int, int]]:
    restarts = int.from_bytes(index[-4:], "little")
    end = len(index) - 4 - 4 * restarts
    position = 0
    while position < end:
        _, position = read_varint(index, position)  # length of the prefix shared with the previous key
        key_bytes, position = read_varint(index, position)
        value_bytes, position = read_varint(index, position)
        value = position + key_bytes
        position = value + value_bytes
        offset, value = read_varint(index, value)
        yield offset, read_varint(index, value)[0]


def _uncompress(data: bytes) -> bytes:
    """Decompress a Snappy block (google/snappy, format_description.txt)."""
    _, position = read_varint(data, 0)
    out = bytearray()
    while position < len(data):
        tag = data[position]
        position += 1
        kind, length = tag & 3, tag >> 2
        if not kind:
            extra = max(length - 59, 0)  # above 59, the length is stored in the 1 to 4 bytes after the tag
            length = int.from_bytes(data[position : position + extra], "little") if extra else length
            position += extra
            out += data[position : position + length + 1]
            position += length + 1
            continue
        width, length_min = _COPIES[kind]
        distance = int.from_bytes(data[position : position + width], "little")
        position += width
        if kind == 1:
            distance += tag >> 5 << 8
            length &= 7
        length += length_min
        if not 0 < distance <= len(out):
            raise Broken("its index cannot be decompressed")
        for _ in range(length):
            out.append(out[-distance])
    return bytes(out)
