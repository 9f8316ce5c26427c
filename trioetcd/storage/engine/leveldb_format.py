"""Parsers for the parts of LevelDB's file formats needed to verify and repair a database.

A log file consists of 32,768-byte blocks (LevelDB, doc/log_format.md). Records never cross a block boundary, and a
remainder too small for a header is zero-filled. Integers are little-endian.

    offset  size  field
         0     4  crc     CRC-32C of type and data, masked: rotated right by 15 bits, plus 0xa282ead8
         4     2  length  of the data
         6     1  type    1 = full batch; 2, 3, 4 = first, middle, last fragment
         7     n  data    a batch: sequence number (8), number of changes (4), the changes

A change is a type (1 byte: 0 = deletion, 1 = value), a key and, for type 1, a value. Both have a varint length.

The manifest uses the same framing, but each payload is an edit: a list of tagged fields (`_FIELDS`). Applying the edits
in order gives the current set of tables and logs.
"""

import struct
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

from trioetcd.storage.wal.record import crc32c
from trioetcd.util.varint import VarintOverflow, read_varint

FULL, FIRST, MIDDLE, LAST = range(1, 5)
BATCH_HEADER: Final = struct.Struct("<QI")
DELETION: Final = 0
_BLOCK_BYTES: Final = 32768
_HEADER: Final = struct.Struct("<IHB")
# Manifest field layouts by tag (LevelDB, db/version_edit.cc): n is a varint, and s is a length-prefixed string.
_FIELDS: Final = {1: "s", 2: "n", 3: "n", 4: "n", 5: "ns", 6: "nn", 7: "nnnss", 9: "n"}
_LOG_NUMBER, _LAST_SEQUENCE, _REMOVED_TABLE, _NEW_TABLE = 2, 4, 6, 7
KEY_TRAILER_BYTES: Final = 8  # the sequence number and the type of change, appended to each key


class Broken(Exception):
    """A record or block is incomplete or corrupt."""


def read_parts(data: bytes) -> Iterator[tuple[int, int, int]]:
    """Yield (type, data start, data end) for each log record. Raises `Broken` at the first invalid record."""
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
            raise Broken("a record is truncated or has an invalid header")
        if masked(crc32c(0, data[start - 1 : offset])) != crc:
            raise Broken("a record's checksum does not match")
        yield kind, start, offset


def frame_payload(payload: bytes, offset: int) -> bytes:
    """Return the log records that hold `payload`, for appending to a file of `offset` bytes."""
    framed, is_first = bytearray(), True
    while payload:
        left = _BLOCK_BYTES - (offset + len(framed)) % _BLOCK_BYTES
        if left < _HEADER.size:
            framed += bytes(left)
            continue
        part, payload = payload[: left - _HEADER.size], payload[left - _HEADER.size :]
        kind = (FIRST if is_first else MIDDLE) if payload else (FULL if is_first else LAST)
        framed += _HEADER.pack(masked(crc32c(0, bytes([kind]) + part)), len(part), kind) + part
        is_first = False
    return bytes(framed)


class Version(NamedTuple):
    """One change to a key. A higher sequence number is newer."""

    sequence: int
    is_deletion: bool


def read_changes(batch: bytes) -> Iterator[tuple[bytes, Version]]:
    """Yield the key and version of each change in a batch."""
    first, count = BATCH_HEADER.unpack_from(batch)
    offset = BATCH_HEADER.size
    for sequence in range(first, first + count):
        is_deletion = batch[offset] == DELETION
        length, start = read_varint(batch, offset + 1)
        offset = start + length
        yield batch[start:offset], Version(sequence, is_deletion)
        if not is_deletion:
            offset = sum(read_varint(batch, offset))


class Table(NamedTuple):
    """A live table's level, file number, size and key range, as recorded in the manifest."""

    level: int
    number: int
    size_bytes: int
    smallest: bytes
    largest: bytes


class Manifest(NamedTuple):
    """The state produced by a manifest's valid edits, and the location of the first invalid edit, if any.

    `log_number` identifies the oldest live log file, or is 0 if none has been created.
    """

    path: Path
    log_number: int
    last_sequence: int
    tables: Sequence[Table]
    intact_bytes: int
    size_bytes: int
    fault: str | None

    @property
    def table_sizes(self) -> dict[int, int]:
        """The size of each live table in bytes, by its number."""
        return {table.number: table.size_bytes for table in self.tables}


def read_manifest(path: Path) -> Manifest:
    """Read a manifest up to its first invalid edit. Raises `Broken` if the initial edits are invalid."""
    data = path.read_bytes()
    log_number: int | None = None
    tables: dict[tuple[int, int], Table] = {}  # by level and number: an edit may move a table to another level
    last_sequence = intact_bytes = 0
    fault = None
    try:
        for edit, end in read_payloads(data):
            for tag, values in _read_fields(edit):
                if tag == _LOG_NUMBER:
                    (log_number,) = values
                elif tag == _LAST_SEQUENCE:
                    (last_sequence,) = values
                elif tag == _REMOVED_TABLE:
                    level, number = values
                    tables.pop((level, number), None)
                elif tag == _NEW_TABLE:
                    level, number, size_bytes, smallest, largest = values
                    ends = smallest[:-KEY_TRAILER_BYTES], largest[:-KEY_TRAILER_BYTES]
                    tables[level, number] = Table(level, number, size_bytes, *ends)
            intact_bytes = end
    except (Broken, IndexError, VarintOverflow) as broken:
        fault = str(broken)
    if log_number is None:
        raise Broken(f"{fault or 'unexpected end of file'} before the first log file is named")
    return Manifest(path, log_number, last_sequence, list(tables.values()), intact_bytes, len(data), fault)


def read_payloads(data: bytes) -> Iterator[tuple[bytes, int]]:
    """Yield each batch of a log or edit of a manifest, with its end offset."""
    parts: list[bytes] = []
    for kind, start, end in read_parts(data):
        if (kind in (FULL, FIRST)) == bool(parts):
            raise Broken("a record is missing its first or last fragment")
        parts.append(data[start:end])
        if kind in (FULL, LAST):
            yield b"".join(parts), end
            parts = []
    if parts:
        raise Broken("the last record is incomplete")


def _read_fields(edit: bytes) -> Iterator[tuple[int, list[Any]]]:
    """Yield the tag and values of each field in an edit."""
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
    """Apply LevelDB's mask to a CRC."""
    return (((crc >> 15) | (crc << 17)) + 0xA282EAD8) & 0xFFFFFFFF
