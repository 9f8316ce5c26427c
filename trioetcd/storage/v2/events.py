"""v2 store events, used in responses and watch notifications, and the history of recent events."""

from __future__ import annotations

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


class History:
    """The most recent events, one per store index."""

    def __init__(self, *, engine: Reader, writes: PendingWrites) -> None:
        self._writes = writes
        pairs = engine.range(V2_EVENT_PREFIX, prefix_end(V2_EVENT_PREFIX))
        self._events = deque((_unpack(raw) for _, raw in pairs), HISTORY_MAX)

    def add(self, event: Event) -> bytes:
        """Append an event and return its encoded form."""
        packed: bytes = msgpack.packb(event)
        if len(self._events) == HISTORY_MAX:
            self._writes.delete(id_key(V2_EVENT_PREFIX, self._events[0].index))
        self._events.append(event)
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
        events = (event for event in islice(self._events, skipped, None) if not event.is_refresh)
        return next((event for event in events if event.concerns(path, recursive=recursive)), None)


def _unpack(raw: bytes) -> Event:
    action, node, previous, is_refresh = msgpack.unpackb(raw)
    return Event(action, _node(node), None if previous is None else _node(previous), is_refresh)


def _node(fields: Any) -> NodeInfo:
    return NodeInfo(*fields)
