"""The v2 store: what each request of the v2 API does. The order of checks, and each refusal, are etcd's (v2store).

Every change has the next index and is one event. The first three indexes are those at which etcd notes the first member
of a cluster; so a client's first change has 4, as there.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

import google_crc32c
import msgpack

from trioetcd.storage.engine import Reader
from trioetcd.storage.part import Part
from trioetcd.storage.schema import V2_STATE
from trioetcd.storage.v2.errors import V2Error, V2ErrorKind
from trioetcd.storage.v2.events import Event, History, NodeInfo, ttl_seconds
from trioetcd.storage.v2.request import V2Request
from trioetcd.storage.v2.tree import NAMESPACES, Directory, File, Node, Tree, as_node
from trioetcd.storage.v2.watchers import Watcher, Watchers
from trioetcd.storage.writes import PendingWrites

_FIRST_INDEX: Final = 3

_COLLECTED_A_REQUEST: Final = 1_000
_EXPIRED_A_REQUEST: Final = 1_000
"""Nodes that one SYNC removes at most, so that none delays other requests for long; the next one goes on."""

_OLDEST_EXPIRY: Final = 946_684_800_000_000_000
"""The year 2000: a new node that should have expired before does not expire (etcd's minExpireTime)."""

_READ_ONLY: Final = frozenset({b"", *(b"/" + name for name in NAMESPACES)})


class NodeLocation(NamedTuple):
    """The position of a node in the tree."""

    parent: Directory
    name: bytes
    node: Node


class V2Store(Part):
    """Directories, files, events and those who wait for them. The first three are changed by apply alone.

    `counts` are the successes and failures since the start, by etcd's names.
    """

    def __init__(self, *, engine: Reader, writes: PendingWrites) -> None:
        self._writes = writes
        raw = engine.get(V2_STATE)
        state: tuple[int, int | None, int] = (_FIRST_INDEX, None, 0) if raw is None else msgpack.unpackb(raw)
        self.index, next_number = state[:2]  # of the last change
        self._checksum = state[2]  # of all events, to compare members by
        self.tree = Tree(engine=engine, writes=writes, next_number=next_number)
        self._history = History(engine=engine, writes=writes)
        self._watchers = Watchers()
        self._now = 0
        self.counts: Counter[str] = Counter()
        self.changes = {V2Request: self.apply}

    @property
    def is_begun(self) -> bool:
        """True if there has been a change."""
        return self.index > _FIRST_INDEX

    # -- apply

    def apply(self, request: V2Request) -> Event | V2Error | None:
        """Make a change; return its event, or the refusal. None for a SYNC."""
        self._now = request.time
        self.tree.collect(_COLLECTED_A_REQUEST)
        if request.method == "SYNC":
            self._expire(request.time)
            return None
        action, change = self._change_of(request)
        try:
            event = change()
        except V2Error as refusal:
            self.counts[f"{action}Fail"] += 1
            return refusal.with_traceback(None)  # its frames would keep the batch alive until a garbage collection
        self.counts[f"{action}Success"] += 1
        return event

    def _change_of(self, request: V2Request) -> tuple[str, Callable[[], Event]]:
        """The operation of a request, by etcd's name in the statistics, and the function that does it."""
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
            return "update", lambda: self._update(request)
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
        return self._make("set", path, request, value=value, replace=True)

    def _create(self, request: V2Request, *, unique: bool) -> Event:
        path = clean(request.path)
        if unique:
            path += b"/%020d" % (self.index + 1)
        return self._make("create", path, request, value=request.value, replace=False)

    def _make(self, action: str, path: bytes, request: V2Request, *, value: bytes, replace: bool) -> Event:
        """Make a file or a directory, and the directories above it."""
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
        return self._end(Event(action, self._info(path, as_node(parent.children[name])), previous, request.refresh))

    def _directory(self, path: bytes, index: int) -> Directory:
        """The directory of a path, made as far as it is not there."""
        directory = self.tree.root
        for name in path.split(b"/")[1:]:
            child = directory.children.get(name)
            if child is None:
                child = self.tree.add_directory(directory, name, index)
            elif not isinstance(child, Directory):
                raise self._refuse(V2ErrorKind.NOT_DIR, directory.path + b"/" + name)
            directory = child
        return directory

    def _update(self, request: V2Request) -> Event:
        path = clean(request.path)
        self._check_writable(path)
        place = self._find(path)
        if not isinstance(place.node, File):
            if request.value:
                raise self._refuse(V2ErrorKind.NOT_FILE, path)
            # etcd 3 wraps this refusal on its way, so that it reaches the client as another one.
            raise V2Error(V2ErrorKind.RAFT_INTERNAL, b"nodePath %b : Not a file ()" % path)
        return self._write("update", path, place, place.node, request)

    def _compare_and_swap(self, request: V2Request) -> Event:
        path = clean(request.path)
        self._check_writable(path)
        place, file = self._compared(path, request)
        return self._write("compareAndSwap", path, place, file, request)

    def _write(self, action: str, path: bytes, place: NodeLocation, before: File, request: V2Request) -> Event:
        """Write to a file that stays the same one."""
        value = before.value if request.refresh else request.value
        self.tree.put_file(place.parent, place.name, before.created, self.index + 1, request.expiration, value)
        after = self._info(path, as_node(place.parent.children[place.name]))
        return self._end(Event(action, after, self._info(path, before), request.refresh))

    def _compared(self, path: bytes, request: V2Request) -> tuple[NodeLocation, File]:
        """The file of a path, if it is as the request says."""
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
            if number == _EXPIRED_A_REQUEST:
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
        self._watchers.tell_of_removal(event, gone)
        return self._end(event)

    def _end(self, event: Event) -> Event:
        """Count a change that was made, and tell of it."""
        self._note(event)
        if not event.is_refresh:
            self._watchers.tell(event)
        return event

    def _note(self, event: Event) -> None:
        self.index = event.index
        self._checksum = google_crc32c.extend(self._checksum, self._history.add(event))
        self._writes.put(V2_STATE, msgpack.packb((self.index, self.tree.next_number, self._checksum)))

    def go_on_from(self, events: Iterable[Event]) -> None:
        """Take over the history of a store whose nodes were put into the tree. The next change has the next index."""
        for event in events:
            self._note(event)

    # -- reads

    def find(self, path: bytes) -> Node:
        """The node of a path. Raises KEY_NOT_FOUND with the first part of it that is not there, NOT_DIR."""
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

    # -- beside apply

    def watch(self, path: bytes, *, recursive: bool, stream: bool, since: int, wake: Callable[[], None]) -> Watcher:
        """Wait for changes from index `since` on, 0 being the next one. Raises EVENT_INDEX_CLEARED.

        One that is found in the history is in the watcher's events at once, and no other will follow, as in etcd: also
        a stream has to be asked for anew.
        """
        path = clean(path)
        watcher = Watcher(path, recursive=recursive, stream=stream, since=since or self.index + 1, wake=wake)
        event = self._history.find(path, recursive=recursive, since=watcher.since, newest=self.index)
        if event is None:
            self._watchers.add(watcher)
        else:
            watcher.events.append(event)
        return watcher

    def end_watch(self, watcher: Watcher) -> None:
        """The client waits no longer."""
        self._watchers.drop(watcher)

    @property
    def watchers(self) -> int:
        """Number of clients that wait."""
        return self._watchers.count

    def is_due(self, now: int) -> bool:
        """True if a SYNC has something to do."""
        expiry = self.tree.next_expiry
        return self.tree.has_garbage or (expiry is not None and expiry <= now)

    def take_over(self, before: V2Store) -> None:
        """Go on in the place of a store that a snapshot has replaced."""
        self.counts = before.counts
        before._watchers.end_all()

    def digest_parts(self) -> list[object]:
        """The state that must be equal on all members."""
        return [self.index, self._checksum] if self.is_begun else []


def clean(path: bytes) -> bytes:
    """A path with one slash before each part, and none behind the last; the root's is empty."""
    return b"".join(b"/" + part for part in path.split(b"/") if part)
