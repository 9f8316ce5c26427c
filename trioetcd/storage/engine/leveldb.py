"""The on-disk engine, backed by LevelDB.

LevelDB's defaults can lose data silently: a flipped bit drops batches from the middle of its log or changes a table's
contents, and a missing CURRENT file results in an empty database. This module therefore enables paranoid checks,
verifies checksums on every read, and creates a database only on request.

A batch is not durable when `write` returns: the WAL is the redo log, and the engine may lose its newest batches in
a crash as long as it loses them from the end. `leveldb_check.py` verifies that at `open`. `write(..., sync=True)` makes
this batch and all before it durable.

Tables are not compressed. Snappy more than doubles the CPU cost of a write and triples that of a read, and uncompressed
blocks are read straight from the mapped file. Compressed tables from earlier releases remain readable.

Blocking behavior with plyvel and LevelDB 1.22:

- A write stalls while merges have a backlog, but holds neither the GIL nor LevelDB's mutex while it waits.
- Reads take the mutex briefly. LevelDB holds it to create and delete files, but never across an fsync.
- Each `put` into a batch releases the GIL, so a thread would queue for the GIL once per key. Batches are therefore
  built on the event loop, and only written in a thread.
- `close` holds the GIL while it waits for a running merge, so a thread does not help. Call `settle` first.
"""

from __future__ import annotations

import os
import re
import shutil
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final, Self

from trioetcd.config import how_to_replace
from trioetcd.storage.engine.binding import plyvel, require_leveldb
from trioetcd.storage.engine.leveldb_check import check_tables, find_damaged_table, prepare_open
from trioetcd.storage.engine.leveldb_log import Cut, LevelDamage, end_of_logs, note_synced, sync_logs
from trioetcd.storage.engine.live_files import LiveFiles
from trioetcd.storage.engine.protocol import Batch
from trioetcd.storage.engine.scans import scan_in_pieces
from trioetcd.storage.filesystem import DIRECTORY_MODE, FILE_MODE, OsFileSystem

# LevelDB's default of 4 MiB causes write stalls and slows reads of recent data. With 64 MiB, flushing a table delays
# WAL fsyncs and nearly doubles the p99 latency of large puts.
WRITE_BUFFER_BYTES: Final = 16 << 20
_CACHE_BYTES: Final = 8 << 20  # only compressed blocks are cached
# A merge starts a new table where its output would overlap ten tables of the level below. That cut separates metadata
# from revisions (see `schema.POSITION`), so ten tables must be well below the 100 MB of level 2.
_TABLE_BYTES: Final = 4 << 20
_DATA_SUFFIXES: Final = frozenset([".log", ".ldb", ".sst"])
_BLOOM_BITS: Final = 10  # 1 % false positives
MAX_OPEN_FILES: Final = 1000  # LevelDB maps up to 1,000 tables, and a mapped table needs no file descriptor
BLOCK_BYTES: Final = 4096  # the typical file system allocation unit
CURRENT: Final = "CURRENT"
"""The file that names the manifest; without it there is no database."""

_PAIRS_PER_ITERATOR: Final = 2048
_LAST: Final = b"\xff" * 16
_LIVE_TABLE: Final = re.compile(rb"^ (\d+):(\d+)\[", re.MULTILINE)  # a line of LevelDB's property "sstables"


class EngineDamage(Exception):
    """The database is corrupt, or an I/O error occurred. The member must stop."""

    def __init__(self, path: Path, reason: str) -> None:
        super().__init__(
            f"database {path} failed: {reason}. It was not modified. Check the disk; or, {how_to_replace('MEMBER')}"
        )
        self.path = path
        self.reason = reason


class EngineMissing(EngineDamage):
    """An expected database is missing. A lost database is never replaced with an empty one."""

    def __init__(self, path: Path) -> None:
        super().__init__(path, "the database is missing (no CURRENT file)")


class EngineClosed(Exception):
    """The database was closed during a read, because a snapshot replaced it or the member is shutting down."""

    def __init__(self, path: Path) -> None:
        super().__init__(f"database {path} was closed during a read")


class LevelEngine:
    """An `Engine` backed by LevelDB. `cuts` lists the torn writes that `open` truncated."""

    def __init__(self, *, path: Path, database: Any, cuts: Sequence[Cut]) -> None:
        self._path = path
        self._database = database
        self._failure: EngineDamage | None = None
        self._files = LiveFiles(path)
        self._files.hold_existing()
        self.cuts = cuts

    @classmethod
    def open(
        cls,
        path: Path,
        *,
        create: bool,
        max_open_files: int = MAX_OPEN_FILES,
        write_buffer_bytes: int | None = None,
    ) -> LevelEngine:
        """Open the database in the directory `path`, creating it if it is missing and `create` is true.

        Pass `create` only for a member that has no WAL yet. An interrupted creation is restarted. An existing database
        is opened, and the caller must check whether it is empty. Directory entries are durable on return. Opening
        replays LevelDB's log, which takes about 8 ms per MiB.

        Raises `EngineMissing` if the database was lost, or `EngineDamage` if it is corrupt.
        """
        require_leveldb()
        is_new = create and _prepare_new(path)
        cuts = [] if is_new else _prepare_existing(path)
        database = _open_database(
            path,
            create=is_new,
            max_open_files=max_open_files,
            write_buffer_bytes=write_buffer_bytes or WRITE_BUFFER_BYTES,
        )
        engine = cls(path=path, database=database, cuts=cuts)
        restrict_modes(path)
        fs = OsFileSystem()
        fs.sync_directory(path)
        fs.sync_directory(path.parent)
        return engine

    def get(self, key: bytes, /) -> bytes | None:
        try:
            value: bytes | None = self._database.get(key, None, verify_checksums=True)
        except plyvel.Error as error:
            raise _read_failure(self._path, error, key) from error
        except RuntimeError as error:  # plyvel's error for a closed database
            raise EngineClosed(self._path) from error
        return value

    def range(self, start: bytes, end: bytes | None, /) -> Iterator[tuple[bytes, bytes]]:
        return _iterate(self._path, self._database, start, end, fill_cache=True)

    def write(self, batch: Batch, /, *, sync: bool = False) -> None:
        """Apply a batch atomically. After a failure, every later write raises the same error."""
        if self._failure is not None:
            raise self._failure
        try:
            changes = self._database.write_batch(sync=sync)
            put = changes.put
            for key, value in batch:
                if value is None:
                    changes.delete(key)
                else:
                    put(key, value)
            if sync:
                sync_logs(self._path)
            changes.write()
            if sync:
                note_synced(self._path, end_of_logs(self._path))
        except (plyvel.Error, OSError) as error:
            raise self._fail(error) from error
        self._files.note_written(changes.approximate_size())

    def barrier(self) -> Callable[[], None]:
        """Return a function that makes earlier writes durable. If it fails, all later writes fail too."""
        end = end_of_logs(self._path)

        def make_durable() -> None:
            try:
                sync_logs(self._path)
                note_synced(self._path, end)
            except OSError as error:
                raise self._fail(error) from error

        return make_durable

    def large_batch(self) -> LevelBatch:
        return LevelBatch(self._database.write_batch, self._write_large)

    def _write_large(self, changes: Any) -> None:
        if self._failure is not None:
            raise self._failure
        try:
            changes.write()
        except plyvel.Error as error:
            raise self._fail(error) from error
        self._files.note_written(changes.approximate_size())

    def _fail(self, error: Exception) -> EngineDamage:
        self._failure = EngineDamage(self._path, _text_of(error))
        return self._failure

    def view(self) -> LevelView:
        try:
            return LevelView(path=self._path, snapshot=self._database.snapshot())
        except RuntimeError as error:
            raise EngineClosed(self._path) from error

    def size_bytes(self) -> int:
        """Return the total size of the database files, each rounded up to a full block."""
        blocks = 0
        for file in list(os.scandir(self._path)):
            with suppress(FileNotFoundError):  # LevelDB removes files in its own thread.
                blocks += -(-file.stat().st_size // BLOCK_BYTES)
        return blocks * BLOCK_BYTES

    def range_bytes(self, start: bytes, end: bytes, /) -> int:
        return int(self._database.approximate_size(start, end))

    def compact(self, start: bytes | None = None, end: bytes | None = None, /) -> None:
        """Compact a key range. May run in a thread, concurrently with reads and writes.

        LevelDB merges each level into the next but does not rewrite the last nonempty level, which may hold garbage. To
        force that rewrite, this deletes two nonexistent keys at the ends of the range. Their tombstones form a table
        that overlaps the last level, and are dropped in the merge.
        """
        marks = [self._unused_key(start or b""), self._unused_key(end or _LAST)]
        try:
            # Ensure that the log is not empty before flushing, because recovery treats an empty older log as lost.
            self._database.delete(marks[0])
            self._flush()
            with self._database.write_batch() as changes:
                for mark in marks:
                    changes.delete(mark)
            self._database.compact_range(start=start, stop=marks[1])  # plyvel treats stop=None as b""
        except plyvel.Error as error:
            raise EngineDamage(self._path, _text_of(error)) from error

    def flush(self) -> None:
        """Flush the memtable to a table, so that the next `open` has no log to replay."""
        try:
            self._flush()
        except plyvel.Error as error:
            raise EngineDamage(self._path, _text_of(error)) from error

    def settle(self) -> None:
        """Flush until the set of tables stops changing. Each flush waits for the running merge."""
        tables = None
        while tables != (tables := self._live_tables()):
            self.flush()

    def _flush(self) -> None:
        self._database.compact_range(start=_LAST, stop=_LAST)  # an empty range only flushes the memtable

    def _unused_key(self, bound: bytes) -> bytes:
        """Return an unused key just after `bound`. Record keys have a fixed length, so none can collide with it."""
        key = bound + b"\0"
        while self._database.get(key) is not None:
            key += b"\0"
        return key

    def check_files(self) -> None:
        tables = self._live_tables()
        while True:
            try:
                check_tables(self._path, tables)
                return
            except (LevelDamage, OSError) as error:
                former, tables = tables, self._live_tables()
                if tables == former:  # otherwise a merge replaced the tables, so retry
                    raise EngineDamage(self._path, str(error)) from error

    def _live_tables(self) -> dict[int, int]:
        """Return the size in bytes of each live table, by file number."""
        described: bytes = self._database.get_property(b"leveldb.sstables")
        return {int(number): int(size_bytes) for number, size_bytes in _LIVE_TABLE.findall(described)}

    def release_removed(self) -> Callable[[], None] | None:
        return self._files.release_removed()

    def close(self) -> None:
        self._database.close()
        self._files.close()


class LevelBatch:
    """A `LargeBatch` accumulated as many small LevelDB batches.

    A single batch would block the event loop to copy its contents each time its buffer doubled.
    """

    def __init__(self, new_batch: Callable[[], Any], write: Callable[[Any], None]) -> None:
        self._new_batch = new_batch
        self._write = write
        self._pieces: deque[Any] = deque()

    def add(self, batch: Batch, /) -> None:
        piece = self._new_batch()
        self._pieces.append(piece)
        put, delete = piece.put, piece.delete
        for key, value in batch:
            if value is None:
                delete(key)
            else:
                put(key, value)

    def write(self) -> None:
        if len(self._pieces) == 1:
            self._write(self._pieces.pop())
            return
        combined = self._new_batch()
        # Reserve the memory with `put`, which releases the GIL. `append` does not.
        combined.put(b"", bytes(sum(piece.approximate_size() for piece in self._pieces)))
        combined.clear()
        while self._pieces:
            combined.append(self._pieces.popleft())
        self._write(combined)


class LevelView:
    """A `View` of a `LevelEngine`. Its scans bypass the block cache, because they are long and not repeated.

    A scan raises `EngineClosed` if the engine is closed before it finishes.
    """

    def __init__(self, *, path: Path, snapshot: Any) -> None:
        self._path = path
        self._snapshot = snapshot

    def get(self, key: bytes, /) -> bytes | None:
        try:
            value: bytes | None = self._snapshot.get(key, verify_checksums=True)
        except plyvel.Error as error:
            raise _read_failure(self._path, error, key) from error
        except RuntimeError as error:
            raise EngineClosed(self._path) from error
        return value

    def range(self, start: bytes, end: bytes | None, /) -> Iterator[tuple[bytes, bytes]]:
        scan_from = partial(_iterate, self._path, self._snapshot, end=end, fill_cache=False)
        return scan_in_pieces(scan_from, start, _PAIRS_PER_ITERATOR)

    def close(self) -> None:
        self._snapshot.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *args: object) -> None:
        self.close()


def remove_engine(path: Path) -> None:
    """Durably remove a closed database and its directory, if it exists."""
    if path.exists():
        empty_engine(path)
        shutil.rmtree(path)
        OsFileSystem().sync_directory(path.parent)


def empty_engine(path: Path) -> None:
    """Remove a closed database's files, starting with CURRENT so that a partial database can never be opened."""
    (path / CURRENT).unlink(missing_ok=True)
    OsFileSystem().sync_directory(path)
    for file in _files_of(path):
        file.unlink()


def restrict_modes(path: Path) -> None:
    """Restrict existing database files to their owner. Files created later depend on the umask."""
    path.chmod(DIRECTORY_MODE)
    for file in _files_of(path):
        with suppress(FileNotFoundError):  # LevelDB removes files in its own thread.
            file.chmod(FILE_MODE)


def _files_of(path: Path) -> list[Path]:
    """List regular files only, because a mount point may contain `lost+found`."""
    return [file for file in path.iterdir() if file.is_file()]


def _prepare_existing(path: Path) -> list[Cut]:
    if not (path / CURRENT).is_file():
        raise EngineMissing(path)
    try:
        return prepare_open(path)
    except (LevelDamage, OSError) as error:
        raise EngineDamage(path, _text_of(error)) from error


def _prepare_new(path: Path) -> bool:
    """Prepare the directory for a new database, or return False if a database already exists."""
    if (path / CURRENT).is_file():
        return False
    OsFileSystem().make_directory(path)
    left = [file for file in _files_of(path) if file.stat().st_size]
    if any(file.suffix in _DATA_SUFFIXES for file in left):
        raise EngineMissing(path)
    for file in left:  # left by an interrupted creation; LevelDB writes no data before CURRENT exists
        file.unlink()
    return True


def _open_database(path: Path, *, create: bool, max_open_files: int, write_buffer_bytes: int) -> Any:
    try:
        return plyvel.DB(
            str(path),
            create_if_missing=create,
            error_if_exists=create,
            paranoid_checks=True,
            write_buffer_size=write_buffer_bytes,
            max_file_size=_TABLE_BYTES,
            max_open_files=max_open_files,
            lru_cache_size=_CACHE_BYTES,
            bloom_filter_bits=_BLOOM_BITS,
            compression=None,
        )
    except plyvel.Error as error:
        raise EngineDamage(path, _text_of(error)) from error


def _iterate(
    path: Path, source: Any, start: bytes, end: bytes | None, *, fill_cache: bool
) -> Iterator[tuple[bytes, bytes]]:
    if end is not None and start >= end:
        return
    try:
        with source.iterator(start=start, stop=end, verify_checksums=True, fill_cache=fill_cache) as pairs:
            yield from pairs
    except plyvel.Error as error:
        raise _read_failure(path, error, start) from error
    except RuntimeError as error:  # plyvel's error for a closed database
        raise EngineClosed(path) from error


def _read_failure(path: Path, error: Exception, key: bytes) -> EngineDamage:
    """Build the error for a failed read at `key`, identifying the corrupt file because LevelDB does not."""
    return EngineDamage(path, find_damaged_table(path, key) or _text_of(error))


def _text_of(error: Exception) -> str:
    """Return an error's message. plyvel reports its messages as bytes."""
    return b" ".join(error.args).decode(errors="replace") if isinstance(error, plyvel.Error) else str(error)
