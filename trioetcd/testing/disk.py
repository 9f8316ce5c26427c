"""An in-memory file system with crash simulation and fault injection.

A file consists of durable bytes and unsynced changes. `File.sync` makes its changes durable, and `sync_directory` does
the same for directory entries. `crash` discards some or all of the rest. As on real disks, only 512-byte sectors are
atomic, sectors are persisted in any order, and a file's data and its directory entry are persisted independently. After
a failed fsync, pages are marked clean even though they were never written.
"""

import errno
import os
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager
from copy import copy
from functools import cache
from pathlib import Path
from random import Random

from trioetcd.client.misuse import needs_with
from trioetcd.storage.disk.filesystem import DirectoryInUse, FileIdentity
from trioetcd.testing.disk_content import CrashMode, Inode, NameChange, surviving_names

__all__ = ["CrashMode", "MemoryFile", "MemoryFileSystem"]


class MemoryFileSystem:
    """An in-memory `FileSystem`.

    Attributes:
        capacity_bytes: The limit on the total size of all files. Exceeding it raises ENOSPC.
        before_operation: Called with a description before each modifying operation, that is, at each crash point.
        syncs_lie: If True, file syncs report success without making anything durable.
    """

    def __init__(
        self, *, capacity_bytes: int | None = None, before_operation: Callable[[str], None] | None = None
    ) -> None:
        self.capacity_bytes = capacity_bytes
        self.before_operation = before_operation
        self.syncs_lie = False
        self.boots = 0  # handles opened before the latest crash are invalid
        self._directories = {Path("/")}
        self._names: dict[Path, Inode] = {}
        self._durable_names: dict[Path, Inode] = {}
        self._name_changes: list[NameChange] = []
        self._locked: set[Path] = set()
        self._syncs_until_failure: int | None = None

    # -- the FileSystem interface

    def make_directory(self, path: Path, /) -> None:
        """Create a directory and its parents."""
        self._operate(f"make directory {path}")
        self._directories.update([path, *path.parents])

    def create(self, path: Path, /) -> MemoryFile:
        """Create and open a file that does not exist yet."""
        self._operate(f"create {path}")
        if path.parent not in self._directories:
            raise _error(errno.ENOENT, path)
        if path in self._names:
            raise _error(errno.EEXIST, path)
        inode = Inode()
        self._change_name(NameChange(inode, None, path))
        return MemoryFile(self, inode, path)

    def open(self, path: Path, /) -> MemoryFile:
        """Open an existing file."""
        return MemoryFile(self, self._find(path), path)

    def exists(self, path: Path, /) -> bool:
        """Return True if `path` is a file or a directory."""
        return path in self._names or path in self._directories

    def list_directory(self, path: Path, /) -> list[str]:
        """Return the sorted names of the files in a directory."""
        return sorted(name.name for name in self._names if name.parent == path)

    def rename(self, source: Path, target: Path, /) -> None:
        """Rename a file, replacing `target` if it exists."""
        self._operate(f"rename {source} to {target}")
        self._change_name(NameChange(self._find(source), source, target))

    def unlink(self, path: Path, /) -> None:
        """Delete a file."""
        self._operate(f"unlink {path}")
        self._change_name(NameChange(self._find(path), path, None))

    def sync_directory(self, path: Path, /) -> None:
        """Make a directory's entries durable."""
        self._operate(f"sync directory {path}")
        fails = self.next_sync_fails()
        changes = [change for change in self._name_changes if change.directory == path]
        self._name_changes = [change for change in self._name_changes if change.directory != path]
        if fails:
            raise _error(errno.EIO, path)
        for change in changes:
            change.apply(self._durable_names)

    def make_durable(self, paths: Iterable[Path], /) -> None:
        """Sync the files that exist, and their directories. Only a sync with something to write is a crash point."""
        directories: set[Path] = set()
        for path in paths:
            if path in self._names and self._names[path].changes:
                self.open(path).sync()
            directories.update(path.parents)
        for directory in sorted(directories & {change.directory for change in self._name_changes}, reverse=True):
            self.sync_directory(directory)

    @needs_with
    @contextmanager
    def lock(self, path: Path, /) -> Iterator[None]:
        """Hold an exclusive lock on `path`. Raises DirectoryInUse if it is already locked."""
        if path in self._locked:
            raise DirectoryInUse(path, str(os.getpid()))
        self._locked.add(path)
        boot = self.boots
        try:
            yield
        finally:
            if boot == self.boots:
                self._locked.discard(path)

    def lock_wal(self, path: Path, /) -> AbstractContextManager[None]:
        """Create a directory if it is missing, and hold a lock on it that is independent of `lock`."""
        if path not in self._directories:
            self.make_directory(path)
        return self.lock(path / "*.wal")

    def free_inodes(self, _path: Path, /) -> None:
        """Return None, because the number of files is not limited."""

    def free_bytes(self, _path: Path, /) -> int | None:
        """Return the unused part of `capacity_bytes`, or None if the capacity is unlimited."""
        if self.capacity_bytes is None:
            return None
        return max(self.capacity_bytes - sum(len(inode.live) for inode in set(self._names.values())), 0)

    def identify(self, path: Path, /) -> FileIdentity | None:
        """Return the identity of a file or directory, or None if it does not exist."""
        if path in self._names:
            return FileIdentity(0, id(self._names[path]))
        return FileIdentity(0, 0) if path in self._directories else None

    # -- fault injection

    def crash(self, random: Random, mode: CrashMode) -> None:
        """Simulate a power failure: apply `mode` to unsynced changes, and invalidate all open files."""
        self.boots += 1
        self._locked.clear()
        for change in surviving_names(self._name_changes, random, mode):
            change.apply(self._durable_names)
        self._name_changes.clear()
        self._names = dict(self._durable_names)
        for inode in dict.fromkeys(self._names.values()):
            inode.crash(random, mode)

    def fail_sync(self, *, after: int | None = 1) -> None:
        """Make a future sync fail with EIO and lose its data. `after=1` selects the next sync, and None disarms it."""
        self._syncs_until_failure = after

    def overwrite(self, path: Path, offset: int, data: bytes) -> None:
        """Corrupt a file in place, simulating bit rot or a misdirected write."""
        self._find(path).overwrite(offset, data)

    def flip_bit(self, path: Path, offset: int, bit: int = 0) -> None:
        """Flip one bit in a file."""
        self.overwrite(path, offset, bytes([self.content(path)[offset] ^ (1 << bit)]))

    def truncate(self, path: Path, size: int) -> None:
        """Truncate a file, simulating external damage."""
        self._find(path).truncate(size)

    def content(self, path: Path) -> bytes:
        """Return a file's contents, including unsynced changes."""
        return bytes(self._find(path).live)

    def clone(self) -> MemoryFileSystem:
        """Return an independent copy, including unsynced changes but without `before_operation`."""
        clone = copy(self)
        clone.before_operation = None
        clone._unshare()  # noqa: SLF001 # it is of this class
        return clone

    def _unshare(self) -> None:
        copy_of = cache(Inode.clone)  # several names may refer to one inode
        self._directories, self._locked = set(self._directories), set(self._locked)
        self._names = {path: copy_of(inode) for path, inode in self._names.items()}
        self._durable_names = {path: copy_of(inode) for path, inode in self._durable_names.items()}
        self._name_changes = [change._replace(inode=copy_of(change.inode)) for change in self._name_changes]

    # -- used by MemoryFile

    def next_sync_fails(self) -> bool:
        """Count a sync, and return True if it should fail."""
        if self._syncs_until_failure is None:
            return False
        self._syncs_until_failure -= 1
        if self._syncs_until_failure > 0:
            return False
        self._syncs_until_failure = None
        return True

    def operate(self, what: str, path: Path, boot: int) -> None:
        """Report a file operation to `before_operation`. Raises EBADF if the file was opened before a crash."""
        if boot != self.boots:
            raise _error(errno.EBADF, path)
        self._operate(f"{what} {path}")

    def reserve(self, inode: Inode, size: int, path: Path) -> None:
        """Raise ENOSPC if growing a file to `size` would exceed the capacity."""
        used = sum(len(other.live) for other in dict.fromkeys(self._names.values()) if other is not inode)
        if self.capacity_bytes is not None and used + max(size, len(inode.live)) > self.capacity_bytes:
            raise _error(errno.ENOSPC, path)

    def _operate(self, what: str) -> None:
        if self.before_operation is not None:
            self.before_operation(what)

    def _find(self, path: Path) -> Inode:
        if path not in self._names:
            raise _error(errno.ENOENT, path)
        return self._names[path]

    def _change_name(self, change: NameChange) -> None:
        change.apply(self._names)
        self._name_changes.append(change)


class MemoryFile:
    """An open file on a `MemoryFileSystem`."""

    def __init__(self, fs: MemoryFileSystem, inode: Inode, path: Path) -> None:
        self._fs = fs
        self._inode = inode
        self._path = path
        self._boot = fs.boots

    def size(self) -> int:
        """Return the file size in bytes."""
        return len(self._inode.live)

    def read(self, offset: int, size: int, /) -> bytes:
        """Read up to `size` bytes at `offset`."""
        return bytes(self._inode.live[offset : offset + size])

    def write(self, offset: int, data: bytes, /) -> None:
        """Write `data` at `offset`. It is not durable until `sync`."""
        self._fs.operate(f"write {len(data)} bytes at {offset} of", self._path, self._boot)
        self._fs.reserve(self._inode, offset + len(data), self._path)
        self._inode.write(offset, bytes(data))

    def begin_writing(self, _offset: int, _size: int, /) -> None:
        """Do nothing: crash modes already simulate early writeback."""

    def written_size(self) -> int:
        """Return the file size, because preallocated space is not tracked separately."""
        return self.size()

    def preallocate(self, size: int, /) -> None:
        """Extend the file with zeros to at least `size` bytes."""
        self._fs.operate("preallocate", self._path, self._boot)
        self._fs.reserve(self._inode, size, self._path)
        self._inode.write(max(size, len(self._inode.live)), b"")

    def sync(self) -> None:
        """Make the file's changes durable, unless a fault is injected."""
        self._fs.operate("sync", self._path, self._boot)
        if self._fs.next_sync_fails():
            self._inode.changes.clear()  # the changes stay readable but never become durable
            raise _error(errno.EIO, self._path)
        if not self._fs.syncs_lie:
            self._inode.sync()

    def close(self) -> None:
        """Do nothing: the file holds no resources."""


def _error(number: int, path: Path) -> OSError:
    return OSError(number, os.strerror(number), str(path))
