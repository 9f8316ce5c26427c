"""Ensures that a crash can lose only a suffix of LevelDB's log.

LevelDB appends each batch to a log file, and starts a new file when it begins flushing a full memtable. This causes
three problems:

- A synced write syncs only the newest log, although the previous log may still be needed. `sync_logs` syncs them all.
- A crash can lose unsynced pages from the middle of a log. Paranoid checks then reject the database, although no synced
  data was lost.
- If an older log loses its tail, LevelDB still replays the newer log and does not notice the missing batches.

Before the database is opened, `cut_broken_logs` verifies every record in the live logs and checks that sequence numbers
are contiguous. At the first error, it truncates that log and deletes all newer logs. The `SYNCED` file, updated after
each synced write and barrier, records how much of the log must be intact. An error before that point is reported as
corruption, and no file is modified.

    SYNCED: log file number (8 bytes), synced size (8), CRC-32C of both (4), little-endian
"""

import errno
import os
import struct
from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import Final, NamedTuple

from trioetcd.storage.disk import syscalls
from trioetcd.storage.disk.filesystem import OsFileSystem, replace_file
from trioetcd.storage.disk.write_back import write_in_slices
from trioetcd.storage.engine.leveldb_format import BATCH_HEADER, DELETION, Broken, frame_payload, read_payloads
from trioetcd.storage.wal.record import crc32c
from trioetcd.util import file_checks
from trioetcd.util.varint import varint

_SYNCED: Final = struct.Struct("<QQ")
_SYNCED_NAME: Final = "SYNCED"


class LevelDamage(Exception):
    """Data that LevelDB had synced is missing or damaged."""


class Cut(NamedTuple):
    """A torn write that was truncated during recovery, and the newer files deleted with it."""

    file: Path
    offset: int
    size_bytes: int
    removed: tuple[str, ...]
    what: str


class LogPosition(NamedTuple):
    """A log file number and an offset within that file."""

    number: int
    offset: int


def sync_logs(directory: Path) -> None:
    """Sync all log files. Call this before a synced write, which syncs only the newest log."""
    for path in _log_files(directory).values():
        with suppress(FileNotFoundError):  # LevelDB deletes a log once its contents are in a synced table.
            _sync_file(path)


def end_of_logs(directory: Path) -> LogPosition:
    """Return the current end of the log. No write may be in progress."""
    files = None
    while files != (files := _log_files(directory)):
        # A flush in another thread may have started a new log, and deleted the one that was listed.
        with suppress(FileNotFoundError):
            if number := max(files, default=0):
                return LogPosition(number, files[number].stat().st_size)
    raise FileNotFoundError(errno.ENOENT, "the database has no log file", str(directory))


def note_synced(directory: Path, end: LogPosition) -> None:
    """Durably record that the log is synced up to `end`."""
    body = _SYNCED.pack(*end)
    replace_file(OsFileSystem(), directory / _SYNCED_NAME, body + struct.pack("<I", crc32c(0, body)))


def cut_broken_logs(directory: Path, first_number: int) -> list[Cut]:
    """Truncate a closed database's logs, starting at `first_number`, to their longest valid prefix.

    Raises `LevelDamage` if that would discard synced data.
    """
    files = {number: path for number, path in _log_files(directory).items() if number >= first_number}
    synced = _read_synced(directory)
    if first_number and first_number not in files:
        raise LevelDamage(f"its log file {first_number:06d}.log is missing")
    sequence: int | None = None
    for number, path in files.items():
        data = path.read_bytes()
        end, sequence, what = _valid_prefix(data, sequence)
        newer = [files[other] for other in files if other > number]
        if what is None and not end and any(file.stat().st_size for file in newer):
            what = "it is empty, but a newer log is not"  # LevelDB rotates only nonempty logs
        if what is None:
            continue
        if LogPosition(number, end) < synced:
            raise LevelDamage(f"its log file {path.name} is damaged at offset {end}, within synced data: {what}")
        _cut(directory, path, end, newer)
        return [Cut(path, end, len(data) - end, tuple(file.name for file in newer), what)]
    if files and LogPosition(number, len(data)) < synced:
        raise LevelDamage(f"its log ends at offset {len(data)} of {path.name}, but was synced up to {tuple(synced)}")
    return []


def live_logs(directory: Path, first_number: int) -> list[Path]:
    """Return the logs that LevelDB will replay, oldest first."""
    return [path for number, path in _log_files(directory).items() if number >= first_number]


def append_deletions(log: Path, sequence: int, keys: Sequence[bytes]) -> None:
    """Durably append a batch that deletes `keys` to the log of a closed database."""
    changes = b"".join(bytes([DELETION]) + varint(len(key)) + key for key in keys)
    append_batches(log, [BATCH_HEADER.pack(sequence, len(keys)) + changes])


def append_batches(log: Path, batches: Sequence[bytes]) -> None:
    """Durably append encoded batches to the log of a closed database."""
    with closing(OsFileSystem().open(log)) as file:
        for batch in batches:
            file.write(end := file.size(), frame_payload(batch, end))
        file.sync()


def _log_files(directory: Path) -> dict[int, Path]:
    # `glob` would return nothing if the directory cannot be listed, and a barrier would then sync nothing.
    logs = [path for path in directory.iterdir() if path.suffix == ".log" and path.stem.isdecimal()]
    return dict(sorted((int(path.stem), path) for path in logs))


def _sync_file(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        write_in_slices(descriptor)
        if os.fstat(descriptor).st_nlink:  # skip a file that was deleted in the meantime
            syscalls.sync_data(descriptor)
    finally:
        os.close(descriptor)


def _read_synced(directory: Path) -> LogPosition:
    path = directory / _SYNCED_NAME
    if not file_checks.exists(path):
        return LogPosition(0, 0)
    data = path.read_bytes()
    if len(data) != _SYNCED.size + 4 or struct.pack("<I", crc32c(0, data[: _SYNCED.size])) != data[_SYNCED.size :]:
        raise LevelDamage(f"its file {_SYNCED_NAME} is damaged")
    return LogPosition(*_SYNCED.unpack_from(data))


def _cut(directory: Path, path: Path, end: int, newer: list[Path]) -> None:
    # Delete the newest files first, so that an interrupted repair finds the same error and resumes.
    for file in reversed(newer):
        file.unlink()
    OsFileSystem().sync_directory(directory)
    cut_file(path, end)


def cut_file(path: Path, end: int) -> None:
    """Durably truncate a file."""
    descriptor = os.open(path, os.O_WRONLY | os.O_CLOEXEC)
    try:
        os.ftruncate(descriptor, end)
        syscalls.sync_all(descriptor)
    finally:
        os.close(descriptor)


def _valid_prefix(data: bytes, sequence: int | None) -> tuple[int, int | None, str | None]:
    """Return the end offset of the valid batches, the next sequence number, and the first error or None."""
    end = 0
    try:
        for batch, batch_end in read_payloads(data):
            if len(batch) < BATCH_HEADER.size:
                return end, sequence, "a batch without a header"
            begins, count = BATCH_HEADER.unpack_from(batch)
            if sequence is not None and begins != sequence:
                return end, sequence, f"expected batch {sequence}, found {begins}"
            sequence = begins + count
            end = batch_end
    except Broken as broken:
        return end, sequence, str(broken)
    return end, sequence, None
