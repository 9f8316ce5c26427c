"""Verifies, before LevelDB opens a database, that it is intact apart from torn writes.

LevelDB ignores an invalid final manifest edit and falls back to the previous set of tables and logs. It deletes files
only after the edit that drops them is durable, so there are two cases:

- A crash interrupted the edit. The previous files all still exist, and no data is lost.
- The edit was corrupted later. Some previous files are gone, and LevelDB would silently serve partial data.

This module checks the files named by the valid edits. Every table must exist with its recorded size, the oldest log
must exist, and the logs must be contiguous (`leveldb_log.py`). If so, the torn edit is truncated. Otherwise, the
database is rejected.

The size check also prevents a SIGBUS from reading past the end of a truncated, memory-mapped table.
"""

import errno
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from trioetcd.storage.engine.leveldb_format import Broken, Manifest, read_manifest
from trioetcd.storage.engine.leveldb_log import Cut, LevelDamage, cut_broken_logs, cut_file
from trioetcd.storage.engine.leveldb_splits import repeat_split_deletions
from trioetcd.storage.engine.leveldb_table import find_fault, table_path
from trioetcd.util import file_checks

_SEARCHED_BYTES_MAX: Final = 1 << 30


def prepare_open(directory: Path, manifest: Manifest) -> list[Cut]:
    """Verify a closed database, truncate torn writes, and make it safe to merge (`leveldb_splits.py`).

    Raises `LevelDamage`, without modifying any file, if it finds other damage.
    """
    try:
        check_tables(directory, manifest.table_sizes)
        cuts = cut_broken_logs(directory, manifest.log_number)
    except LevelDamage as damage:
        if manifest.fault is None:
            raise
        where = f"its {manifest.path.name} is damaged at offset {manifest.intact_bytes}: {manifest.fault}"
        raise LevelDamage(f"{where}; based on the edits before that offset, {damage}") from damage
    if manifest.fault is not None:
        cut_file(manifest.path, manifest.intact_bytes)
        size_bytes = manifest.size_bytes - manifest.intact_bytes
        cuts.append(Cut(manifest.path, manifest.intact_bytes, size_bytes, (), manifest.fault))
    repeat_split_deletions(directory, manifest)
    return cuts


def manifest_of(directory: Path) -> Manifest:
    """Read the current manifest. Raises `LevelDamage` if it is missing or has no valid edits."""
    name = (directory / "CURRENT").read_text("ascii", "replace")
    if not name.endswith("\n") or not file_checks.is_file(directory / name[:-1]):
        raise LevelDamage(f"its CURRENT file names the manifest {name!r}, which does not exist")
    try:
        return read_manifest(directory / name[:-1])
    except Broken as broken:
        raise LevelDamage(f"its {name[:-1]} is damaged: {broken}") from broken


def check_tables(directory: Path, tables: Mapping[int, int]) -> None:
    """Raise `LevelDamage` if a table is missing or has the wrong size. `tables` maps file numbers to sizes."""
    for number, size_bytes in tables.items():
        path = table_path(directory, number)
        if (status := file_checks.status_of(path)) is None:
            raise LevelDamage(f"its table {path.name} is missing")
        if status.st_size != size_bytes:
            raise LevelDamage(f"its table {path.name} has {status.st_size} bytes, expected {size_bytes}")


def find_damaged_table(directory: Path, key: bytes) -> str | None:
    """Describe the corrupt table that caused a read at or after `key` to fail, or return None if none is found.

    The search is limited to 1 GiB (about a second), because it delays the failed member's exit.
    """
    try:
        tables = manifest_of(directory).tables
    except LevelDamage, OSError:
        return None
    left_bytes = _SEARCHED_BYTES_MAX
    for table in sorted(tables, key=lambda table: (table.largest < key, table.smallest)):
        left_bytes -= table.size_bytes
        if left_bytes < 0:
            continue
        try:
            path = table_path(directory, table.number)
        except OSError:  # the caller still reports the failed read
            continue
        try:
            fault = find_fault(path)
        except OSError as error:  # only EIO implicates the table, unlike EMFILE for example
            fault = error.strerror if error.errno == errno.EIO else None
        if fault is not None:
            return f"its table {path.name} is damaged: {fault}"
    return None
