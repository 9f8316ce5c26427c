"""Keeps a standby's staged snapshot in plain files, so that removing it needs no disk space.

LevelDB frees a deleted value only in a merge, and it may first merge the value into another level, which takes as much
space again. If that merge does not fit, the database fails, and it retries the merge at every start.

So the values under `PREFIX` are appended to a file `N.staged` in the database's directory, and LevelDB stores this:

    offset  size  field
         0    16  magic
        16     4  N
        20     8  offset in the file
        28     4  length
        32     4  CRC-32C of the value

A value is synced before its reference is written, and a file is removed after the deletion of its last reference is
synced. Readers never see a reference. Earlier releases stored these values in LevelDB, and those are read as they are.
"""

import weakref
from collections.abc import Iterator, Mapping
from itertools import count, repeat
from operator import itemgetter
from pathlib import Path
from struct import Struct
from typing import Final, Self

from trioetcd.storage.disk.filesystem import File, OsFileSystem, ReadOnlyFileSystem
from trioetcd.storage.engine.errors import EngineDamage
from trioetcd.storage.engine.leveldb_files import STAGED_SUFFIX
from trioetcd.storage.engine.protocol import Batch, Reader, View
from trioetcd.storage.schema import META_STANDBY_SNAPSHOT, prefix_end
from trioetcd.storage.wal.record import crc32c
from trioetcd.util import file_checks

PREFIX: Final = META_STANDBY_SNAPSHOT

_MAGIC: Final = b"\0trioetcd-staged"
_REFERENCE: Final = Struct(">16sIQII")
_KEY: Final = itemgetter(0)


def has_staged_keys(batch: Batch) -> bool:
    return any(map(bytes.startswith, map(_KEY, batch), repeat(PREFIX)))


class _OpenFile:
    """Closed when its last user is gone, so that a view can still read a file that has been removed."""

    def __init__(self, file: File) -> None:
        self.file = file
        weakref.finalize(self, file.close)


class StagedValues:
    """The staged files of one database. Any thread may read, and one at a time may write. Writes raise `OSError`."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._filesystem = OsFileSystem()
        self._appending: int | None = None  # never an earlier run's file, which may be linked into a copy
        self.files: Mapping[int, _OpenFile] = {  # replaced on each change, so that readers can keep it
            int(path.stem): _OpenFile(ReadOnlyFileSystem().open(path))
            for path in file_checks.matching(directory, f"*{STAGED_SUFFIX}")
        }
        self._numbers = count(max(self.files, default=0) + 1)
        self.is_in_use = False  # whether the database may contain a reference

    def store(self, batch: Batch) -> Batch:
        """Durably write the staged values of a batch, and return the batch with references in their place."""
        changes = [(key, self._append(value) if value and key.startswith(PREFIX) else value) for key, value in batch]
        if self._appending is not None:
            self.files[self._appending].file.sync()
        return changes

    def _append(self, value: bytes) -> bytes:
        self.is_in_use = True
        if self._appending is None:
            number = next(self._numbers)
            self.files = {**self.files, number: _OpenFile(self._filesystem.create(self._path(number)))}
            self._filesystem.sync_directory(self._directory)
            self._appending = number
        file = self.files[self._appending].file
        file.write(offset := file.size(), value)
        return _REFERENCE.pack(_MAGIC, self._appending, offset, len(value), crc32c(0, value))

    def remove_unused(self, database: Reader) -> None:
        """Remove the files to which `database` does not refer. Its contents must be durable."""
        references = (_reference_in(value) for _, value in database.range(PREFIX, prefix_end(PREFIX)))
        used = {reference[0] for reference in references if reference is not None}
        for number in self.files.keys() - used:
            self._filesystem.unlink(self._path(number))
        self.files = {number: file for number, file in self.files.items() if number in used}
        self._appending, self.is_in_use = None, bool(used)

    def _path(self, number: int) -> Path:
        return self._directory / f"{number}{STAGED_SUFFIX}"


class StagedView:
    """A `View` that replaces references with their values."""

    def __init__(self, view: View, files: Mapping[int, _OpenFile], directory: Path) -> None:
        self._view = view
        self._files = files
        self._directory = directory

    def get(self, key: bytes, /) -> bytes | None:
        value = self._view.get(key)
        return self._resolve(value) if value and key.startswith(PREFIX) else value

    def range(self, start: bytes, end: bytes | None, /) -> Iterator[tuple[bytes, bytes]]:
        for key, value in self._view.range(start, end):
            yield key, self._resolve(value) if key.startswith(PREFIX) else value

    def _resolve(self, stored: bytes) -> bytes:
        if (reference := _reference_in(stored)) is None:
            return stored
        number, offset, length, crc = reference
        name = f"{number}{STAGED_SUFFIX}"
        if number not in self._files:
            raise EngineDamage(self._directory, f"{name} is missing")
        try:
            value = self._files[number].file.read(offset, length)
        except OSError as error:
            raise EngineDamage(self._directory, f"{name} cannot be read: {error}") from error
        if len(value) != length or crc32c(0, value) != crc:
            raise EngineDamage(self._directory, f"{name} is damaged at offset {offset}")
        return value

    def close(self) -> None:
        self._view.close()
        self._files = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *args: object) -> None:
        self.close()


def _reference_in(stored: bytes) -> tuple[int, ...] | None:
    return _REFERENCE.unpack(stored)[1:] if len(stored) == _REFERENCE.size and stored.startswith(_MAGIC) else None
