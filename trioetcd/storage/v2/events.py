"""v2 store events, used in responses and watch notifications, and the history of recent events."""

from collections import deque
from itertools import islice
from typing import Any, Final, NamedTuple

import msgpack

from trioetcd.storage.engine import Reader
from trioetcd.storage.schema import V2_EVENT_PREFIX, id_key, prefix_end
from trioetcd.storage.v2.errors import V2Error, V2ErrorKind
from trioetcd.storage.writes import PendingWrites

HISTORY_MAX: Final = 1000
"""The number of past events, across all keys, that a watch can start from. Same as in etcd."""

_KEPT_BYTES_MAX: Final = 2048
"""A larger event is read from the engine when a watch needs it. No deletion could free the memory of the history."""
_SECOND: Final = 1_000_000_000
_ENDS: Final = frozenset({"delete", "expire"})


class NodeInfo(NamedTuple):
    """A node as reported in an event. `value` is None for directories and deleted nodes."""

    key: bytes
    is_dir: bool
    value: bytes | None
    expires: int
    ttl_seconds: int
    modified: int
    created: int


class Event(NamedTuple):
    """A change to the v2 store. Watchers are not notified of TTL refreshes."""

    action: str
    node: NodeInfo
    previous: NodeInfo | None = None
    is_refresh: bool = False

    @property
    def index(self) -> int:  # type: ignore[override]  # hides tuple.index, which has no use here
        """The store index of this change."""
        return self.node.modified

    @property
    def is_creation(self) -> bool:
        """Whether this change created the node."""
        return self.action == "create" or (self.action == "set" and self.previous is None)

    def concerns(self, path: bytes, *, recursive: bool) -> bool:
        """Return whether this past event matches a watch on `path`.

        Like etcd, this compares only string prefixes: removing `/a` matches `/ab`, and hidden keys also match.
        """
        key = self.node.key
        if key == path or (recursive and key.startswith(path.rstrip(b"/") + b"/")):
            return True
        before = self.previous
        return self.action in _ENDS and before is not None and before.is_dir and path.startswith(before.key)


def ttl_seconds(expires: int, now: int) -> int:
    """Return the remaining TTL in seconds, rounded up. It is 0 without an expiry time, and negative when overdue."""
    return -((now - expires) // _SECOND) if expires else 0


class EventHistory:
    """The most recent events, one per store index."""

    def __init__(self, *, engine: Reader, writes: PendingWrites) -> None:
        self._writes = writes
        pairs = engine.range(V2_EVENT_PREFIX, prefix_end(V2_EVENT_PREFIX))
        self._events = deque((_kept(_unpack(raw), raw) for _, raw in pairs), HISTORY_MAX)

    def add(self, event: Event) -> bytes:
        """Append an event and return its encoded form."""
        packed: bytes = msgpack.packb(event)
        if len(self._events) == HISTORY_MAX:
            self._writes.delete(id_key(V2_EVENT_PREFIX, self._events[0].index))
        self._events.append(_kept(event, packed))
        self._writes.put(id_key(V2_EVENT_PREFIX, event.index), packed)
        return packed

    def find(self, path: bytes, *, recursive: bool, since: int, newest: int) -> Event | None:
        """Return the first event at or after index `since` that matches `path`.

        `newest` is the current store index. Raises EVENT_INDEX_CLEARED if `since` is older than the history.
        """
        oldest = max(1, newest - HISTORY_MAX + 1)
        if since < oldest:
            cause = b"the requested history has been cleared [%d/%d]" % (oldest, since)
            raise V2Error(V2ErrorKind.EVENT_INDEX_CLEARED, cause, newest)
        if since > newest or not self._events:
            return None
        skipped = max(0, since - self._events[0].index)
        for kept in islice(self._events, skipped, None):
            if not kept.is_refresh and kept.concerns(path[:_KEPT_BYTES_MAX], recursive=recursive):
                event = self._load(kept.index) if isinstance(kept, _Outline) else kept
                if event.concerns(path, recursive=recursive):
                    return event
        return None

    def _load(self, index: int) -> Event:
        raw = self._writes.get(id_key(V2_EVENT_PREFIX, index))
        assert raw is not None, f"v2 event {index} is in the history, but not in the database"
        return _unpack(raw)


class _Outline(Event):
    """A large event without its values, and with only the start of its key."""

    __slots__ = ()


def _kept(event: Event, packed: bytes) -> Event:
    if len(packed) <= _KEPT_BYTES_MAX:
        return event
    key = event.node.key[:_KEPT_BYTES_MAX]
    previous = event.previous and event.previous._replace(key=key, value=None)
    return _Outline(event.action, event.node._replace(key=key, value=None), previous, event.is_refresh)


def _unpack(raw: bytes) -> Event:
    action, node, previous, is_refresh = msgpack.unpackb(raw)
    return Event(action, _node(node), None if previous is None else _node(previous), is_refresh)


def _node(fields: Any) -> NodeInfo:
    return NodeInfo(*fields)
