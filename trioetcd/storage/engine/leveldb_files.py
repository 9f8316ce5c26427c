"""Operations on the files of a LevelDB directory: measuring, copying, preparing and removing them."""

import errno
import os
import re
import shutil
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

from trioetcd.storage.disk.filesystem import DIRECTORY_MODE, FILE_MODE, OsFileSystem, restrict_mode
from trioetcd.storage.engine.errors import EngineMissing
from trioetcd.util import file_checks

BLOCK_BYTES: Final = 4096  # the typical file system allocation unit
CURRENT: Final = "CURRENT"
"""The file that names the manifest; without it there is no database."""

TALLIED: Final = "TALLIED"
"""See `leveldb_tally.py`."""

STAGED_SUFFIX: Final = ".staged"
"""See `staged_values.py`."""

_TABLE_SUFFIXES: Final = (".ldb", ".sst")
_LINKED_SUFFIXES: Final = (*_TABLE_SUFFIXES, STAGED_SUFFIX)
_DATA_SUFFIXES: Final = (".log", *_TABLE_SUFFIXES)
_NOT_COPIED: Final = frozenset(("LOCK", "LOG", "LOG.old"))
DATABASE_FILE_NAME: Final = re.compile(r"(CURRENT|LOCK|LOG|SYNCED|TALLIED|MANIFEST-\d+)(\.\w+)?|\d+\.\w+")
_FIRST_MANIFEST: Final = b"MANIFEST-000001\n"  # LevelDB replaces it before the creation is complete


def data_bytes(path: Path) -> int:
    """Return the size of all files that do not merely describe LevelDB's own work."""
    return _size_bytes(path, lambda name: not name.startswith(("LOG", "MANIFEST-")))


def bookkeeping_bytes(path: Path) -> int:
    """Return the size of the files that grow until the database is closed."""
    return _size_bytes(path, lambda name: name == "LOG" or name.startswith("MANIFEST-"))


def _size_bytes(path: Path, is_counted: Callable[[str], bool]) -> int:
    blocks = 0
    for file in list(os.scandir(path)):
        if is_counted(file.name):
            with suppress(FileNotFoundError):  # LevelDB removes files in its own thread.
                blocks += -(-file.stat().st_size // BLOCK_BYTES)
    return blocks * BLOCK_BYTES


def copy_database(path: Path, copy: Path, *, reserve_bytes: int = 0) -> None:
    """Replace `copy` with a temporary copy of a database. Tables are immutable, so they are hard-linked if possible.

    Raises ENOSPC instead of copying a table that would leave less than `reserve_bytes` free.
    """
    shutil.rmtree(copy, ignore_errors=True)
    copy.mkdir(mode=DIRECTORY_MODE)
    for file in _files_of(path):
        if file.name not in _NOT_COPIED and not (file.suffix in _LINKED_SUFFIXES and try_link(file, copy / file.name)):
            if file.suffix in _LINKED_SUFFIXES and has_less_free(copy, file.stat().st_size + reserve_bytes):
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(copy))
            shutil.copyfile(file, copy / file.name)


def refer_to_database(path: Path, copy: Path, tables: Iterable[Path]) -> None:
    """Create a copy on any file system, with symbolic links to `tables`, without writing to `path`.

    Pass only the tables in the manifest. LevelDB may reuse the number of another one, and would write through its link.
    """
    copy.mkdir(mode=DIRECTORY_MODE)
    for file in _files_of(path):
        if file.suffix == STAGED_SUFFIX:
            (copy / file.name).symlink_to(file.absolute())
        elif file.name not in _NOT_COPIED and file.suffix not in _TABLE_SUFFIXES:
            shutil.copyfile(file, copy / file.name)
    for table in tables:
        (copy / table.name).symlink_to(table.absolute())


def has_less_free(path: Path, size_bytes: int) -> bool:
    """Return whether the disk of `path` is known to have less free space than this."""
    free_bytes = OsFileSystem().free_bytes(path)
    return free_bytes is not None and free_bytes < size_bytes


def try_link(source: Path, target: Path) -> bool:
    """Hard-link a file, and return whether the file system allowed it."""
    try:
        target.hardlink_to(source)
    except OSError:
        return False
    return True


def prepare_new(path: Path) -> bool:
    """Prepare the directory for a new database, or return False if a database already exists."""
    if file_checks.is_file(path / CURRENT) and (path / CURRENT).read_bytes() != _FIRST_MANIFEST:
        return False
    OsFileSystem().make_directory(path)
    if any(file.suffix in _DATA_SUFFIXES and file.stat().st_size for file in _files_of(path)):
        raise EngineMissing(path)
    empty_engine(path)  # an interrupted creation may have left files, but no data
    return True


def remove_engine(path: Path) -> None:
    """Durably remove a closed database and its directory, if it exists."""
    if file_checks.exists(path):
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
    restrict_mode(path, DIRECTORY_MODE)
    for file in _files_of(path):
        with suppress(FileNotFoundError):  # LevelDB removes files in its own thread.
            if not file_checks.is_symlink(file):
                restrict_mode(file, FILE_MODE)


def _files_of(path: Path) -> list[Path]:
    """List regular files only, because a mount point may contain `lost+found`."""
    return file_checks.files_in(path, own=DATABASE_FILE_NAME)
