"""The file system used with `--unsafe-no-fsync`."""

from __future__ import annotations

from pathlib import Path

from trioetcd.storage.filesystem import OsFile, OsFileSystem


class UnsyncedFile(OsFile):
    """A file that skips fsync and relies on the kernel's background writeback."""

    __slots__ = ()

    def sync(self) -> None:
        """Do nothing."""


class UnsyncedFileSystem(OsFileSystem):
    """A file system whose writes survive a process crash, but not a kernel crash or power loss."""

    file_class = UnsyncedFile

    def sync_directory(self, path: Path, /) -> None:
        """Do nothing."""
