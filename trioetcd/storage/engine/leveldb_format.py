"""LevelDB's file formats, as far as a database has to be judged before it is opened.

    log file: blocks of 32768 bytes, of records that do not cross blocks; a block's last 1-6 bytes are zero if no
    header fits. Integers are little-endian.        (LevelDB, doc/log_format.md)

    offset  size  field
         0     4  crc     CRC-32C of type and data, masked: rotated right by 15 bits, plus 0xa282ead8
         4     2  length  of the data
         6     1  type    1 whole batch, 2 first, 3 middle, 4 last part of one
         7     n  data    a batch: sequence number (8), number of changes (4), the changes

The manifest has the same format. Each of its batches is an edit, a list of tagged fields (`_FIELDS`), and the edits
lead from an empty database to the tables and log files of now.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

from trioetcd.storage.wal.record import crc32c
from trioetcd.varint import VarintOverflow, read_varint

FULL, FIRST, MIDDLE, LAST = range(1, 5)
_BLOCK_BYTES: Final = 32768
_HEADER: Final = struct.Struct("<IHB")
# A manifest's fields by tag (LevelDB, db/version_edit.cc): n is a varint, s a string after its length.
_FIELDS: Final = {1: "s", 2: "n", 3: "n", 4: "n", 5: "ns", 6: "nn", 7: "nnnss", 9: "n"}
_LOG_NUMBER, _REMOVED_TABLE, _NEW_TABLE = 2, 6, 7
_KEY_TRAILER_BYTES: Final = 8  # behind each key: the number of its change, and whether that is a deletion


class Broken(Exception):
    """No whole record is at this place."""


def read_parts(data: bytes) -> Iterator[tuple[int, int, int]]:
    """Iterate over the records of a log: type, and where its data begins and ends. `Broken` at the first fault."""
    offset = 0
    while offset < len(data):
        left = _BLOCK_BYTES - offset % _BLOCK_BYTES
        if left < _HEADER.size:
            offset += left
            continue
        if offset + _HEADER.size > len(data):
            raise Broken("the file ends within a record's header")
        crc, length, kind = _HEADER.unpack_from(data, offset)
        start = offset + _HEADER.size
        offset = start + length
        if not FULL <= kind <= LAST or offset > len(data) or _HEADER.size + length > left:
            raise Broken("the bytes are no record's header, or the file ends within the record")
        if masked(crc32c(0, data[start - 1 : offset])) != crc:
            raise Broken("a record's checksum does not match")
        yield kind, start, offset


class Table(NamedTuple):
    """A live table as it was written; `smallest` and `largest` of its keys."""

    number: int
    size_bytes: int
    smallest: bytes
    largest: bytes


class Manifest(NamedTuple):
    """The result of a manifest's whole edits, and the place of the first broken one, if there is one.

    `log_number` is that of the oldest log file that counts, 0 when there was none yet.
    """

    path: Path
    log_number: int
    tables: Sequence[Table]
    whole_bytes: int
    size_bytes: int
    fault: str | None

    @property
    def table_sizes(self) -> dict[int, int]:
        """The size of each live table in bytes, by its number."""
        return {table.number: table.size_bytes for table in self.tables}


def read_manifest(path: Path) -> Manifest:
    """Read a manifest up to its end or its first fault; `Broken` if not even the first edits are whole."""
    data = path.read_bytes()
    log_number: int | None = None
    tables: dict[tuple[int, int], Table] = {}  # by level and number: an edit may move a table to another level
    whole_bytes = 0
    fault = None
    try:
        for edit, end in _read_edits(data):
            for tag, values in _read_fields(edit):
                if tag == _LOG_NUMBER:
                    (log_number,) = values
                elif tag == _REMOVED_TABLE:
                    level, number = values
                    tables.pop((level, number), None)
                elif tag == _NEW_TABLE:
                    level, number, size_bytes, smallest, largest = values
                    ends = smallest[:-_KEY_TRAILER_BYTES], largest[:-_KEY_TRAILER_BYTES]
                    tables[level, number] = Table(number, size_bytes, *ends)
            whole_bytes = end
    except (Broken, IndexError, VarintOverflow) as broken:
        fault = str(broken)
    if log_number is None:
        raise Broken(f"{fault or 'it ends'}, before the first log file is named")
    return Manifest(path, log_number, list(tables.values()), whole_bytes, len(data), fault)


def _read_edits(data: bytes) -> Iterator[tuple[bytes, int]]:
    """Iterate over the edits: the fields of each, and where it ends."""
    parts: list[bytes] = []
    for kind, start, end in read_parts(data):
        if (kind in (FULL, FIRST)) == bool(parts):
            raise Broken("an edit has no beginning or no end")
        parts.append(data[start:end])
        if kind in (FULL, LAST):
            yield b"".join(parts), end
            parts = []
    if parts:
        raise Broken("the last edit has no end")


def _read_fields(edit: bytes) -> Iterator[tuple[int, list[Any]]]:
    """Iterate over the fields: the tag of each, and its numbers and strings."""
    offset = 0
    while offset < len(edit):
        tag, offset = read_varint(edit, offset)
        if tag not in _FIELDS:
            raise Broken(f"a field of an edit has the unknown tag {tag}")
        values: list[Any] = []
        for kind in _FIELDS[tag]:
            value, offset = read_varint(edit, offset)
            if kind == "s":
                values.append(edit[offset : offset + value])
                offset += value
            else:
                values.append(value)
        yield tag, values


def masked(crc: int) -> int:
    """A CRC as LevelDB stores it."""
    return (((crc >> 15) | (crc << 17)) + 0xA282EAD8) & 0xFFFFFFFF
