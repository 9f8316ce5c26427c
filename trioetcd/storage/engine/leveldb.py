"""The engine on disk: LevelDB, never with its defaults.

They lose data without a word: a flipped bit in its log drops batches from the middle and keeps later ones, a flipped
bit in a table changes what is read, and a missing CURRENT file makes an empty database. So checks are paranoid,
checksums are verified on every read, and a database is created only where the caller says that there is none.

A batch is not durable when `write` returns: the raft log is the redo log, and the engine may lose its newest batches in
a crash as long as it loses them from the end. `leveldb_check.py` verifies that at `open`. `write(..., sync=True)` makes
this batch and all before it durable.

Tables are not compressed. Snappy more than doubles the CPU cost of a write and triples that of a read, and uncompressed
blocks are read straight from the mapped file. Compressed tables from earlier releases remain readable.

What blocks, with plyvel and LevelDB 1.22:

- A write waits while merges are behind, but holds neither the GIL nor LevelDB's mutex meanwhile.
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
from pathlib import Path
from typing import Any, Final, Self

from trioetcd.config import how_to_replace
from trioetcd.storage.engine.binding import plyvel, require_leveldb
from trioetcd.storage.engine.leveldb_check import check_tables, find_damaged_table, prepare_open
from trioetcd.storage.engine.leveldb_log import Cut, LevelDamage, end_of_logs, note_synced, sync_logs
from trioetcd.storage.engine.live_files import LiveFiles
from trioetcd.storage.engine.protocol import Batch
from trioetcd.storage.filesystem import DIRECTORY_MODE, FILE_MODE, OsFileSystem

# With the default 4 MiB, one batch in a hundred waits 1 ms and more; and what is no more in the buffer takes 2.5 us
# longer to read, as its block is verified each time. With 64 MiB syncs of the raft log wait behind each new table: the
# p99 of puts of 64 KiB is 69 ms instead of 37.
WRITE_BUFFER_BYTES: Final = 16 << 20
_CACHE_BYTES: Final = 8 << 20  # only compressed blocks are cached
# A merge starts a new table where its output would overlap ten tables of the level below. That cut separates metadata
# from revisions (see `schema.POSITION`), so ten tables must be well below the 100 MB of level 2.
_TABLE_BYTES: Final = 4 << 20
_DATA_SUFFIXES: Final = frozenset([".log", ".ldb", ".sst"])
_BLOOM_BITS: Final = 10  # 1 % false positives
MAX_OPEN_FILES: Final = 1000  # LevelDB maps up to 1,000 tables, and a mapped table needs no file descriptor
BLOCK_BYTES: Final = 4096  # what file systems give to files
CURRENT: Final = "CURRENT"
"""The file that names the manifest; without it there is no database."""

_LAST: Final = b"\xff" * 16
_LIVE_TABLE: Final = re.compile(rb"^ (\d+):(\d+)\[", re.MULTILINE)  # a line of LevelDB's property "sstables"


class EngineDamage(Exception):
    """The database on disk is not what was written, or cannot be read or written. The member must stop."""

    def __init__(self, path: Path, reason: str) -> None:
        super().__init__(
            f"database {path} failed: {reason}. It is left as it is; check the disk; or, {how_to_replace('MEMBER')}"
        )
        self.path = path
        self.reason = reason


class EngineMissing(EngineDamage):
    """There is no database where one must be: it is never made anew in place of one that was lost."""

    def __init__(self, path: Path) -> None:
        super().__init__(path, "there is no database here (no CURRENT file), but there was one before")


class EngineClosed(Exception):
    """The database was closed while it was read: another state took its place, or the member ends."""

    def __init__(self, path: Path) -> None:
        super().__init__(f"database {path} was closed while it was read")


class LevelEngine:
    """An `Engine` in LevelDB. `cuts` tells what a crash had left broken and was cut off at `open`."""

    def __init__(self, *, path: Path, database: Any, cuts: Sequence[Cut]) -> None:
        self._path = path
        self._database = database
        self._failure: EngineDamage | None = None
        self._files = LiveFiles(path)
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
        """Open the database in the directory `path`; with `create`, one that is not there is made.

        So `create` is for a member that has no log yet: if a crash interrupted the creation it starts again, and a
        database that is there is opened, for the caller to see whether it holds anything. `EngineDamage` for what
        cannot be trusted, its `EngineMissing` for what was lost. The directory's names are durable on return.

        The next call writes again what is left in the write buffer: 8 ms for each MiB.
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
        """See `Engine`."""
        try:
            value: bytes | None = self._database.get(key, None, verify_checksums=True)
        except plyvel.Error as error:
            raise _read_failure(self._path, error, key) from error
        except RuntimeError as error:  # all that plyvel says of a database that is closed
            raise EngineClosed(self._path) from error
        return value

    def range(self, start: bytes, end: bytes | None, /) -> Iterator[tuple[bytes, bytes]]:
        """See `Engine`."""
        return _iterate(self._path, self._database, start, end, fill_cache=True)

    def write(self, batch: Batch, /, *, sync: bool = False) -> None:
        """See `Engine`. After a failure every later write raises the same."""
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
        """See `Engine`. A failure is final, as that of a synced write."""
        end = end_of_logs(self._path)

        def make_durable() -> None:
            try:
                sync_logs(self._path)
                note_synced(self._path, end)
            except OSError as error:
                raise self._fail(error) from error

        return make_durable

    def large_batch(self) -> LevelBatch:
        """See `Engine`."""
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
        """See `Engine`."""
        try:
            return LevelView(path=self._path, snapshot=self._database.snapshot())
        except RuntimeError as error:
            raise EngineClosed(self._path) from error

    def size_bytes(self) -> int:
        """See `Engine`: the blocks that its files fill; takes about 1 microsecond a file."""
        blocks = 0
        for file in list(os.scandir(self._path)):
            with suppress(FileNotFoundError):  # LevelDB removes files in its own thread.
                blocks += -(-file.stat().st_size // BLOCK_BYTES)
        return blocks * BLOCK_BYTES

    def range_bytes(self, start: bytes, end: bytes, /) -> int:
        return int(self._database.approximate_size(start, end))

    def compact(self, start: bytes | None = None, end: bytes | None = None, /) -> None:
        """See `Engine`. May run in a thread, beside reads and writes.

        LevelDB merges a level with the next, and leaves the last one that has anything as it is, though that is where a
        flush may have put what is garbage by now. So marks are written around the range, in a table of their own: they
        are what the last level is merged with, and go in that merge. They delete keys that there are none of.
        """
        marks = [self._unused_key(start or b""), self._unused_key(end or _LAST)]
        try:
            self._database.delete(marks[0])  # A flush begins a log file, and only an old one that was lost is empty.
            self._flush()
            with self._database.write_batch() as changes:
                for mark in marks:
                    changes.delete(mark)
            self._database.compact_range(start=start, stop=marks[1])  # plyvel takes a stop of None for b""
        except plyvel.Error as error:
            raise EngineDamage(self._path, _text_of(error)) from error

    def flush(self) -> None:
        """Put what is in memory into a table: the next `open` has no log to read then."""
        try:
            self._flush()
        except plyvel.Error as error:
            raise EngineDamage(self._path, _text_of(error)) from error

    def settle(self) -> None:
        """Each flush queues behind the running merge, so the tables stop changing only once no merge is left."""
        tables = None
        while tables != (tables := self._live_tables()):
            self.flush()

    def _flush(self) -> None:
        self._database.compact_range(start=_LAST, stop=_LAST)  # no key is there, so nothing else is done

    def _unused_key(self, bound: bytes) -> bytes:
        """A key right behind a bound that is not there; the schema has none like it, as records have one length."""
        key = bound + b"\0"
        while self._database.get(key) is not None:
            key += b"\0"
        return key

    def check_files(self) -> None:
        """See `Engine`. Takes some microseconds a table."""
        tables = self._live_tables()
        while True:
            try:
                check_tables(self._path, tables)
                return
            except (LevelDamage, OSError) as error:
                former, tables = tables, self._live_tables()
                if tables == former:  # otherwise LevelDB went on to other tables meanwhile
                    raise EngineDamage(self._path, str(error)) from error

    def _live_tables(self) -> dict[int, int]:
        """Their sizes in bytes, by their numbers."""
        described: bytes = self._database.get_property(b"leveldb.sstables")
        return {int(number): int(size_bytes) for number, size_bytes in _LIVE_TABLE.findall(described)}

    def release_removed(self) -> Callable[[], None] | None:
        """See `Engine`."""
        return self._files.release_removed()

    def close(self) -> None:
        """See `Engine`."""
        self._database.close()
        self._files.close()


class LevelBatch:
    """A `LargeBatch`, gathered in small batches of LevelDB's, which take no more memory than their bytes.

    One batch would move all it has whenever it doubles: 140 ms at a million tombstones.
    """

    def __init__(self, new_batch: Callable[[], Any], write: Callable[[Any], None]) -> None:
        self._new_batch = new_batch
        self._write = write
        self._pieces: deque[Any] = deque()

    def add(self, batch: Batch, /) -> None:
        """See `LargeBatch`."""
        piece = self._new_batch()
        self._pieces.append(piece)
        put, delete = piece.put, piece.delete
        for key, value in batch:
            if value is None:
                delete(key)
            else:
                put(key, value)

    def write(self) -> None:
        """See `LargeBatch`."""
        if len(self._pieces) == 1:
            self._write(self._pieces.pop())
            return
        whole = self._new_batch()
        # This reserves the memory. plyvel lets other threads run during a `put`, but not during an `append`.
        whole.put(b"", bytes(sum(piece.approximate_size() for piece in self._pieces)))
        whole.clear()
        while self._pieces:
            whole.append(self._pieces.popleft())
        self._write(whole)


class LevelView:
    """A `View` of a `LevelEngine`. Its ranges pass by the cache, since they are long and read once.

    A range raises `EngineClosed` when the engine is closed before its end.
    """

    def __init__(self, *, path: Path, snapshot: Any) -> None:
        self._path = path
        self._snapshot = snapshot

    def get(self, key: bytes, /) -> bytes | None:
        """See `Reader`."""
        try:
            value: bytes | None = self._snapshot.get(key, verify_checksums=True)
        except plyvel.Error as error:
            raise _read_failure(self._path, error, key) from error
        except RuntimeError as error:
            raise EngineClosed(self._path) from error
        return value

    def range(self, start: bytes, end: bytes | None, /) -> Iterator[tuple[bytes, bytes]]:
        """See `Reader`."""
        return _iterate(self._path, self._snapshot, start, end, fill_cache=False)

    def close(self) -> None:
        """See `View`."""
        self._snapshot.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *args: object) -> None:
        self.close()


def remove_engine(path: Path) -> None:
    """Remove a closed database with its directory, durably; nothing happens if there is none."""
    if path.exists():
        empty_engine(path)
        shutil.rmtree(path)
        OsFileSystem().sync_directory(path.parent)


def empty_engine(path: Path) -> None:
    """Remove the files of a closed database. CURRENT is gone for good before any other: it makes a database."""
    (path / CURRENT).unlink(missing_ok=True)
    OsFileSystem().sync_directory(path)
    for file in _files_of(path):
        file.unlink()


def restrict_modes(path: Path) -> None:
    """Take group's and others' permissions from what LevelDB made; what it makes later follows the process's umask."""
    path.chmod(DIRECTORY_MODE)
    for file in _files_of(path):
        with suppress(FileNotFoundError):  # LevelDB removes files in its own thread.
            file.chmod(FILE_MODE)


def _files_of(path: Path) -> list[Path]:
    """The files, without directories: a file system of its own may have its `lost+found` here."""
    return [file for file in path.iterdir() if file.is_file()]


def _prepare_existing(path: Path) -> list[Cut]:
    if not (path / CURRENT).is_file():
        raise EngineMissing(path)
    try:
        return prepare_open(path)
    except (LevelDamage, OSError) as error:
        raise EngineDamage(path, _text_of(error)) from error


def _prepare_new(path: Path) -> bool:
    """Make room for a new database, and say whether there is room: not if there is one already."""
    if (path / CURRENT).is_file():
        return False
    OsFileSystem().make_directory(path)
    left = [file for file in _files_of(path) if file.stat().st_size]
    if any(file.suffix in _DATA_SUFFIXES for file in left):
        raise EngineMissing(path)
    for file in left:  # A creation gives CURRENT its name last, and writes data only then.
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
    except RuntimeError as error:  # all that plyvel says of a database that is closed
        raise EngineClosed(path) from error


def _read_failure(path: Path, error: Exception, key: bytes) -> EngineDamage:
    """The failure of a read that began at `key`. LevelDB does not say in which file a block is damaged."""
    return EngineDamage(path, find_damaged_table(path, key) or _text_of(error))


def _text_of(error: Exception) -> str:
    """The text of an error of plyvel, which carries bytes, or of the system."""
    return b" ".join(error.args).decode(errors="replace") if isinstance(error, plyvel.Error) else str(error)
