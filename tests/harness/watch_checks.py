"""Checks a watcher's events against the true history, modeled on etcd's robustness tests.

The checks work for both simulated clusters and real processes. Each takes a `WatchRecord` and the history, and yields a
description of every violation. `check_watch` runs them all.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Final

from trioetcd.api import messages as m
from trioetcd.client import FROM_KEY


@dataclass(kw_only=True)
class WatchRecord:
    """A watcher's request and every response after `created`, with fragments reassembled."""

    request: m.WatchCreateRequest
    created_revision: int
    responses: list[m.WatchResponse] = field(default_factory=list)

    @property
    def first_revision(self) -> int:
        """The first revision that the watcher should receive."""
        return self.request.start_revision or self.created_revision + 1

    def events(self) -> list[m.Event]:
        """Return all events in the order received."""
        return [event for response in self.responses for event in response.events]

    def wants(self, event: m.Event) -> bool:
        """Return True if the event matches the watcher's range and filters."""
        key, start, end = _kv(event).key, self.request.key or b"\0", self.request.range_end
        in_range = key == start if not end else start <= key and (end == FROM_KEY or key < end)
        unwanted = m.FilterType.NODELETE if event.type == m.EventType.DELETE else m.FilterType.NOPUT
        return in_range and unwanted not in self.request.filters


History = Sequence[m.Event]
"""All committed events in order, with `prev_kv` set if the key existed before."""

Check = Callable[[WatchRecord, History], Iterator[str]]


def _kv(event: m.Event) -> m.KeyValue:
    assert event.kv is not None, "an event has a key"
    return event.kv


def _rev(event: m.Event) -> int:
    return _kv(event).mod_revision


def check_filter(record: WatchRecord, _: History) -> Iterator[str]:
    """Check that every event matches the request."""
    for event in record.events():
        if not record.wants(event):
            yield f"event does not match the request: {event}"


def check_ordered(record: WatchRecord, _: History) -> Iterator[str]:
    """Check that revisions never decrease."""
    for before, after in pairwise(record.events()):
        if _rev(after) < _rev(before):
            yield f"revision {_rev(after)} came after {_rev(before)}"


def check_unique(record: WatchRecord, _: History) -> Iterator[str]:
    """Check that no event is delivered twice."""
    seen: set[tuple[int, bytes, int]] = set()
    for event in record.events():
        identity = (_rev(event), _kv(event).key, event.type)
        if identity in seen:
            yield f"received twice: {identity}"
        seen.add(identity)


def check_atomic(record: WatchRecord, _: History) -> Iterator[str]:
    """Check that no revision is split across responses."""
    for before, after in pairwise(response for response in record.responses if response.events):
        if _rev(before.events[-1]) == _rev(after.events[0]):
            yield f"revision {_rev(after.events[0])} was split over two responses"


def check_bookmarkable(record: WatchRecord, _: History) -> Iterator[str]:
    """Check that a progress notification covers all earlier responses and no later events."""
    progress = received = 0
    for response in record.responses:
        if response.events:
            if _rev(response.events[0]) <= progress:
                yield f"revision {_rev(response.events[0])} came after progress at {progress}"
            received = _rev(response.events[-1])
        elif not response.canceled:
            revision = 0 if response.header is None else response.header.revision
            if revision < max(progress, received):
                yield f"progress at {revision} came after {max(progress, received)}"
            if revision < record.first_revision - 1:
                yield f"progress at {revision} is before the start at {record.first_revision}"
            progress = revision


def check_resumable(record: WatchRecord, history: History) -> Iterator[str]:
    """Check that the watch begins with the first matching event at or after its start revision."""
    events = record.events()
    wanted = next((event for event in history if _rev(event) >= record.first_revision and record.wants(event)), None)
    if events and (wanted is None or _rev(events[0]) != _rev(wanted)):
        yield f"began at {_rev(events[0])}, wanted {None if wanted is None else _rev(wanted)}"


def check_reliable(record: WatchRecord, history: History) -> Iterator[str]:
    """Check that the events equal the matching history, up to the last event or progress notification."""
    reached = max((_reached(response) for response in record.responses), default=0)
    wanted = [event for event in history if record.first_revision <= _rev(event) <= reached and record.wants(event)]
    received = [(event.type, event.kv) for event in record.events()]
    if received != [(event.type, event.kv) for event in wanted]:
        yield f"received {[_rev(event) for event in record.events()]}, wanted {[_rev(event) for event in wanted]}"


def _reached(response: m.WatchResponse) -> int:
    if response.events:
        return _rev(response.events[-1])
    return 0 if response.header is None or response.canceled else response.header.revision


def check_is_create(record: WatchRecord, _: History) -> Iterator[str]:
    """Check that a put has version 1 exactly when its create and mod revisions are equal."""
    for event in record.events():
        kv = _kv(event)
        if event.type == m.EventType.PUT and (kv.version == 1) != (kv.create_revision == kv.mod_revision):
            yield f"version and revisions are inconsistent: {kv}"


def check_prev_kv(record: WatchRecord, history: History) -> Iterator[str]:
    """Check that any `prev_kv` was requested and is correct. It may be absent because of compaction."""
    previous = {(_rev(event), _kv(event).key, event.type): event.prev_kv for event in history}
    for event in record.events():
        expected = previous.get((_rev(event), _kv(event).key, event.type))
        if event.prev_kv is not None and (not record.request.prev_kv or event.prev_kv != expected):
            yield f"prev_kv at revision {_rev(event)}: expected {expected}, received {event.prev_kv}"


CHECKS: Final[tuple[Check, ...]] = (
    check_filter,
    check_ordered,
    check_unique,
    check_atomic,
    check_bookmarkable,
    check_resumable,
    check_reliable,
    check_is_create,
    check_prev_kv,
)


def check_watch(record: WatchRecord, history: History) -> list[str]:
    """Run all checks and return the violations."""
    return [f"{check.__name__}: {wrong}" for check in CHECKS for wrong in check(record, history)]
