"""Guarantees for LevelDB's log that LevelDB itself does not give.

LevelDB appends each batch to a log file and, when its memory table is full, turns to a new one while the old table is
being written out. Three things about that do not suit a database whose newest batches must be lost from the end or
not at all:

- A synced write syncs the newest log file only. The one before it may still be needed, and may not be on the disk.
  `sync_logs` syncs all of them.
- After a crash, pages of a log that were not synced may be missing from its middle. Opened with paranoid checks the
  database refuses, although nothing that was promised is gone.
- A log that lost its end reads as one that ended there, and a newer log file is replayed behind it: batches are
  missing from the middle, and no check of LevelDB notices.

So before an open, `cut_broken_logs` walks the live log files, verifies every record and that the batches' sequence
numbers have no gap, and where that ends, cuts: the rest of that file, and all newer log files. The result is a prefix
of what was written. The `SYNCED` file, renewed after each synced write and each barrier, says how far the prefix must
reach; if it does not, that is damage, and nothing is touched.

    SYNCED: number of the log file (8 bytes), its size then (8), CRC-32C of these (4), little-endian
"""

from __future__ import annotations

import os
import struct
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from trioetcd.storage import syscalls
from trioetcd.storage.engine.leveldb_format import FIRST, FULL, LAST, Broken, read_parts
from trioetcd.storage.filesystem import OsFileSystem, replace_file
from trioetcd.storage.wal.record import crc32c
from trioetcd.storage.write_back import write_in_steps

_BATCH: Final = struct.Struct("<QI")
_SYNCED: Final = struct.Struct("<QQ")
_SYNCED_NAME: Final = "SYNCED"


class LevelDamage(Exception):
    """Data that LevelDB had synced is missing or damaged."""


class Cut(NamedTuple):
    """The part of a file that a crash had broken, cut off before an open, and the newer files removed with it."""

    file: Path
    offset: int
    size_bytes: int
    removed: tuple[str, ...]
    what: str


class LogPosition(NamedTuple):
    """A place in the log: the number of a file, and an offset in it."""

    number: int
    offset: int


def sync_logs(directory: Path) -> None:
    """Sync every log file; to be called before a synced write, which itself syncs the newest one only."""
    for path in _log_files(directory).values():
        with suppress(FileNotFoundError):  # LevelDB removes in its own thread what its tables have, which it syncs.
            _sync_file(path)


def end_of_logs(directory: Path) -> LogPosition:
    """The end of what was written by now; to be called while nothing is being written."""
    files = _log_files(directory)
    number = max(files)
    return LogPosition(number, files[number].stat().st_size)


def note_synced(directory: Path, end: LogPosition) -> None:
    """Note durably that the log was synced up to `end`."""
    body = _SYNCED.pack(*end)
    replace_file(OsFileSystem(), directory / _SYNCED_NAME, body + struct.pack("<I", crc32c(0, body)))


def cut_broken_logs(directory: Path, first_number: int) -> list[Cut]:
    """Cut the log files of a closed database, from `first_number` on, to the prefix that is whole.

    `LevelDamage` if the prefix does not hold all that was synced.
    """
    files = {number: path for number, path in _log_files(directory).items() if number >= first_number}
    synced = _read_synced(directory)
    if first_number and first_number not in files:
        raise LevelDamage(f"its log file {first_number:06d}.log is missing")
    sequence: int | None = None
    for number, path in files.items():
        data = path.read_bytes()
        end, sequence, what = _whole_prefix(data, sequence)
        newer = [files[other] for other in files if other > number]
        if what is None and not end and any(file.stat().st_size for file in newer):
            what = "it is empty, and a newer one is not"  # LevelDB begins a new one only when this has batches
        if what is None:
            continue
        if LogPosition(number, end) < synced:
            raise LevelDamage(f"its log file {path.name} is damaged at offset {end}, which was synced: {what}")
        _cut(directory, path, end, newer)
        return [Cut(path, end, len(data) - end, tuple(file.name for file in newer), what)]
    if files and LogPosition(number, len(data)) < synced:
        raise LevelDamage(f"its log ends at offset {len(data)} of {path.name}, and was synced up to {tuple(synced)}")
    return []


def _log_files(directory: Path) -> dict[int, Path]:
    numbered = [(int(path.stem), path) for path in directory.glob("*.log") if path.stem.isdecimal()]
    return dict(sorted(numbered))


def _sync_file(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        write_in_steps(descriptor)
        if os.fstat(descriptor).st_nlink:  # else it was removed meanwhile
            syscalls.sync_data(descriptor)
    finally:
        os.close(descriptor)


def _read_synced(directory: Path) -> LogPosition:
    path = directory / _SYNCED_NAME
    if not path.exists():
        return LogPosition(0, 0)
    data = path.read_bytes()
    if len(data) != _SYNCED.size + 4 or struct.pack("<I", crc32c(0, data[: _SYNCED.size])) != data[_SYNCED.size :]:
        raise LevelDamage(f"its file {_SYNCED_NAME} is damaged")
    return LogPosition(*_SYNCED.unpack_from(data))


def _cut(directory: Path, path: Path, end: int, newer: list[Path]) -> None:
    # The newest first: wherever this is interrupted, what is left has the same hole, and is cut again.
    for file in reversed(newer):
        file.unlink()
    OsFileSystem().sync_directory(directory)
    cut_file(path, end)


def cut_file(path: Path, end: int) -> None:
    """Cut a file short, durably."""
    descriptor = os.open(path, os.O_WRONLY | os.O_CLOEXEC)
    try:
        os.ftruncate(descriptor, end)
        syscalls.sync_all(descriptor)
    finally:
        os.close(descriptor)


def _whole_prefix(data: bytes, sequence: int | None) -> tuple[int, int | None, str | None]:
    """Return the end of the whole batches, the sequence number to follow, and the fault behind them, None if none."""
    end = 0
    try:
        for header, batch_end in _read_batches(data):
            if len(header) < _BATCH.size:
                return end, sequence, "a batch without a header"
            begins, count = _BATCH.unpack_from(header)
            if sequence is not None and begins != sequence:
                return end, sequence, f"batch {sequence} was to follow, here is {begins}"
            sequence = begins + count
            end = batch_end
    except Broken as broken:
        return end, sequence, str(broken)
    return end, sequence, None


def _read_batches(data: bytes) -> Iterator[tuple[bytes, int]]:
    """Iterate over whole batches: the header of each, and where the batch ends."""
    header: bytes | None = None
    for kind, start, end in read_parts(data):
        if (kind in (FULL, FIRST)) != (header is None):
            raise Broken("a batch has no beginning or no end")
        header = ((header or b"") + data[start : min(end, start + _BATCH.size)])[: _BATCH.size]
        if kind in (FULL, LAST):
            yield header, end
            header = None
    if header is not None:
        raise Broken("the last batch has no end")
