"""The v2 store's operations. Errors and validation order match etcd's v2store.

Each change increments the store index and produces one event. etcd uses the first three indexes to register a cluster's
first member, so the first client change has index 4 here too.
"""

from collections import Counter
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

import google_crc32c
import msgpack

from trioetcd.storage.engine import Reader
from trioetcd.storage.schema import V2_DIRECTORY_UPDATED, V2_STATE
from trioetcd.storage.state_component import Component
from trioetcd.storage.v2.errors import V2Error, V2ErrorKind
from trioetcd.storage.v2.events import Event, EventHistory, NodeInfo, ttl_seconds
from trioetcd.storage.v2.request import KEYS_PATH, V2DirectoryUpdate, V2Request
from trioetcd.storage.v2.tree import NAMESPACES, Directory, File, Node, Tree, as_node
from trioetcd.storage.v2.watchers import Watcher, Watchers
from trioetcd.storage.writes import PendingWrites

_FIRST_INDEX: Final = 3

_COLLECTED_PER_REQUEST: Final = 1_000
_EXPIRED_PER_REQUEST: Final = 1_000
"""The maximum number of nodes that one SYNC removes, to avoid delaying other requests."""

_OLDEST_EXPIRY: Final = 946_684_800_000_000_000
"""A new node with an expiry time before the year 2000 never expires (etcd's minExpireTime)."""

_READ_ONLY: Final = frozenset({b"", *(b"/" + name for name in NAMESPACES)})


class NodeLocation(NamedTuple):
    """The position of a node in the tree."""

    parent: Directory
    name: bytes
    node: Node


class V2Store(Component):
    """The v2 tree, its event history and its watchers.

    The tree and history are modified only by applying log entries. `counts` holds success and failure counts since
    startup, under etcd's statistic names.
    """

    def __init__(self, *, engine: Reader, writes: PendingWrites) -> None:
        self._writes = writes
        raw = engine.get(V2_STATE)
        state: tuple[int, int | None, int] = (_FIRST_INDEX, None, 0) if raw is None else msgpack.unpackb(raw)
        self.index, next_number = state[:2]  # index of the latest change
        self._checksum = state[2]  # covers all events; used to compare members
        self.tree = Tree(engine=engine, writes=writes, next_number=next_number)
        self._history = EventHistory(engine=engine, writes=writes)
        self._watchers = Watchers()
        self._now = 0
        self.counts: Counter[str] = Counter()
        # Shows that every member has supported `V2DirectoryUpdate`. Not hashed, because it changes no result.
        self.has_updated_directory = engine.get(V2_DIRECTORY_UPDATED) is not None
        self.changes = {V2Request: self.apply, V2DirectoryUpdate: self._apply_directory_update}

    @property
    def is_begun(self) -> bool:
        """Whether the store has ever been modified."""
        return self.index > _FIRST_INDEX

    @property
    def has_keys(self) -> bool:
        """Whether clients have stored any key or directory."""
        keys = self.tree.root.children[KEYS_PATH[1:]]
        return isinstance(keys, Directory) and bool(keys.children)

    # -- apply

    def apply(self, request: V2Request, *, updates_directories: bool = False) -> Event | V2Error | None:
        """Apply a request and return its event or error. Return None for SYNC.

        The update of a directory succeeds as in etcd 3.4 if `updates_directories` is set, and else fails as in 3.5.
        """
        self._now = request.time
        self.tree.collect(_COLLECTED_PER_REQUEST)
        if request.method == "SYNC":
            self._expire(request.time)
            return None
        action, change = self._change_of(request, updates_directories=updates_directories)
        try:
            event = change()
        except V2Error as refusal:
            self.counts[f"{action}Fail"] += 1
            return refusal.with_traceback(None)  # its frames would keep the batch alive until a garbage collection
        self.counts[f"{action}Success"] += 1
        return event

    def _apply_directory_update(self, update: V2DirectoryUpdate) -> Event | V2Error | None:
        if not self.has_updated_directory:
            self.has_updated_directory = True
            self._writes.put(V2_DIRECTORY_UPDATED, b"")
        request = V2Request(
            "PUT", update.path, prev_exist=True, expiration=update.expiration, time=update.time, refresh=update.refresh
        )
        return self.apply(request, updates_directories=True)

    def _change_of(self, request: V2Request, *, updates_directories: bool) -> tuple[str, Callable[[], Event]]:
        """Return the operation's name in etcd's statistics, and a function that performs it."""
        compares = request.prev_index > 0 or bool(request.prev_value)
        if request.method == "DELETE":
            if compares:
                return "compareAndDelete", lambda: self._compare_and_delete(request)
            return "delete", lambda: self._delete(request)
        if request.method == "POST":
            return "create", lambda: self._create(request, unique=True)
        if request.prev_exist is False:
            return "create", lambda: self._create(request, unique=False)
        if compares:
            return "compareAndSwap", lambda: self._compare_and_swap(request)
        if request.prev_exist:
            return "update", lambda: self._update(request, updates_directories=updates_directories)
        return "sets", lambda: self._set(request)

    def _set(self, request: V2Request) -> Event:
        path = clean(request.path)
        try:
            before: Node | None = self._find(path).node
        except V2Error as refusal:
            if refusal.kind is not V2ErrorKind.KEY_NOT_FOUND or request.refresh:
                raise
            before = None
        value = before.value if request.refresh and isinstance(before, File) else request.value
        return self._create_node("set", path, request, value=value, replace=True)

    def _create(self, request: V2Request, *, unique: bool) -> Event:
        path = clean(request.path)
        if unique:
            path += b"/%020d" % (self.index + 1)
        return self._create_node("create", path, request, value=request.value, replace=False)

    def _create_node(self, action: str, path: bytes, request: V2Request, *, value: bytes, replace: bool) -> Event:
        """Create a file or directory, along with any missing parents."""
        self._check_writable(path)
        index = self.index + 1
        above, _, name = path.rpartition(b"/")
        parent = self._directory(above, index)
        child = parent.children.get(name)
        previous = None
        if child is not None:
            if not replace:
                raise self._refuse(V2ErrorKind.NODE_EXIST, path)
            if isinstance(child, Directory):
                raise self._refuse(V2ErrorKind.NOT_FILE, path)
            previous = self._info(path, File(*child))
        expires = request.expiration if request.expiration >= _OLDEST_EXPIRY else 0
        if request.dir:
            self.tree.add_directory(parent, name, index, expires)
        else:
            self.tree.put_file(parent, name, index, index, expires, value)
        return self._publish(Event(action, self._info(path, as_node(parent.children[name])), previous, request.refresh))

    def _directory(self, path: bytes, index: int) -> Directory:
        """Return the directory at `path`, creating it and its parents if necessary."""
        directory = self.tree.root
        for name in path.split(b"/")[1:]:
            child = directory.children.get(name)
            if child is None:
                child = self.tree.add_directory(directory, name, index)
            elif not isinstance(child, Directory):
                raise self._refuse(V2ErrorKind.NOT_DIR, directory.path + b"/" + name)
            directory = child
        return directory

    def _update(self, request: V2Request, *, updates_directories: bool) -> Event:
        path = clean(request.path)
        self._check_writable(path)
        place = self._find(path)
        if isinstance(place.node, File):
            return self._write("update", path, place, place.node, request)
        if request.value:
            raise self._refuse(V2ErrorKind.NOT_FILE, path)
        if not updates_directories:  # a regression of etcd 3.5 (etcd issue 13589)
            raise V2Error(V2ErrorKind.RAFT_INTERNAL, b"nodePath %b : Not a file ()" % path)
        before = self._info(path, place.node)
        self.tree.set_expiry(place.parent, place.node, request.expiration)
        after = self._info(path, place.node)._replace(modified=self.index + 1)
        return self._publish(Event("update", after, before, request.refresh))

    def _compare_and_swap(self, request: V2Request) -> Event:
        path = clean(request.path)
        self._check_writable(path)
        place, file = self._compared(path, request)
        return self._write("compareAndSwap", path, place, file, request)

    def _write(self, action: str, path: bytes, place: NodeLocation, before: File, request: V2Request) -> Event:
        """Update an existing file, preserving its creation index."""
        value = before.value if request.refresh else request.value
        self.tree.put_file(place.parent, place.name, before.created, self.index + 1, request.expiration, value)
        after = self._info(path, as_node(place.parent.children[place.name]))
        return self._publish(Event(action, after, self._info(path, before), request.refresh))

    def _compared(self, path: bytes, request: V2Request) -> tuple[NodeLocation, File]:
        """Return the file at `path`, or raise `V2Error` if it fails the request's comparisons."""
        place = self._find(path)
        file = place.node
        if not isinstance(file, File):
            raise self._refuse(V2ErrorKind.NOT_FILE, path)
        failed = []
        if request.prev_value and request.prev_value != file.value:
            failed.append(b"[%b != %b]" % (request.prev_value, file.value))
        if request.prev_index and request.prev_index != file.modified:
            failed.append(b"[%d != %d]" % (request.prev_index, file.modified))
        if failed:
            raise self._refuse(V2ErrorKind.TEST_FAILED, b" ".join(failed))
        return place, file

    def _compare_and_delete(self, request: V2Request) -> Event:
        path = clean(request.path)
        place, _ = self._compared(path, request)
        return self._remove("compareAndDelete", path, place)

    def _delete(self, request: V2Request) -> Event:
        path = clean(request.path)
        self._check_writable(path)
        place = self._find(path)
        if isinstance(place.node, Directory) and not request.recursive:
            if not request.dir:
                raise self._refuse(V2ErrorKind.NOT_FILE, path)
            if place.node.children:
                raise self._refuse(V2ErrorKind.DIR_NOT_EMPTY, path)
        return self._remove("delete", path, place)

    def _expire(self, now: int) -> None:
        for number, (parent, name) in enumerate(self.tree.expired(now)):
            if number == _EXPIRED_PER_REQUEST:
                return
            place = NodeLocation(parent, name, as_node(parent.children[name]))
            self._remove("expire", parent.path + b"/" + name, place)
            self.counts["expireCount"] += 1

    def _remove(self, action: str, path: bytes, place: NodeLocation) -> Event:
        node = place.node
        info = NodeInfo(path, isinstance(node, Directory), None, 0, 0, self.index + 1, node.created)
        event = Event(action, info, self._info(path, node))
        gone = [one for one in self._watchers.below(path) if self._exists(one)]
        self.tree.remove(place.parent, place.name)
        self._watchers.notify_removal(event, gone)
        return self._publish(event)

    def _publish(self, event: Event) -> Event:
        """Record an event and notify watchers."""
        self._record(event)
        if not event.is_refresh:
            self._watchers.notify(event)
        return event

    def _record(self, event: Event) -> None:
        self.index = event.index
        self._checksum = google_crc32c.extend(self._checksum, self._history.add(event))
        self._writes.put(V2_STATE, msgpack.packb((self.index, self.tree.next_number, self._checksum)))

    def resume_from(self, events: Iterable[Event]) -> None:
        """Import the event history of a store whose nodes are already in the tree, and resume from its last index."""
        for event in events:
            self._record(event)

    # -- reads

    def find(self, path: bytes) -> Node:
        """Return the node at `path`. Raises NOT_DIR, or KEY_NOT_FOUND naming the first missing component."""
        return self._find(clean(path)).node

    def _find(self, path: bytes) -> NodeLocation:
        place = NodeLocation(self.tree.root, b"", self.tree.root)
        for name in path.split(b"/")[1:]:
            directory = place.node
            if not isinstance(directory, Directory):
                raise self._refuse(V2ErrorKind.NOT_DIR, place.parent.path + b"/" + place.name)
            child = directory.children.get(name)
            if child is None:
                raise self._refuse(V2ErrorKind.KEY_NOT_FOUND, directory.path + b"/" + name)
            place = NodeLocation(directory, name, as_node(child))
        return place

    def is_directory(self, path: bytes) -> bool:
        try:
            return isinstance(self.find(path), Directory)
        except V2Error:
            return False

    def _exists(self, path: bytes) -> bool:
        try:
            self._find(path)
        except V2Error:
            return False
        return True

    def _info(self, path: bytes, node: Node) -> NodeInfo:
        left = ttl_seconds(node.expires, self._now)
        if isinstance(node, Directory):
            return NodeInfo(path, True, None, node.expires, left, node.created, node.created)
        return NodeInfo(path, False, node.value, node.expires, left, node.modified, node.created)

    def _check_writable(self, path: bytes) -> None:
        if path in _READ_ONLY:
            raise self._refuse(V2ErrorKind.ROOT_READ_ONLY, b"/")

    def _refuse(self, kind: V2ErrorKind, cause: bytes) -> V2Error:
        return V2Error(kind, cause, self.index)

    # -- watches and maintenance

    def watch(self, path: bytes, *, recursive: bool, stream: bool, since: int, wake: Callable[[], None]) -> Watcher:
        """Watch for changes starting at index `since` (0 for the next change). Raises EVENT_INDEX_CLEARED.

        If the history has a matching event, the watcher receives that event immediately and no others. As in etcd, this
        applies even to streaming watches.
        """
        self.counts["watches"] += 1
        path = clean(path)
        watcher = Watcher(path, recursive=recursive, stream=stream, since=since or self.index + 1, wake=wake)
        event = self._history.find(path, recursive=recursive, since=watcher.since, newest=self.index)
        if event is None:
            self._watchers.add(watcher)
        else:
            watcher.push(event)
        return watcher

    def end_watch(self, watcher: Watcher) -> None:
        self._watchers.drop(watcher)

    @property
    def watchers(self) -> int:
        """The number of active watchers."""
        return self._watchers.count

    def is_due(self, now: int) -> bool:
        """Return whether a SYNC would expire nodes or delete unreachable records."""
        expiry = self.tree.next_expiry
        return self.tree.has_garbage or (expiry is not None and expiry <= now)

    def retire(self) -> None:
        """Free the nodes of a store that a snapshot replaces. Listings in progress keep theirs."""
        self.tree.retire()

    def take_over(self, before: V2Store) -> None:
        """Adopt the statistics of the store that a snapshot replaced, and cancel its watchers."""
        self.counts = before.counts
        before._watchers.end_all()

    def digest_items(self) -> list[object]:
        return [self.index, self._checksum] if self.is_begun else []


def clean(path: bytes) -> bytes:
    """Normalize a path to one slash before each component and no trailing slash. The root path is empty."""
    return b"".join(b"/" + part for part in path.split(b"/") if part)
