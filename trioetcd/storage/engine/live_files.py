"""Reduces two sources of tail latency in LevelDB's file handling.

- LevelDB writes an entire table to the page cache and then syncs it, which stalls WAL fsyncs. This module starts
  writeback while the table is still growing.
- LevelDB 1.22 deletes files while holding the mutex that reads and writes need, and dropping a file's last reference
  frees its page cache (about 20 ms per 60 MB). This module keeps new files open, and closes them in a thread after
  LevelDB deletes them.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from trioetcd.storage.write_back import begin_writing

CHECK_INTERVAL_BYTES: Final = 128 << 10  # bytes written between checks; 20 to 40 ms under load
HELD_MAX: Final = 32
"""The number of files kept open. The newest are chosen because LevelDB merges and deletes them first."""


class LiveFiles:
    """Tracks the files of an open database.

    Checks are triggered by bytes written rather than by a timer. OS errors are ignored because this is only an
    optimization, and LevelDB reports real failures itself.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._unchecked_bytes = 0
        self._changed_ns = -1  # the directory's mtime at the last listing
        self._is_settled = False  # whether it was listed twice with that mtime
        self._names: list[str] = []
        self._held: dict[str, int] = {}  # descriptors by name
        self._gone: list[int] = []  # descriptors of removed files
        self._table = ""  # the newest table; writeback has started for its first `_started_bytes`
        self._started_bytes = 0

    def note_written(self, size_bytes: int) -> None:
        """Account for a written batch, and check the files after every `CHECK_INTERVAL_BYTES`."""
        self._unchecked_bytes += size_bytes
        if self._unchecked_bytes >= CHECK_INTERVAL_BYTES:
            self._unchecked_bytes = 0
            with suppress(OSError):
                self._list()
                self._begin_table()

    def release_removed(self) -> Callable[[], None] | None:
        """Return a function that closes deleted files and should run in a thread, or None if there are none."""
        try:
            self._list()
        except OSError:  # the process may be out of descriptors, so release all of ours
            self._names, self._is_settled = [], False
        for name in self._held.keys() - set(self._names):
            self._gone.append(self._held.pop(name))
        return self._close_gone if self._gone else None

    def close(self) -> None:
        self._gone += self._held.values()
        self._held.clear()
        self._close_gone()

    def _list(self) -> None:
        """List and open the newest files if the directory has changed.

        File timestamps have a resolution of about 4 ms, so the directory is listed twice per mtime to catch changes
        within the same tick.
        """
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
                    self._held[name] = os.open(self._directory / name, os.O_RDONLY | os.O_CLOEXEC)

    def _begin_table(self) -> None:
        newest = next((name for name in reversed(self._names) if name.endswith(".ldb")), "")
        if newest not in self._held:
            return
        if newest != self._table:
            self._table, self._started_bytes = newest, 0
        descriptor = self._held[newest]
        size = os.fstat(descriptor).st_size
        if size > self._started_bytes:
            begin_writing(descriptor, self._started_bytes, size - self._started_bytes)
            self._started_bytes = size

    def _close_gone(self) -> None:
        while self._gone:
            with suppress(OSError, IndexError):  # another thread may have popped the last descriptor
                os.close(self._gone.pop())
