"""A file that records the newest segment number, so that losing the last segment is detected.

    offset  size  field                          integers little-endian
         0     8  number  of a segment that was made durable before this was written
         8     4  crc     CRC-32C of the number

The file is updated after each new segment except the first, whose loss is detected by comparison with the engine.
Segments newer than the recorded number are valid: the member may have crashed before the update, or an older release
that does not write this file may have extended the WAL.
"""

import struct
from pathlib import Path
from typing import Final

from trioetcd.storage.disk.filesystem import FileSystem, read_file, replace_file
from trioetcd.storage.wal.record import crc32c

NAME: Final = "newest"
_NUMBER: Final = struct.Struct("<Q")
_NOTE_BYTES: Final = _NUMBER.size + 4


def write_newest(fs: FileSystem, directory: Path, number: int) -> None:
    """Durably record `number` as the newest segment."""
    body = _NUMBER.pack(number)
    replace_file(fs, directory / NAME, body + crc32c(0, body).to_bytes(4, "little"))


def read_newest(fs: FileSystem, directory: Path) -> int:
    """Return the recorded segment number, or 0 if the file is missing or corrupt (the WAL may still be intact)."""
    if not fs.exists(directory / NAME):
        return 0
    data = read_file(fs, directory / NAME, _NOTE_BYTES)
    body = data[: _NUMBER.size]
    is_intact = len(data) == _NOTE_BYTES and crc32c(0, body).to_bytes(4, "little") == data[_NUMBER.size :]
    return int(_NUMBER.unpack(body)[0]) if is_intact else 0
