"""Watching: each watcher gets every change of its keys once, in order, and whole revisions at a time.

    publish --> queue of the stream --> take       a synced watcher hears of changes as they are applied
      |
      +-- queue full: the watcher is unsynced from that revision on; `catch_up` reads the store for it, in slices,
          whenever its stream has room, until there is nothing it has not seen; then it is synced again;
          so are those that keep up, but could not be told at once without holding up everybody: beyond some thousand
          that a change is for, and all that a large deletion is for

So a slow reader costs a bounded queue, not memory without end, and misses nothing; unless compaction passes the place
where it is: then it is canceled, and told the compact revision. Those that keep up are never canceled: history stays
until they have it. A watcher that starts in the past begins unsynced, one that starts in the future waits among the
synced ones, and hears of nothing before its start.

Everything here is synchronous, and called between batches. etcd's rules are those of its mvcc watchable store and watch
server; where 3.5.1 has bugs that later releases fixed, the fix is followed (progress before a future start, deletions
at the compact revision).
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Sequence
from itertools import islice
from typing import Final, NamedTuple

from trioetcd.api import messages as m
from trioetcd.storage.mvcc.deletion import PendingDeletion
from trioetcd.storage.mvcc.records import decode_record, key_of
from trioetcd.storage.mvcc.revision import MAIN_SHIFT, main_of, revision_of_record
from trioetcd.storage.mvcc.versions import Change, Versions
from trioetcd.storage.mvcc.watch_delivery import SharedEvent, WatchDelivery
from trioetcd.storage.mvcc.watcher import Receiver, Watcher, WatcherSet

INVALID_ID: Final = -1
"""The watch ID of answers that are about no watcher, or about all of the stream's."""

_WATCHERS_A_SLICE: Final = 512
_TOLD_AT_ONCE_MAX: Final = 1_000
"""Watchers that are told of changes in the turn in which these are applied, at some 10 microseconds each."""
_CHANGES_A_SLICE: Final = 1_000
"""As many revisions as etcd tells in one response."""
_BYTES_A_SLICE: Final = 10 << 20
_PREFERRED_BYTES: Final = 1 << 20
_FEW_EVENTS: Final = 32
"""A slice of history ends early once its events reach both this size and this number, because sending makes several
copies of it. A few large values are still delivered together, as they are by etcd."""
_CHANGES_A_STEP: Final = 500
_BYTES_A_STEP: Final = 4 << 20

PREVIOUS_BYTES_MAX: Final = 256 << 20
"""Limit on the previous values of one revision, which is delivered as a whole. One small deletion could otherwise load
the entire database on every member. A watcher that needs more is canceled as compacted, so its client lists again."""


class WatchStatus(NamedTuple):
    """Number of watchers and streams, for metrics."""

    streams: int
    watchers: int
    unsynced: int
    events_pending: int
    events_sent: int


class WatchHub:
    """All streams and watchers of a member."""

    def __init__(self, *, store: Versions) -> None:
        self._follow(store)
        self._streams: dict[Receiver, None] = {}
        self._synced = WatcherSet()
        self._unsynced: dict[Watcher, None] = {}  # in the order in which they are served
        self._punctual: dict[Watcher, None] = {}  # of those, the ones that keep up with reading: served first
        self._progress_requested: dict[Receiver, None] = {}
        self.events_sent = 0  # handed to those who send, since the start
        self.wake: Callable[[], None] = _ignore
        """Called when `catch_up` has something to do that it did not have before."""

    def _follow(self, store: Versions) -> None:
        self._store = store
        store.compaction.is_awaited = self._awaits_history

    @property
    def store(self) -> Versions:
        """The store that past events are read from."""
        return self._store

    @property
    def has_synced(self) -> bool:
        """True if any watcher is told of changes as they are applied."""
        return self._synced.has_any

    @property
    def has_unsynced(self) -> bool:
        """True if any watcher is behind (its stream may have no room for it yet)."""
        return bool(self._unsynced)

    def status(self) -> WatchStatus:
        """Count the watchers and streams."""
        watchers = sum(stream.watcher_count for stream in self._streams)
        pending = sum(stream.events_pending for stream in self._streams)
        return WatchStatus(len(self._streams), watchers, len(self._unsynced), pending, self.events_sent)

    # -- streams come and go

    def add_stream(self, stream: Receiver) -> None:
        """Add a stream."""
        self._streams[stream] = None

    def remove_stream(self, stream: Receiver) -> None:
        """Remove a closed stream, which has no watchers any more."""
        self._streams.pop(stream, None)
        self._progress_requested.pop(stream, None)

    def add(self, watcher: Watcher) -> None:
        """Add a watcher, which gets the changes from its `next_revision` on."""
        if watcher.next_revision > self._store.revision:
            self._synced.add(watcher)
        else:
            self._unsync(watcher)

    def remove(self, watcher: Watcher) -> None:
        """Remove a watcher."""
        self._punctual.pop(watcher, None)
        if watcher in self._unsynced:
            del self._unsynced[watcher]
        else:
            self._synced.remove(watcher)

    def is_synced(self, watcher: Watcher) -> bool:
        """True if the watcher's stream has, or holds in its queue, all that it wants up to now."""
        return watcher not in self._unsynced

    def _unsync(self, watcher: Watcher) -> None:
        self._unsynced[watcher] = None
        if watcher.stream.has_room:
            self.wake()

    # -- the present

    def publish(self, changes: Sequence[Change]) -> None:
        """Tell the synced watchers of changes that have just been written; several revisions may come at once."""
        if self._synced:
            matched, has_all_previous = self._match(changes)
            for number, (watcher, events) in enumerate(matched.items()):
                admits = watcher.stream.admits(events)
                if admits and number < _TOLD_AT_ONCE_MAX and (has_all_previous or not watcher.prev_kv):
                    watcher.stream.push_events(watcher, events, self._store.revision)
                else:
                    self._synced.remove(watcher)
                    watcher.next_revision = events[0].mod_revision
                    if admits:
                        self._punctual[watcher] = None
                    self._unsync(watcher)
        if self._progress_requested:
            self._answer_progress()

    def leave_to_store(self, revision: int, deletions: Sequence[PendingDeletion]) -> None:
        """From this revision on, serve watchers of any of these keys from the store, once the deletions are finished.

        So nobody needs a change object for each of a million keys.
        """
        for stream in self._streams:
            for watcher in stream.watchers():
                if watcher in self._unsynced or watcher.next_revision > self._store.revision:
                    continue
                end = watcher.key + b"\0" if watcher.is_exact else watcher.range_end
                if any(one.touches(watcher.key, end) for one in deletions):
                    self._synced.remove(watcher)
                    watcher.next_revision = max(watcher.next_revision, revision)
                    self._unsynced[watcher] = self._punctual[watcher] = None

    def _awaits_history(self) -> bool:
        """True if a compaction has to wait for watchers that keep up with reading, and have yet to hear of changes.

        Once it need not, those that are left are behind as any others, and it may cancel them.
        """
        if any(watcher.stream.has_room for watcher in self._punctual):
            return True
        self._punctual.clear()
        return False

    def written(self) -> None:
        """The engine has more of the store's revisions than before, if not all."""
        if self._unsynced:
            self.wake()

    def _match(self, changes: Sequence[Change]) -> tuple[dict[Watcher, list[SharedEvent]], bool]:
        """Return each watcher's events, and whether the previous values that they need fit into one step."""
        matched: dict[Watcher, list[SharedEvent]] = {}
        watchers_of = self._synced.of
        bytes_left = _BYTES_A_SLICE
        for kv, previous in changes:
            shared: SharedEvent | None = None
            for watcher in watchers_of(kv.key):
                if kv.mod_revision < watcher.next_revision or not watcher.wants(kv):
                    continue
                if shared is None:
                    shared = SharedEvent(kv)
                if watcher.prev_kv and shared.prev_kv is None and bytes_left > 0:
                    bytes_left -= shared.set_previous(self._previous(kv, previous))
                matched.setdefault(watcher, []).append(shared)
        return matched, bytes_left > 0

    def _previous(self, kv: m.KeyValue, previous: int) -> m.KeyValue | None:
        """The version before the revision of the change: not before the change, if its request made another."""
        if kv.create_revision == kv.mod_revision:
            return None
        if main_of(previous) < kv.mod_revision:
            return self._store.load(previous)
        return self._previous_in_store(kv)

    def _previous_in_store(self, kv: m.KeyValue) -> m.KeyValue | None:
        before, store = kv.mod_revision - 1, self._store
        kept = store.compaction.kept_revision if self._punctual else store.compact_revision
        if kv.create_revision == kv.mod_revision or before < kept:
            return None
        return self._store.get_at(kv.key, before)

    # -- the past

    def catch_up_steps(self, limit: int = _CHANGES_A_SLICE) -> Generator[None, None, bool]:
        """Serve some unsynced watchers some `limit` changes from the store; return whether more can be done at once.

        What a watcher wants of them is one response. Those of one revision are always delivered together, however many
        they are. Watchers whose streams have no room wait; `wake` is called when one has.
        """
        yield from self._cancel_compacted()
        ready = self._ready(self._punctual) or self._ready(self._unsynced)
        if not ready:
            return False
        first = min(watcher.next_revision for watcher in ready)
        replay, newest = _Replay(ready, self._previous_in_store), self._store.written_revision
        last = (yield from replay.read(self._store.records(max(first, 0), newest), limit)) or newest
        self._deliver(replay)
        for watcher in ready:
            if watcher not in self._unsynced:
                continue  # it ended between two steps
            reached = replay.stops.get(watcher.stream, last + 1)
            watcher.next_revision = max(watcher.next_revision, reached)
            del self._unsynced[watcher]
            if watcher.next_revision > self._store.revision:
                self._punctual.pop(watcher, None)
                self._synced.add(watcher)
            else:
                self._unsynced[watcher] = None  # at the end: everyone has a turn
        if self._progress_requested:
            self._answer_progress()
        return any(map(self._is_ready, self._unsynced))

    def _is_ready(self, watcher: Watcher) -> bool:
        """True if there is something for a watcher, and room. Of a large deletion, `written` will tell."""
        return watcher.stream.has_room and watcher.next_revision <= self._store.written_revision

    def _ready(self, watchers: Iterable[Watcher]) -> list[Watcher]:
        return list(islice(filter(self._is_ready, watchers), _WATCHERS_A_SLICE))

    def _cancel_compacted(self) -> Generator[None, None, None]:
        """Cancel the watchers whose next revision is compacted."""
        while True:
            compacted = self._store.compact_revision
            late = (one for one in self._unsynced if one.next_revision < compacted and one not in self._punctual)
            behind = list(islice(late, _WATCHERS_A_SLICE))
            for watcher in behind:
                watcher.stream.cancel_compacted(watcher, compacted)
            if len(behind) < _WATCHERS_A_SLICE:
                return
            yield

    def _deliver(self, replay: _Replay) -> None:
        for watcher, events in replay.events.items():
            if events and watcher in self._unsynced:  # otherwise it was canceled between two steps
                watcher.stream.push_events(watcher, events, self._store.revision)
        for watcher, revision in replay.oversized.items():
            if watcher in self._unsynced:
                reason = f"etcdserver: the previous values of revision {revision} exceed {PREVIOUS_BYTES_MAX} bytes"
                watcher.stream.cancel_compacted(watcher, revision + 1, reason)

    # -- progress

    def request_progress(self, stream: Receiver) -> None:
        """Tell the stream how far its watchers are, as soon as all of them are there."""
        self._progress_requested[stream] = None
        self._answer_progress()

    def notify_progress(self) -> Generator[None, None, None]:
        """Let every stream tell the watchers that asked for it, and were idle, how far they are."""
        watchers = 0
        for stream in tuple(self._streams):
            if stream in self._streams:  # else it ended between two steps
                stream.notify_progress()
                watchers += stream.watcher_count
            if watchers >= _WATCHERS_A_SLICE:
                watchers = 0
                yield

    def _answer_progress(self) -> None:
        for stream in [one for one in self._progress_requested if one.is_up_to_date]:
            del self._progress_requested[stream]
            stream.push(WatchDelivery(INVALID_ID, self._store.revision))

    # -- another store

    def rebind(self, store: Versions, former_revision: int = 0) -> None:
        """Go on with a store installed from a snapshot, which is not older than the one before.

        Everyone who was synced has heard of everything up to the old store's revision, and is unsynced from there on.
        """
        former_revision = former_revision or self._store.revision  # given if the same store has skipped revisions
        self._follow(store)
        self._punctual.clear()  # the new store may be compacted further than they have come
        self._synced = WatcherSet()
        for stream in self._streams:
            for watcher in stream.watchers():
                if watcher not in self._unsynced:
                    watcher.next_revision = max(watcher.next_revision, former_revision + 1)
                    self.add(watcher)
        if self._unsynced:
            self.wake()


class _Replay:
    """Distributes one slice of history among unsynced watchers."""

    def __init__(self, watchers: list[Watcher], previous_of: Callable[[m.KeyValue], m.KeyValue | None]) -> None:
        self._watchers = WatcherSet(watchers)
        self._previous_of = previous_of
        self._room = {watcher.stream: watcher.stream.room() for watcher in watchers}
        self._revision = 0
        self._previous_bytes = 0  # loaded for that revision
        self._event_count = self._event_bytes = 0
        self.events: dict[Watcher, list[SharedEvent]] = {watcher: [] for watcher in watchers}
        self.stops: dict[Receiver, int] = {}  # the first revision that does not fit into a stream's queue
        self.oversized: dict[Watcher, int] = {}  # the revision that exceeded PREVIOUS_BYTES_MAX

    def read(self, records: Iterable[tuple[bytes, bytes]], limit: int) -> Generator[None, None, int | None]:
        """Read whole revisions, up to about `limit` records. Return the last revision read, or None if none remain."""
        read_bytes = step_bytes = 0
        for number, (engine_key, record) in enumerate(records, 1):
            revision = revision_of_record(engine_key) >> MAIN_SHIFT
            if revision != self._revision:
                has_enough = self._event_bytes >= _PREFERRED_BYTES and self._event_count >= _FEW_EVENTS
                if has_enough or number > limit or read_bytes >= _BYTES_A_SLICE:
                    return self._revision
                self._revision, self._previous_bytes = revision, 0
            if watchers := self._watchers.of(key_of(record)):
                loaded_bytes = self._add(decode_record(record), watchers)
                self._previous_bytes += loaded_bytes
                step_bytes += loaded_bytes
            read_bytes += len(record)
            step_bytes += len(record)
            if not number % _CHANGES_A_STEP or step_bytes >= _BYTES_A_STEP:
                step_bytes = 0
                yield
        return None

    def _add(self, kv: m.KeyValue, watchers: list[Watcher]) -> int:
        """Give a change to the watchers that want it, and return the size of the previous value loaded for them."""
        revision, loaded_bytes = kv.mod_revision, 0
        shared: SharedEvent | None = None
        for watcher in watchers:
            stream = watcher.stream
            if not watcher.next_revision <= revision < self.stops.get(stream, revision + 1) or not watcher.wants(kv):
                continue
            if shared is None:
                shared = SharedEvent(kv)
            if watcher.prev_kv and shared.prev_kv is None and kv.create_revision != revision:
                if self._previous_bytes > PREVIOUS_BYTES_MAX:
                    self._give_up(watcher)
                    continue
                loaded_bytes = shared.set_previous(self._previous_of(kv))
            self.events[watcher].append(shared)
            if not self._room[stream].take(shared):
                self.stops[stream] = revision + 1
        if shared is not None:
            self._event_count += 1
            self._event_bytes += shared.size_bytes
        return loaded_bytes

    def _give_up(self, watcher: Watcher) -> None:
        self._watchers.remove(watcher)
        self.oversized[watcher] = self._revision
        self.events[watcher] = [event for event in self.events[watcher] if event.mod_revision < self._revision]


def _ignore() -> None:
    """No task catches up yet."""
