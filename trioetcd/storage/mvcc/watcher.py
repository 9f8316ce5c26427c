"""A watcher, what it wants, and what it needs of the stream that it belongs to."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Protocol

from trioetcd.api import messages as m
from trioetcd.storage.mvcc.range_index import RangeIndex
from trioetcd.storage.mvcc.versions import end_of
from trioetcd.storage.mvcc.watch_delivery import SharedEvent, WatchDelivery


class Room:
    """The room that is left in a stream's queue."""

    __slots__ = ("_bytes", "_events")

    def __init__(self, events: int, size_bytes: int) -> None:
        self._events = events
        self._bytes = size_bytes

    def take(self, event: SharedEvent) -> bool:
        """Count an event. Return False if the queue should take nothing after the event's revision."""
        self._events -= 1
        self._bytes -= event.size_bytes
        return self._events > 0 and self._bytes > 0


class Receiver(Protocol):
    """A stream, as the hub sees it."""

    @property
    def has_room(self) -> bool:
        """True if the queue may take more events."""
        ...

    @property
    def is_up_to_date(self) -> bool:
        """True if every watcher has been told (or the queue holds) everything up to the store's revision."""
        ...

    @property
    def watcher_count(self) -> int:
        """Number of watchers on the stream."""
        ...

    @property
    def events_pending(self) -> int:
        """Number of events that wait to be sent."""
        ...

    def watchers(self) -> Iterator[Watcher]:
        """The stream's watchers, in the order in which they were created."""
        ...

    def room(self) -> Room:
        """The room that is left in the queue."""
        ...

    def admits(self, events: Sequence[SharedEvent]) -> bool:
        """True if the queue takes these events: it has room, and they fit or are of one revision."""
        ...

    def push(self, delivery: WatchDelivery) -> None:
        """Queue something to send."""

    def notify_progress(self) -> None:
        """Tell the idle watchers that asked for it how far they are."""

    def push_events(self, watcher: Watcher, events: Sequence[SharedEvent], revision: int) -> None:
        """Queue events of one watcher; `revision` is the store's."""

    def cancel_compacted(self, watcher: Watcher, compact_revision: int, reason: str = "") -> None:
        """End a watcher whose next revision is compacted."""


class Watcher:
    """One watch. Synced: it has been told (or its stream's queue holds) all it wants up to the store's revision."""

    __slots__ = (
        "fragment",
        "id",
        "idle",
        "is_exact",
        "key",
        "next_revision",
        "no_delete",
        "no_put",
        "prev_kv",
        "progress_notify",
        "range_end",
        "stream",
    )

    def __init__(self, stream: Receiver, watch_id: int, request: m.WatchCreateRequest, next_revision: int) -> None:
        self.stream = stream
        self.id = watch_id
        self.key = request.key or b"\0"
        self.is_exact = not request.range_end
        self.range_end = end_of(request.range_end)
        self.next_revision = next_revision  # synced: hears of nothing before; unsynced: has heard of all before
        self.no_put = m.FilterType.NOPUT in request.filters
        self.no_delete = m.FilterType.NODELETE in request.filters
        self.prev_kv = request.prev_kv
        self.progress_notify = request.progress_notify
        self.fragment = request.fragment
        self.idle = True  # nothing was sent since the last `notify_progress`

    def wants(self, kv: m.KeyValue) -> bool:
        """True if the filters let the change pass."""
        return not (self.no_put if kv.create_revision else self.no_delete)


class WatcherSet:
    """Watchers by what they watch."""

    def __init__(self, watchers: Sequence[Watcher] = ()) -> None:
        self._exact: dict[bytes, dict[Watcher, None]] = {}
        self._ranges: RangeIndex[Watcher] = RangeIndex()
        self.has_any = False  # for each write: `bool` of a set and its index takes ten times the instructions
        for watcher in watchers:
            self.add(watcher)

    def __bool__(self) -> bool:
        return self.has_any

    def add(self, watcher: Watcher) -> None:
        """Add a watcher."""
        if watcher.is_exact:
            self._exact.setdefault(watcher.key, {})[watcher] = None
        else:
            self._ranges.add(watcher.key, watcher.range_end, watcher)
        self.has_any = True

    def remove(self, watcher: Watcher) -> None:
        """Remove a watcher."""
        if watcher.is_exact:
            same_key = self._exact[watcher.key]
            del same_key[watcher]
            if not same_key:
                del self._exact[watcher.key]
        else:
            self._ranges.remove(watcher.key, watcher.range_end, watcher)
        self.has_any = bool(self._exact) or bool(self._ranges)

    def of(self, key: bytes) -> list[Watcher]:
        """The watchers of a key."""
        found = list(self._exact.get(key, ()))
        if self._ranges:
            found.extend(self._ranges.find(key))
        return found
