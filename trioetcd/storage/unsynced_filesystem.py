"""`--unsafe-no-fsync`: the operating system's files, which never wait for the disk."""

from __future__ import annotations

from pathlib import Path

from trioetcd.storage.filesystem import OsFile, OsFileSystem


class UnsyncedFile(OsFile):
    """A file whose bytes are durable whenever the system likes."""

    __slots__ = ()

    def sync(self) -> None:
        """Do nothing."""


class UnsyncedFileSystem(OsFileSystem):
    """Files that survive the end of the process, and not that of the machine."""

    file_class = UnsyncedFile

    def sync_directory(self, path: Path, /) -> None:
        """Do nothing."""
