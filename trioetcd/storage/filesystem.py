"""The few things that the log and the snapshots ask of a disk, and how a real one does them.

Two rules of POSIX file systems decide the shape (see "All file systems are not created equal", OSDI 2014, and
"Can applications recover from fsync failures?", ATC 2020):

- A file's bytes and its name become durable apart from each other: `File.sync` makes bytes durable,
  `FileSystem.sync_directory` makes names durable. Nothing else does.
- After a sync has failed, the pages that were not written count as clean: a second sync succeeds and proves nothing.
  So the first failure is final. Callers turn the `OSError` into `DiskFailure` and never write again.

Everything here blocks. Errors of a file system are `OSError`, as the system gives them.
"""

from __future__ import annotations

import errno
import os
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import Final, Protocol

from trioetcd.storage import syscalls

DIRECTORY_MODE: Final = 0o700
FILE_MODE: Final = 0o600
LOCK_FILE: Final = "lock"
TEMPORARY_SUFFIX: Final = ".tmp"
"""Ends the names of files that a crash may leave unfinished. They mean nothing."""

NO_ROOM: Final = frozenset({errno.ENOSPC, errno.EDQUOT})


def how_to_make_room(path: Path) -> str:
    """Advice for a full disk. The member's own files must stay."""
    return (
        f"free some space on its disk (`df -h {path.parent}` shows it), without touching the member's own files, then "
        "start the member again"
    )


class DiskFailure(Exception):
    """A write or a sync failed; what is on the disk is no longer known, so the member must stop.

    A restart reads back what is really there. `cause` is the system's own error.
    """

    def __init__(self, path: Path, action: str, cause: OSError) -> None:
        hint = how_to_make_room(path) if cause.errno in NO_ROOM else "check the disk"
        super().__init__(f"{action} {path} failed: {cause.strerror or cause}; nothing more is written, {hint}")
        self.path = path
        self.action = action
        self.cause = cause


class DirectoryInUse(Exception):
    """Another process holds the data directory."""

    def __init__(self, path: Path, holder: str) -> None:
        super().__init__(
            f"data directory {path} is in use by process {holder or 'unknown'}: "
            "stop that process, or give this member a directory of its own"
        )
        self.path = path
        self.holder = holder


class File(Protocol):
    """An open file. Offsets and sizes are in bytes. Not to be used from two threads at once."""

    def size(self) -> int:
        """The size as a reader sees it now, durable or not."""
        ...

    def written_size(self) -> int:
        """The size without room at the end that was reserved and, as far as the system knows, never written."""
        ...

    def read(self, offset: int, size: int, /) -> bytes:
        """Read up to `size` bytes; fewer only at the end of the file."""
        ...

    def write(self, offset: int, data: bytes, /) -> None:
        """Write all of `data` at `offset`. Durable after the next `sync`."""
        ...

    def preallocate(self, size: int, /) -> None:
        """Reserve room, so that the file has at least `size` bytes, the new ones zero, and later writes find space."""
        ...

    def sync(self) -> None:
        """Make all bytes and the size durable (`fdatasync`)."""
        ...

    def close(self) -> None:
        """Close without a sync; closing twice is allowed."""
        ...


class FileSystem(Protocol):
    """Files and directories below one root. Directories are made 0700 and files 0600."""

    def make_directory(self, path: Path, /) -> None:
        """Make a directory and its parents; those that exist are left as they are. Names are durable on return."""
        ...

    def create(self, path: Path, /) -> File:
        """Create a file that must not exist, for reading and writing."""
        ...

    def open(self, path: Path, /) -> File:
        """Open a file that exists, for reading and writing."""
        ...

    def exists(self, path: Path, /) -> bool:
        """True if a file or directory of this name is there."""
        ...

    def list_directory(self, path: Path, /) -> list[str]:
        """The names in a directory, sorted; none if there is no such directory."""
        ...

    def rename(self, source: Path, target: Path, /) -> None:
        """Give a file another name in one step, replacing what had it. Durable after `sync_directory`."""
        ...

    def unlink(self, path: Path, /) -> None:
        """Remove a file's name. Durable after `sync_directory`."""
        ...

    def sync_directory(self, path: Path, /) -> None:
        """Make the names in a directory durable."""
        ...

    def lock(self, path: Path, /) -> AbstractContextManager[None]:
        """Hold a directory for this process alone; `DirectoryInUse` if another one does."""
        ...


def read_file(fs: FileSystem, path: Path, bytes_max: int) -> bytes:
    """The first bytes of a file, so many at most."""
    file = fs.open(path)
    try:
        return file.read(0, bytes_max)
    finally:
        file.close()


def replace_file(fs: FileSystem, path: Path, data: bytes) -> None:
    """Write a small file, durable on return. Its name never stands for a part of it, whatever crash comes."""
    aside = path.with_name(path.name + TEMPORARY_SUFFIX)
    if fs.exists(aside):
        fs.unlink(aside)
    file = fs.create(aside)
    try:
        file.write(0, data)
        file.sync()
    finally:
        file.close()
    fs.rename(aside, path)
    fs.sync_directory(path.parent)


class OsFile:
    """A `File` on a descriptor of the operating system."""

    __slots__ = ("_descriptor",)

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor

    def size(self) -> int:
        """See `File`."""
        return os.fstat(self._descriptor).st_size

    def written_size(self) -> int:
        """See `File`."""
        end = 0
        try:
            while True:
                end = os.lseek(self._descriptor, os.lseek(self._descriptor, end, os.SEEK_DATA), os.SEEK_HOLE)
        except OSError as error:
            if error.errno == errno.ENXIO:  # nothing was written behind `end`
                return end
            if error.errno in (errno.ENOTTY, errno.ENOTSUP):  # a file system without holes, such as HFS+
                return self.size()
            raise

    def read(self, offset: int, size: int, /) -> bytes:
        """See `File`."""
        first = os.pread(self._descriptor, size, offset)
        if len(first) in (0, size):
            return first
        return first + self.read(offset + len(first), size - len(first))

    def write(self, offset: int, data: bytes, /) -> None:
        """See `File`."""
        written = os.pwrite(self._descriptor, data, offset)
        while written < len(data):  # A short write: go on, so that the reason comes out as an error.
            written += os.pwrite(self._descriptor, memoryview(data)[written:], offset + written)

    def preallocate(self, size: int, /) -> None:
        """See `File`."""
        syscalls.preallocate(self._descriptor, size)

    def sync(self) -> None:
        """See `File`."""
        syscalls.sync_data(self._descriptor)

    def close(self) -> None:
        """See `File`."""
        if self._descriptor >= 0:
            descriptor, self._descriptor = self._descriptor, -1  # gone on Linux also when closing it fails
            os.close(descriptor)


class OsFileSystem:
    """The `FileSystem` of the operating system."""

    file_class: type[OsFile] = OsFile

    def make_directory(self, path: Path, /) -> None:
        """See `FileSystem`."""
        if path.is_dir():
            return
        if path.parent != path:
            self.make_directory(path.parent)
        path.mkdir(mode=DIRECTORY_MODE)
        self.sync_directory(path.parent)

    def create(self, path: Path, /) -> OsFile:
        """See `FileSystem`."""
        return self.file_class(os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, FILE_MODE))

    def open(self, path: Path, /) -> OsFile:
        """See `FileSystem`."""
        return self.file_class(os.open(path, os.O_RDWR | os.O_CLOEXEC))

    def exists(self, path: Path, /) -> bool:
        """See `FileSystem`."""
        return path.exists()

    def list_directory(self, path: Path, /) -> list[str]:
        """See `FileSystem`."""
        return sorted(entry.name for entry in path.iterdir()) if path.is_dir() else []

    def rename(self, source: Path, target: Path, /) -> None:
        """See `FileSystem`."""
        source.replace(target)

    def unlink(self, path: Path, /) -> None:
        """See `FileSystem`."""
        path.unlink()

    def sync_directory(self, path: Path, /) -> None:
        """See `FileSystem`."""
        if sys.platform == "win32":  # cannot open directories; only client commands that save a file get here
            return
        descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            syscalls.sync_all(descriptor)
        finally:
            os.close(descriptor)

    def lock(self, path: Path, /) -> AbstractContextManager[None]:
        """See `FileSystem`."""
        return lock_directory(path)


@contextmanager
def lock_directory(path: Path) -> Iterator[None]:
    """Hold a data directory for this process alone, while the body runs.

    The lock is `flock` on a file in the directory that holds the process's id. The system releases it when the
    process ends, however it ends; the file stays, and means nothing without the lock. `DirectoryInUse` if it is held.
    """
    descriptor = os.open(path / LOCK_FILE, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, FILE_MODE)
    try:
        try:
            syscalls.lock_nowait(descriptor)
        except BlockingIOError:
            holder = os.pread(descriptor, 32, 0).decode("ascii", "replace").strip()
            raise DirectoryInUse(path, holder) from None
        os.ftruncate(descriptor, 0)
        os.pwrite(descriptor, f"{os.getpid()}\n".encode("ascii"), 0)
        yield
    finally:
        os.close(descriptor)
