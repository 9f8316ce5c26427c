"""A mapping that follows a key range: read once at one revision, then kept up to date by a watch.

    read at revision R -> watch from R + 1 -> apply each revision's events atomically
         ^                                          |
         +--- compaction, or a broken connection ---+

The mapping always equals the server's state at `revision`, although it may lag. The range is read again after a broken
connection because the cluster may have been restored from a backup, which revision numbers do not always reveal.
"""

# ruff: noqa: SLF001 # the classes of this module maintain one mirror together

from __future__ import annotations

import math
import threading
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager
from functools import partial
from random import Random

import trio

from trioetcd.api import messages as m
from trioetcd.client.backoff import Backoff
from trioetcd.client.blocks import Closed, acquire_thread_lock, background, beside
from trioetcd.client.core.keys import Text, TextMapping, to_bytes
from trioetcd.client.core.scan import Scan
from trioetcd.client.core.watch import Watch
from trioetcd.client.errors import Compacted, DeadlineExceeded, FutureRevision, Unavailable

Schedule = Callable[[Callable[[], None]], object]


class Contents(TextMapping):
    """The keys and values of a range at one revision. A single read never sees part of an update, in any thread."""

    def __init__(self, pairs: dict[bytes, m.KeyValue], revision: int) -> None:
        self.revision = revision
        """The cluster revision that the mapping reflects."""
        self._pairs = pairs
        self._lock = threading.RLock()
        self._replicas: list[tuple[Contents, Schedule]] = []
        self._unfinished: tuple[Mapping[bytes, m.KeyValue | None], int] | None = None  # a fork may interrupt an update

    def __getitem__(self, key: Text) -> bytes:
        return self.pair(key).value

    def __contains__(self, key: object) -> bool:
        with self._lock:
            return isinstance(key, str | bytes) and to_bytes(key) in self._pairs

    def __iter__(self) -> Iterator[bytes]:
        with self._lock:
            return iter([*self._pairs])

    def __len__(self) -> int:
        with self._lock:
            return len(self._pairs)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} of {len(self)} keys at revision {self.revision}>"

    def pair(self, key: Text) -> m.KeyValue:
        """Return a key with its revisions, version and lease. Raises KeyError."""
        with self._lock:
            return self._pairs[to_bytes(key)]

    def snapshot(self) -> Contents:
        """Return a copy that stays at the current revision."""
        with self._lock:
            return Contents(self._pairs.copy(), self.revision)

    def replicate(self, schedule: Schedule) -> Contents:
        """Return a copy whose updates are passed to `schedule`, to be run in another thread's event loop."""
        with self._lock:
            replica = self.snapshot()
            self._replicas.append((replica, schedule))
            return replica

    def _update(self, changes: Mapping[bytes, m.KeyValue | None], revision: int) -> None:
        with self._lock:
            self._unfinished = changes, revision
            for key, pair in changes.items():
                if pair is None:
                    self._pairs.pop(key, None)
                else:
                    self._pairs[key] = pair
            self.revision, self._unfinished = revision, None
            for replica, schedule in self._replicas:
                schedule(partial(Contents._update, replica, changes, revision))


class Mirror(Contents):
    """A read-only mapping that follows a key range; created by `Client.mirror`. Keys may be given as text."""

    def __init__(self) -> None:
        super().__init__({}, 0)
        self._changed = trio.Event()
        self._rollbacks = 0
        self._rolled_back_from = 0
        self._end: Exception | None = None  # the error that stopped the mirror, or Closed
        self._is_following = False
        self._seconds_since_contact: Callable[[], float] = lambda: math.inf

    @property
    def is_stale(self) -> bool:
        """True while the mirror is not following the cluster: from a broken connection until it has reloaded."""
        return not self._is_following

    @property
    def seconds_since_contact(self) -> float:
        """The time since the mirror was last known to be following the cluster.

        A connection without changes is checked about every 10 seconds, so a healthy mirror can report that much.
        """
        return self._seconds_since_contact()

    def changes(self) -> Changes:
        """Yield the current revision, and again after each change: `async for revision in mirror.changes()`.

        Changes that arrive while the loop body runs are reported as one. The iteration ends when the mirror's
        block exits.
        """
        return Changes(self)

    async def wait_changed(self, since: int | None = None) -> int:
        """Wait for a change after revision `since` (default: the current one), and return the new revision.

        A restore of the cluster also counts as a change. The returned revision may then be lower than `since`.
        Raises RuntimeError if the mirror's block exits first.
        """
        seen = self.revision if since is None else since  # before the checkpoint, during which a change may arrive
        rollbacks = self._rollbacks
        await trio.lowlevel.checkpoint()
        if not self.revision < seen == self._rolled_back_from:
            while self.revision <= seen and self._rollbacks == rollbacks:
                if self._end is not None:
                    raise self._end
                await self._changed.wait()
        return self.revision

    def replace(self, pairs: dict[bytes, m.KeyValue], revision: int) -> None:
        """Replace the contents with the result of a full read."""
        if pairs == self._pairs and 0 < self.revision <= revision:
            return
        if revision <= self.revision:
            self._rollbacks += 1
            self._rolled_back_from = self.revision
        self._update(dict.fromkeys(self._pairs) | pairs, revision)

    def apply(self, events: list[m.Event]) -> None:
        """Apply the events of one revision."""
        if events and (last := events[-1].kv) is not None:
            self._update({event.key: None if event.is_delete else event.kv for event in events}, last.mod_revision)

    def closed_copy(self) -> Mirror:
        """Return a stale copy. This takes no lock, so it works in a forked child."""
        copy = Mirror()
        copy._inherit(self)
        copy._stop(Closed("this mirror is closed"))
        return copy

    def _inherit(self, parent: Mirror) -> None:
        self._pairs, self.revision = parent._pairs.copy(), parent.revision
        if parent._unfinished is not None:
            self._update(*parent._unfinished)
        self._seconds_since_contact = parent._seconds_since_contact

    def _update(self, changes: Mapping[bytes, m.KeyValue | None], revision: int) -> None:
        super()._update(changes, revision)
        self._changed.set()
        self._changed = trio.Event()

    def _stop(self, end: Exception) -> None:
        self._end = self._end or end
        self._changed.set()


class Changes:
    """The iterator returned by `Mirror.changes`."""

    def __init__(self, mirror: Mirror) -> None:
        self._mirror = mirror
        self._next_change = trio.Event()
        self._next_change.set()

    def __aiter__(self) -> Changes:
        return self

    async def __anext__(self) -> int:
        await self._next_change.wait()
        if (end := self._mirror._end) is not None:
            raise StopAsyncIteration if isinstance(end, Closed) else end
        self._next_change = self._mirror._changed
        return self._mirror.revision


class Follower:
    """Fills a mirror and keeps it up to date during an `async with` block."""

    def __init__(
        self,
        *,
        read: Callable[[], Scan],
        watch: Callable[[int], AbstractAsyncContextManager[Watch]],
        random: Random,
        seconds_since_contact: Callable[[], float] = lambda: math.inf,
    ) -> None:
        self._read = read
        self._watch = watch
        self._backoff = Backoff(random)
        self._seconds_since_contact = seconds_since_contact

    @asynccontextmanager
    async def open(self) -> AsyncIterator[Mirror]:
        """Enter the block once the range is loaded."""
        mirror = Mirror()
        try:
            async with beside(partial(self._follow, mirror)):
                yield mirror
        finally:
            mirror._stop(Closed("this mirror is closed"))

    @asynccontextmanager
    async def resume(self, parent: Mirror, seconds: float) -> AsyncIterator[Mirror]:
        """Start with the contents that a forked child has inherited, and wait up to `seconds` for current ones."""
        mirror, loaded = Mirror(), trio.Event()
        mirror._inherit(parent)

        async def follow() -> None:
            await nursery.start(self._follow, mirror)
            loaded.set()

        try:
            async with background() as nursery:
                nursery.start_soon(follow)
                with trio.move_on_after(seconds):
                    await loaded.wait()
                yield mirror
        finally:
            mirror._stop(Closed("this mirror is closed"))

    async def _follow(self, mirror: Mirror, *, task_status: trio.TaskStatus[None]) -> None:
        while True:
            scan = self._read()
            try:
                pairs = {pair.key: pair async for pair in scan}
                async with self._watch(scan.revision + 1) as events:
                    events.reconnects = False
                    await _change(mirror, partial(mirror.replace, pairs, scan.revision))
                    with self._following(mirror):
                        task_status.started()
                        task_status = trio.TASK_STATUS_IGNORED
                        async for revision in events.revisions():
                            await _change(mirror, partial(mirror.apply, revision))
                            self._backoff.reset()
            except (Compacted, FutureRevision):
                continue  # the next read includes whatever was missed
            except (Unavailable, DeadlineExceeded):
                if not mirror.revision:
                    raise
                await trio.sleep(self._backoff.next_seconds())
            except Exception as error:
                mirror._stop(error)
                raise

    @contextmanager
    def _following(self, mirror: Mirror) -> Iterator[None]:
        mirror._is_following, mirror._seconds_since_contact = True, self._seconds_since_contact
        try:
            yield
        finally:
            now = trio.lowlevel.current_clock().current_time
            contact_at = now() - self._seconds_since_contact()
            mirror._is_following, mirror._seconds_since_contact = False, lambda: now() - contact_at


async def _change(mirror: Mirror, change: Callable[[], None]) -> None:
    await acquire_thread_lock(mirror._lock)
    try:
        change()
    finally:
        mirror._lock.release()
