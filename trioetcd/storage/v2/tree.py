"""The v2 tree of directories and files, mirrored in memory and in the engine.

    vn, number: 8 bytes --> msgpack: number of the directory, name, created, modified, expires, value (nil: a directory)

Records are keyed by node number rather than path, so removing a directory deletes only one record. Its descendants
become unreachable and `collect` deletes them incrementally, resuming after a restart.

A `TreeView` is a point-in-time view of the tree. Files are immutable, so a view only needs to remember the children
that were replaced after it was created, and the expiry times of the directories that were updated.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

import msgpack
from sortedcontainers import SortedDict

from trioetcd.storage.engine import Reader
from trioetcd.storage.schema import V2_NODE_PREFIX, id_key, prefix_end, unsigned_id
from trioetcd.storage.writes import PendingWrites

NAMESPACES: Final = (b"0", b"1")
"""Read-only directories that always exist."""

_NODE_OVERHEAD_BYTES: Final = 32
_FILE_MEMORY_BYTES: Final = 300
_EXPIRY_MEMORY_BYTES: Final = 250
_DIRECTORY_MEMORY_BYTES: Final = 600
_FIRST_NUMBER: Final = 1 + len(NAMESPACES)


class File(NamedTuple):
    """A leaf node. `expires` is in Unix nanoseconds, or 0 if the file never expires."""

    number: int
    created: int
    modified: int
    expires: int
    value: bytes


type Stored = tuple[int, int, int, int, bytes]
"""A `File` as a plain tuple, which the garbage collector can untrack, unlike a class instance."""


class Directory:
    """A directory node. Requests can change only its children and its expiry time."""

    __slots__ = ("children", "created", "expires", "name", "number", "parent")

    def __init__(self, number: int, parent: Directory | None, name: bytes, created: int, expires: int = 0) -> None:
        self.number = number
        self.parent = parent
        self.name = name
        self.created = created
        self.expires = expires
        self.children: dict[bytes, Directory | Stored] = {}

    @property
    def path(self) -> bytes:
        """The absolute path, which is empty for the root."""
        names = []
        directory: Directory | None = self
        while directory is not None:
            names.append(directory.name)
            directory = directory.parent
        return b"/".join(reversed(names))


type Node = Directory | File


def as_node(child: Directory | Stored) -> Node:
    """Convert a stored child to a `Directory` or `File`."""
    return child if isinstance(child, Directory) else File(*child)


def _size_of(name: bytes, child: Directory | Stored) -> int:
    return _NODE_OVERHEAD_BYTES + len(name) + (0 if isinstance(child, Directory) else len(child[4]))


def _memory_of(name: bytes, child: Directory | Stored) -> int:
    if isinstance(child, Directory):
        return _DIRECTORY_MEMORY_BYTES + len(name)
    return _FILE_MEMORY_BYTES + len(name) + len(child[4]) + (_EXPIRY_MEMORY_BYTES if child[3] else 0)


class TreeView:
    """A point-in-time view of the tree. Must be closed after use."""

    def __init__(self, views: set[TreeView]) -> None:
        self._views = views
        self._replaced: dict[int, dict[bytes, Directory | Stored | None]] = {}
        self._expiries: dict[int, int] = {}
        views.add(self)

    def names(self, directory: Directory) -> list[bytes]:
        """Return the names of a directory's children in insertion order."""
        replaced = self._replaced.get(directory.number, {})
        gone = [name for name, child in replaced.items() if child is not None and name not in directory.children]
        return [*directory.children, *gone] if gone else list(directory.children)

    def child(self, directory: Directory, name: bytes) -> Directory | Stored | None:
        """Return a child listed by `names`, or None if it was added after the view was created."""
        replaced = self._replaced.get(directory.number)
        return directory.children[name] if replaced is None or name not in replaced else replaced[name]

    def keep(self, directory: Directory, name: bytes, child: Directory | Stored | None) -> None:
        """Save the previous value of a child that is being added, replaced or removed."""
        self._replaced.setdefault(directory.number, {}).setdefault(name, child)

    def expires(self, directory: Directory) -> int:
        return self._expiries.get(directory.number, directory.expires)

    def keep_expiry(self, directory: Directory) -> None:
        """Save the expiry time of a directory that is being updated."""
        self._expiries.setdefault(directory.number, directory.expires)

    def close(self) -> None:
        self._views.discard(self)


class Tree:
    """All v2 nodes. The owner is responsible for persisting `next_number`."""

    def __init__(self, *, engine: Reader, writes: PendingWrites, next_number: int | None) -> None:
        self._writes = writes
        self.next_number = next_number or _FIRST_NUMBER
        self.size_bytes = 0  # total size of stored nodes, for the quota
        self.memory_bytes = 0  # an estimate, for the memory quota
        self._views: set[TreeView] = set()
        self._expiries: SortedDict = SortedDict()  # (expires, number) -> (directory, name)
        self.root = Directory(0, None, b"", 0)
        self._garbage = [Directory(-1, None, b"", 0)]  # detached directories, whose records are still to be deleted
        for number, name in enumerate(NAMESPACES, 1):
            self.root.children[name] = Directory(number, self.root, name, 0)
        self._load(engine)

    def _load(self, engine: Reader) -> None:
        """Load nodes in numeric order, which visits each directory before its children."""
        directories = {one.number: one for one in self.root.children.values() if isinstance(one, Directory)}
        directories[0] = self.root
        for key, raw in engine.range(V2_NODE_PREFIX, prefix_end(V2_NODE_PREFIX)):
            number = unsigned_id(V2_NODE_PREFIX, key)
            parent_number, name, created, modified, expires, value = msgpack.unpackb(raw)
            parent = directories.get(parent_number)
            if parent is None:
                self._garbage[0].children[key] = (number, 0, 0, 0, b"")
                self._count(key, self._garbage[0].children[key], 1)
                continue
            if value is None:
                directories[number] = parent.children[name] = Directory(number, parent, name, created, expires)
            else:
                parent.children[name] = (number, created, modified, expires, value)
            self._count(name, parent.children[name], 1)
            if expires:
                self._expiries[expires, number] = (parent, name)

    def view(self) -> TreeView:
        return TreeView(self._views)

    def retire(self) -> None:
        """Drop all nodes, and break their cycles, which the garbage collector would visit late or never."""
        directories = [self.root, *self._garbage]
        self.root, self._garbage, self._expiries = Directory(0, None, b"", 0), [], SortedDict()
        while directories:
            directory = directories.pop()
            directory.parent = None
            directories += [child for child in directory.children.values() if type(child) is Directory]

    # -- changes

    def put_file(
        self, directory: Directory, name: bytes, created: int, modified: int, expires: int, value: bytes
    ) -> None:
        """Create or replace a file."""
        before = directory.children.get(name)
        if before is None:
            number = self._take_number()
        else:
            assert not isinstance(before, Directory), "a directory is removed, never replaced"
            number = before[0]
            if before[3]:
                del self._expiries[before[3], number]
        self._put(directory, name, (number, created, modified, expires, value))
        if expires:
            self._expiries[expires, number] = (directory, name)
        self._write(number, directory, name, created, modified, expires, value)

    def add_directory(self, parent: Directory, name: bytes, created: int, expires: int = 0) -> Directory:
        """Create a directory, replacing any file with the same name."""
        if name in parent.children:
            self.remove(parent, name)
        directory = Directory(self._take_number(), parent, name, created, expires)
        self._put(parent, name, directory)
        if expires:
            self._expiries[expires, directory.number] = (parent, name)
        self._write(directory.number, parent, name, created, created, expires, None)
        return directory

    def set_expiry(self, parent: Directory, directory: Directory, expires: int) -> None:
        """Change when a directory expires. As in etcd, its modification index stays that of its creation."""
        for view in self._views:
            view.keep_expiry(directory)
        if directory.expires:
            del self._expiries[directory.expires, directory.number]
        directory.expires = expires
        if expires:
            self._expiries[expires, directory.number] = (parent, directory.name)
        self._write(directory.number, parent, directory.name, directory.created, directory.created, expires, None)

    def remove(self, directory: Directory, name: bytes) -> None:
        """Remove a file, or a directory and its contents."""
        child = directory.children.pop(name)
        for view in self._views:
            view.keep(directory, name, child)
        self._forget(name, child)
        if isinstance(child, Directory):
            child.parent = None

    def _forget(self, name: bytes, child: Directory | Stored) -> None:
        self._count(name, child, -1)
        if isinstance(child, Directory):
            number, expires = child.number, child.expires
            self._garbage.append(child)
        else:
            number, _, _, expires, _ = child
        if expires:
            self._expiries.pop((expires, number), None)
        self._writes.delete(id_key(V2_NODE_PREFIX, number))

    def collect(self, records_max: int) -> None:
        """Delete up to `records_max` records that belonged to removed directories."""
        while self._garbage and records_max:
            directory = self._garbage[-1]
            if not directory.children:
                self._garbage.pop()
                continue
            name, child = directory.children.popitem()
            for view in self._views:
                view.keep(directory, name, child)
            self._forget(name, child)
            records_max -= 1

    @property
    def has_garbage(self) -> bool:
        """Whether `collect` has records to delete."""
        return any(one.children for one in self._garbage)

    def _count(self, name: bytes, child: Directory | Stored, sign: int) -> None:
        self.size_bytes += sign * _size_of(name, child)
        self.memory_bytes += sign * _memory_of(name, child)

    def _take_number(self) -> int:
        number = self.next_number
        self.next_number = number + 1
        return number

    def _put(self, directory: Directory, name: bytes, child: Directory | Stored) -> None:
        before = directory.children.get(name)
        self._count(name, child, 1)
        if before is not None:
            self._count(name, before, -1)
        for view in self._views:
            view.keep(directory, name, before)
        directory.children[name] = child

    def _write(
        self,
        number: int,
        parent: Directory,
        name: bytes,
        created: int,
        modified: int,
        expires: int,
        value: bytes | None,
    ) -> None:
        raw = msgpack.packb((parent.number, name, created, modified, expires, value))
        self._writes.put(id_key(V2_NODE_PREFIX, number), raw)

    # -- expiry

    def expired(self, now: int) -> Iterator[tuple[Directory, bytes]]:
        """Yield expired nodes, oldest first. The caller must remove each node before advancing."""
        while self._expiries:
            (expires, number), (directory, name) = self._expiries.peekitem(0)
            if expires > now:
                return
            if self._is_attached(directory):
                yield directory, name
            else:  # an ancestor was removed, so `collect` will delete this record
                del self._expiries[expires, number]

    def _is_attached(self, directory: Directory) -> bool:
        while directory.parent is not None:
            directory = directory.parent
        return directory is self.root

    @property
    def next_expiry(self) -> int | None:
        """The earliest expiry time, or None if no node has a TTL."""
        return self._expiries.peekitem(0)[0][0] if self._expiries else None
