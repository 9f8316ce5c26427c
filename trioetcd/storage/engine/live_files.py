"""Reduces two sources of tail latency in LevelDB's file handling.

- LevelDB writes an entire table to the page cache and then syncs it, which stalls WAL fsyncs. This module starts
  writeback while the table is still growing.
- LevelDB 1.22 deletes files while holding the mutex that reads and writes need, and dropping a file's last reference
  frees its page cache and its blocks. After a large merge, that blocks the event loop for hundreds of milliseconds.
  This module holds a reference to every file, which a thread releases after LevelDB has deleted it. That delays
  freeing the space, so a nearly full disk does without it.

A large database has more tables than the process has descriptors to spare, so each reference is an inaccessible
mapping of one page. The `mmap` module cannot create it, because it keeps a descriptor for each mapping.
"""

import ctypes
import mmap
import os
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final

from trioetcd.storage.disk.write_back import begin_writing
from trioetcd.storage.engine.leveldb_files import has_less_free

CHECK_INTERVAL_BYTES: Final = 128 << 10  # bytes written between checks; 20 to 40 ms under load
HELD_MAX: Final = 20_000
"""Enough for 80 GB of tables, and well below Linux's default limit of 65,530 mappings. The newest files are held."""

FREE_BYTES_MIN: Final = 256 << 20
"""No file is held below this much free space. It is more than merges write between two releases."""

_PROT_NONE: Final = 0
_MAP_FAILED: Final = -1


class LiveFiles:
    """Tracks the files of an open database.

    Checks are triggered by bytes written rather than by a timer. OS errors are ignored because this is only an
    optimization, and LevelDB reports real failures itself.
    """

    def __init__(self, directory: Path, *, holds: bool = True) -> None:
        self._directory = directory
        self._holds = holds
        self._unchecked_bytes = 0
        self._changed_ns = -1  # the directory's mtime at the last listing
        self._is_settled = False  # whether it was listed twice with that mtime
        self._names: list[str] = []
        self._held: dict[str, int] = {}  # addresses of the mappings, by file name
        self._gone: list[int] = []  # addresses of the mappings of removed files
        self._table = ""  # the newest table; writeback has started for its first `_started_bytes`
        self._started_bytes = 0

    def hold_existing(self) -> None:
        """Hold the files of a newly opened database. There may be too many for a later check on the event loop."""
        with suppress(OSError):
            self._list()

    def note_written(self, size_bytes: int) -> None:
        """Account for a written batch, and check the files after every `CHECK_INTERVAL_BYTES`."""
        self._unchecked_bytes += size_bytes
        if self._unchecked_bytes >= CHECK_INTERVAL_BYTES:
            self._unchecked_bytes = 0
            with suppress(OSError):
                self._list()
                self._begin_table()

    def release_removed(self) -> Callable[[], None] | None:
        """Return a function that releases deleted files and should run in a thread, or None if there are none."""
        try:
            self._list()
        except OSError:  # any file may have been deleted, and its disk space must not stay allocated
            self._names, self._is_settled = [], False
        for name in self._held.keys() - set(self._names):
            self._gone.append(self._held.pop(name))
        return self._release_gone if self._gone else None

    def close(self) -> None:
        self._gone += self._held.values()
        self._held.clear()
        self._release_gone()

    def _list(self) -> None:
        """List and hold the files if the directory has changed.

        File timestamps have a resolution of about 4 ms, so the directory is listed twice per mtime to catch changes
        within the same tick.
        """
        if not self._holds or has_less_free(self._directory, FREE_BYTES_MIN):
            self._names, self._is_settled = [], False
            return
        changed_ns = self._directory.stat().st_mtime_ns
        if self._is_settled and changed_ns == self._changed_ns:
            return
        self._is_settled, self._changed_ns = changed_ns == self._changed_ns, changed_ns
        files = [name for name in os.listdir(self._directory) if name.endswith((".ldb", ".log"))]  # noqa: PTH208 # names
        files.sort()
        files.sort(key=len)  # numeric order: file numbers are padded to six digits but can be longer
        self._names = files[-HELD_MAX:]
        for name in self._names:
            if name not in self._held:
                with suppress(FileNotFoundError):  # LevelDB removes files in its own thread.
                    self._held[name] = _hold(self._directory / name)

    def _begin_table(self) -> None:
        newest = next((name for name in reversed(self._names) if name.endswith(".ldb")), "")
        if newest not in self._held:
            return
        if newest != self._table:
            self._table, self._started_bytes = newest, 0
        descriptor = os.open(self._directory / newest, os.O_RDONLY)
        try:
            size = os.fstat(descriptor).st_size
            if size > self._started_bytes:
                begin_writing(descriptor, self._started_bytes, size - self._started_bytes)
                self._started_bytes = size
        finally:
            os.close(descriptor)

    def _release_gone(self) -> None:
        while self._gone:
            with suppress(IndexError):  # another thread may have popped the last address
                _c_library().munmap(self._gone.pop(), 1)


def _hold(path: Path) -> int:
    """Map a file without access rights, and return the address. Raises `OSError`."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        address: int = _c_library().mmap(0, 1, _PROT_NONE, mmap.MAP_PRIVATE, descriptor, 0)
    finally:
        os.close(descriptor)
    if address == _MAP_FAILED:
        error = ctypes.get_errno()
        raise OSError(error, os.strerror(error), str(path))
    return address


@cache
def _c_library() -> ctypes.CDLL:
    library, address, integer = ctypes.CDLL(None, use_errno=True), ctypes.c_ssize_t, ctypes.c_int
    library.mmap.argtypes = (address, ctypes.c_size_t, integer, integer, integer, ctypes.c_long)
    library.mmap.restype = address
    library.munmap.argtypes = (address, ctypes.c_size_t)
    return library
