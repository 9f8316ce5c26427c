"""A `Store` in a local directory. Only its owner can read the files."""

from __future__ import annotations  # noqa: TID251 # the method `list` hides the builtin

import errno
import os
import shutil
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from io import BufferedIOBase
from pathlib import Path
from typing import Final

from trioetcd.storage.disk.filesystem import LOCK_FILE, TEMPORARY_SUFFIX, OsFile, OsFileSystem, replace_file
from trioetcd.tools.backup.stores import Piece
from trioetcd.util import file_checks

_FS: Final = OsFileSystem()


class Directory:
    def __init__(self, path: Path) -> None:
        self._path = path
        self._scratch = path / f"generation{TEMPORARY_SUFFIX}"
        self._staged = self._scratch / "snapshot"
        self._locks: ExitStack | None = None

    def locate(self, name: str = "") -> str:
        return str(self._path / name)

    def list(self, folder: str = "") -> list[str]:
        try:
            return [path.name for path in (self._path / folder).iterdir()]
        except FileNotFoundError:  # a bucket cannot tell a missing folder from an empty one either
            return []

    def sizes(self, folder: str) -> dict[str, int]:
        names = (name for name in self.list(folder) if not name.endswith(TEMPORARY_SUFFIX))  # those are being renamed
        return {name: (self._path / folder / name).stat().st_size for name in names}

    def open(self, name: str) -> BufferedIOBase:
        return (self._path / name).open("rb")

    def read(self, name: str, start: int, end: int) -> Piece:
        with self.open(name) as file:
            total_bytes = file.seek(0, os.SEEK_END)
            file.seek(start)
            return Piece(file.read(max(min(end, total_bytes) - start, 0)), total_bytes)

    def create(self, name: str, data: bytes) -> None:
        path = self._path / name
        _FS.make_directory(path.parent)
        replace_file(_FS, path, data)  # the lock excludes other writers, so an existing file is a failed attempt

    def probe_exclusion(self) -> bool:
        return True

    def append(self, name: str, offset: int, data: bytes) -> None:
        """Durably write `data` at `offset`, the end of the last successful write."""
        with closing(_FS.open(self._path / name)) as file:
            if file.size() < offset:  # a write would restore the size, and so hide the loss
                raise OSError(errno.EIO, "the file was truncated", self.locate(name))
            file.write(offset, data)
            file.sync()

    @contextmanager
    def staging(self) -> Iterator[BufferedIOBase]:
        if self._locks is not None and not file_checks.exists(self._path / LOCK_FILE):  # deleted with the backup
            _FS.make_directory(self._path)
            self._locks.enter_context(_FS.lock(self._path))
        self._clear_scratch()
        try:
            _FS.make_directory(self._scratch)
            _FS.create(self._staged).close()
            with self._staged.open("r+b") as file:
                yield file
        finally:  # a saved snapshot must not count as failed, so it is the next one that reports any remains
            shutil.rmtree(self._scratch, ignore_errors=True)

    def put(self, name: str, staged: BufferedIOBase) -> None:
        path = self._path / name
        _FS.make_directory(path.parent)
        if file_checks.exists(self._staged):  # an earlier attempt may have failed after the rename
            staged.flush()
            OsFile(staged.fileno()).sync()
            self._staged.rename(path)
        _FS.sync_directory(path.parent)

    def sync_folder(self, folder: str) -> None:
        _FS.make_durable(self._path / folder / name for name in self.list(folder))

    def delete(self, name: str) -> None:
        (self._path / name).unlink(missing_ok=True)

    def delete_folder(self, folder: str) -> None:
        shutil.rmtree(self._path / folder)

    @contextmanager
    def lock(self) -> Iterator[None]:
        _FS.make_directory(self._path)
        with _FS.lock(self._path), ExitStack() as self._locks:
            try:
                self._clear_scratch()
                yield
            finally:
                self._locks = None

    def _clear_scratch(self) -> None:
        if file_checks.exists(self._scratch):
            shutil.rmtree(self._scratch)
