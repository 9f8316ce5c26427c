"""Watchers of the v2 store.

An event is delivered to watchers of its path and to recursive watchers of its ancestors. Removing a directory also
notifies the watchers of its descendants.
"""

from collections import deque
from collections.abc import Callable, Iterable
from typing import Final

from sortedcontainers import SortedDict

from trioetcd.storage.v2.events import Event

WAITING_EVENTS_MAX: Final = 10_000
"""A stream is closed beyond this many unread events. etcd allows 100, but does not apply requests in batches."""
WAITING_BYTES_MAX: Final = 64 << 20
"""A stream is also closed beyond this size of unread events."""


class Watcher:
    """A client's watch. `wake` is called when an event is queued or `is_over` is set.

    Unless `stream` is true, the watcher receives only one event.
    """

    __slots__ = (
        "events",
        "is_over",
        "path",
        "recursive",
        "since",
        "stream",
        "waiting_bytes",
        "waiting_bytes_max",
        "wake",
    )

    def __init__(self, path: bytes, *, recursive: bool, stream: bool, since: int, wake: Callable[[], None]) -> None:
        self.path = path
        self.recursive = recursive
        self.stream = stream
        self.since = since
        self.wake = wake
        self.events: deque[Event] = deque()
        self.waiting_bytes = 0
        self.waiting_bytes_max = WAITING_BYTES_MAX
        self.is_over = False

    def push(self, event: Event) -> None:
        self.events.append(event)
        self.waiting_bytes += _size_bytes(event)

    def take(self) -> Event:
        event = self.events.popleft()
        self.waiting_bytes -= _size_bytes(event)
        return event


def _size_bytes(event: Event) -> int:
    size = len(event.node.key) + len(event.node.value or b"")
    return size if event.previous is None else size + len(event.previous.value or b"")


class Watchers:
    """Active watchers, indexed by path."""

    def __init__(self) -> None:
        self._at: SortedDict = SortedDict()  # path -> watchers, as the keys of a dict
        self.count = 0

    def add(self, watcher: Watcher) -> None:
        self._at.setdefault(watcher.path, {})[watcher] = None
        self.count += 1

    def drop(self, watcher: Watcher) -> None:
        waiting = self._at.get(watcher.path)
        if waiting is not None and watcher in waiting:
            del waiting[watcher]
            self.count -= 1
            if not waiting:
                del self._at[watcher.path]

    def below(self, path: bytes) -> list[bytes]:
        """Return the watched paths at or below `path`."""
        return [*([path] if path in self._at else ()), *self._at.irange(path + b"/", path + b"0", (True, False))]

    def notify(self, event: Event) -> None:
        """Notify watchers of the event's path and recursive watchers of its ancestors."""
        if not self._at:
            return
        key = event.node.key
        end = key.find(b"/", 1)
        while end > 0:
            self._notify_at(key[:end], event, removed=False)
            end = key.find(b"/", end + 1)
        self._notify_at(key, event, removed=False)

    def notify_removal(self, event: Event, paths: Iterable[bytes]) -> None:
        """Notify the watchers of removed paths."""
        for path in paths:
            self._notify_at(path, event, removed=True)

    def _notify_at(self, path: bytes, event: Event, *, removed: bool) -> None:
        waiting = self._at.get(path)
        if waiting is None:
            return
        is_own = event.node.key == path
        if not is_own and _is_hidden(path, event.node.key):
            return
        for watcher in list(waiting):
            if (watcher.recursive or is_own or removed) and event.index >= watcher.since:
                self._deliver(watcher, event)

    def _deliver(self, watcher: Watcher, event: Event) -> None:
        if len(watcher.events) == WAITING_EVENTS_MAX or watcher.waiting_bytes >= watcher.waiting_bytes_max:
            watcher.is_over = True
        else:
            watcher.push(event)
        if watcher.is_over or not watcher.stream:
            self.drop(watcher)
        watcher.wake()

    def end_all(self) -> None:
        """Cancel all watchers after a snapshot replaces the store, because they may have missed events."""
        for waiting in self._at.values():
            for watcher in waiting:
                watcher.is_over = True
                watcher.wake()
        self._at, self.count = SortedDict(), 0


def _is_hidden(path: bytes, key: bytes) -> bool:
    """Return whether any component of `key` below `path` starts with an underscore."""
    return len(path) <= len(key) and b"/_" in b"/" + key[len(path) :].lstrip(b"/")
