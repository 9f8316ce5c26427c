"""Applies committed entries to the state machine, in order, and wakes the tasks that wait for them.

The applier takes what is committed at the moment it wakes, up to a bound, and applies it as one batch: one engine
write, one pass over the waiters. Configuration changes and snapshots are applied by themselves, between batches.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

import trio

from trioetcd.node.consensus.disk import RunBlocking
from trioetcd.node.consensus.proposals import Proposals
from trioetcd.node.consensus.snapshotting import Snapshotter
from trioetcd.node.consensus.write_behind import WriteBehind
from trioetcd.node.membership import MembershipView
from trioetcd.node.parking import Signal
from trioetcd.node.reconfig.changes import Reconfiguration
from trioetcd.node.turns import run_slices
from trioetcd.raft import RawNode, decode_conf_change_entry
from trioetcd.raft.types import NO_NODE, NORMAL, ConfChange, ConfChangeType, Entry, SnapshotMetadata, make
from trioetcd.storage.machine import Committed, StateMachine, already_durable
from trioetcd.storage.mvcc.scan import Scanned

SLICE_ENTRIES_MAX: Final = 256
SLICE_BYTES_MAX: Final = 256 << 10
"""Limits of what is applied before other tasks get a turn: an entry may hold a thousand requests, and a log is replayed
as fast as it can be read. This is some thousands of small requests, tens of milliseconds."""

GROUP_ENTRIES: Final = 4
_GROUPED_BYTES_MAX: Final = 4096
"""A follower applies so many small entries as one batch, which saves it a tenth of the instructions of a lone put."""

SLOW_SECONDS: Final = 0.1
"""The time from which an apply counts as slow (etcd's `--experimental-warning-apply-duration`)."""

_OF_NOBODY: Final = ConfChange(ConfChangeType.UPDATE_NODE, NO_NODE)


class ApplierStatus(NamedTuple):
    """Progress of apply; `queued` counts entries committed but not applied, `waiting` the tasks that wait for one.

    `slow` counts the requests that took too long, with the others of their batch.
    """

    applied_index: int
    applied_term: int
    queued: int
    waiting: int
    slow: int


class Applier:
    """The only caller of `StateMachine.apply`."""

    def __init__(
        self,
        *,
        machine: StateMachine,
        raw_node: RawNode,
        work: Signal,
        proposals: Proposals,
        reconfiguration: Reconfiguration,
        snapshotter: Snapshotter,
        membership: MembershipView,
        wake_compactor: Callable[[], None],
        note_applied: Callable[[Sequence[Committed], int], None],
        engine_lock: trio.Lock,
        run_blocking: RunBlocking,
        clock: Callable[[], float],
        slow_seconds: float = SLOW_SECONDS,
        note_slow: Callable[[float, Sequence[Committed]], None] = lambda _, __: None,
    ) -> None:
        self._machine = machine
        self._raw_node = raw_node
        self._work = work
        self._proposals = proposals
        self._reconfiguration = reconfiguration
        self._snapshotter = snapshotter
        self._membership = membership
        self._wake_compactor = wake_compactor
        self._note_applied = note_applied
        self._engine_lock = engine_lock
        self.write_behind = WriteBehind(
            machine=machine, run_blocking=run_blocking, clock=clock, note_written=self._moved
        )
        self._clock = clock
        self._slow = 0
        self._slow_seconds = slow_seconds or math.inf
        self._note_slow = note_slow
        self._queue: deque[Entry | SnapshotMetadata] = deque()
        self._deferred: list[Entry] = []  # by `defer`; the queue is empty while there are any
        self._large: Committed | None = None  # the head of the queue, where that is for `_apply_large`
        self._queued = Signal()
        self._applied_waiters: list[tuple[int, Callable[[], None]]] = []
        self.applied_index = machine.applied.index  # <= what the driver submitted; moved only here
        self.applied_term = machine.applied.term

    @property
    def is_idle(self) -> bool:
        """True if everything that was submitted is applied."""
        return not self._queue and not self._deferred

    def submit(self, entries: Sequence[Entry], wait_durable: Callable[[], None] = already_durable) -> None:
        """Take committed entries, the next in order. A slice of them is applied at once when nothing is before them.

        So the requests of a round are answered before the next round's sync, without a turn of the scheduler in
        between. The rest, and entries that are not normal ones, are left to `run`. `wait_durable` is for entries not
        yet synced: it is called once, after the slice is applied and before any result is visible.
        """
        if self._deferred:
            entries, self._deferred = [*self._deferred, *entries], []
        if not self._queue and len(entries) == 1 and (run := self._take_alone(entries[0])) is not None:
            self._apply_now(run, len(entries[0].data), wait_durable)
            self._moved()
            return
        is_next = not self._queue
        self._queue.extend(entries)
        if is_next and entries[0].type is NORMAL:
            self._apply_run(wait_durable)
            self._moved()
        else:
            wait_durable()
        if self._queue:
            self._proposals.note_unapplied(len(self._queue))
            self._queued.set()

    def defer(self, entries: Sequence[Entry]) -> None:
        """As `submit`, when the commit of the next entry is about to follow: a small one may wait for that.

        Not if a write, a linearizable read or a watcher waits here. To all else, such as a serializable read or a new
        watch, this follower lags by some milliseconds more; by a tick if the leader falls silent (`queue_deferred`).
        """
        is_watched = self._machine.watch_hub.has_synced or self._machine.v2.watchers
        is_awaited = is_watched or self._applied_waiters or self._proposals.is_any_in_flight
        is_small = len(entries) == 1 and len(entries[0].data) <= _GROUPED_BYTES_MAX
        if is_small and not is_awaited and not self._queue and len(self._deferred) + 1 < GROUP_ENTRIES:
            self._deferred += entries
        else:
            self.submit(entries)

    def queue_deferred(self) -> None:
        """Let `run` apply what `defer` has kept."""
        if self._deferred:
            self._queue.extend(self._deferred)
            self._deferred = []
            self._queued.set()

    def install(self, metadata: SnapshotMetadata) -> None:
        """Take a received snapshot, to be installed when everything before it is applied."""
        self.queue_deferred()
        self._queue.append(metadata)
        self._queued.set()

    async def wait_applied(self, index: int) -> None:
        """Return once `index` is applied; at once if it already is (still a checkpoint)."""
        if self.applied_index >= index:
            await trio.lowlevel.checkpoint()
            return
        is_applied = trio.Event()
        waiter = (index, is_applied.set)
        self.when_applied(*waiter)
        try:
            await is_applied.wait()
        except trio.Cancelled:
            if waiter in self._applied_waiters:  # not when it was applied just now
                self._applied_waiters.remove(waiter)
            raise

    def when_applied(self, index: int, call: Callable[[], None]) -> None:
        """Have `call` called once `index`, which is not applied yet, has been applied."""
        self._applied_waiters.append((index, call))
        self.queue_deferred()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Apply until cancelled. An error of the engine ends it, and with it the member."""
        task_status.started()
        while True:
            await self._queued.wait()
            while self._queue:
                head = self._queue[0]
                if isinstance(head, SnapshotMetadata):
                    scanned = await run_slices(self._snapshotter.scan(head))
                    await self.write_behind.wait_written()
                    async with self._engine_lock:  # the engine is closed for it, and no thread may be working on it
                        self._install(head, scanned)
                elif self._large is not None:
                    await self._apply_large(self._large)
                else:
                    self._apply_slice()
                self._proposals.note_unapplied(len(self._queue))
                if self._queue:
                    await trio.lowlevel.checkpoint()

    def _apply_slice(self) -> None:
        """Apply the head of the queue: a run of normal entries, or one configuration change or snapshot."""
        head = self._queue[0]
        assert isinstance(head, Entry), "a snapshot waits for the engine's lock"
        if head.type is NORMAL:
            self._apply_run()
        else:
            self._queue.popleft()
            self._apply_conf_change(head)
        self._moved()

    async def _apply_large(self, entry: Committed) -> None:
        """Apply an entry that deletes very many keys; `write_behind` has the rest of the work."""
        await self.write_behind.wait_room()
        started = self._clock()
        for _ in self._machine.apply_in_slices(entry, tell=self._proposals.resolve):
            await trio.lowlevel.checkpoint()
        self.write_behind.begin()
        self._large = None
        head = self._queue.popleft()
        assert isinstance(head, Entry), "a snapshot is not large"
        self._note([entry], len(head.data), started)
        self._moved()

    def _take_alone(self, entry: Entry) -> list[Committed] | None:
        """An entry that is applied at once, as a lone write is; None if it is for the queue."""
        term, index, kind, data = entry
        if kind is not NORMAL or not data:
            return None
        proposal = self._proposals.proposal_of(data)
        return None if self._machine.is_large(proposal) else [make(Committed, (index, term, proposal))]

    def _apply_run(self, wait_durable: Callable[[], None] = already_durable) -> None:
        """Apply the run of normal entries that the queue begins with, up to a large one."""
        queue = self._queue
        run: list[Committed] = []
        size_bytes = 0
        while queue and len(run) < SLICE_ENTRIES_MAX and size_bytes < SLICE_BYTES_MAX:
            entry = queue[0]
            if not isinstance(entry, Entry) or entry.type is not NORMAL:
                break
            term, index, _, data = entry
            proposal = self._proposals.proposal_of(data) if data else None
            committed = make(Committed, (index, term, proposal))
            if proposal is not None and self._machine.is_large(proposal):
                if not run:
                    self._large = committed
                break
            queue.popleft()
            size_bytes += len(data)
            run.append(committed)
        if run:
            self._apply_now(run, size_bytes, wait_durable)
        else:
            wait_durable()

    def _apply_now(self, run: Sequence[Committed], size_bytes: int, wait_durable: Callable[[], None]) -> None:
        started = self._clock()
        self._machine.apply(run, self._proposals.resolve, wait_durable)
        self._note(run, size_bytes, started)

    def _note(self, run: Sequence[Committed], size_bytes: int, started: float) -> None:
        """Tell of entries that were applied, and of the time that took if it was long."""
        if (seconds := self._clock() - started) > self._slow_seconds:
            self._slow += sum(len(one.proposal.requests) for one in run if one.proposal is not None)
            self._note_slow(seconds, run)
        self._note_applied(run, size_bytes)

    def _apply_conf_change(self, entry: Entry) -> None:
        change = decode_conf_change_entry(entry)
        refusal = self._machine.members.check(change)
        # The core has to hear of a refused change too, here without a member, before it accepts the next one.
        conf_state = self._raw_node.apply_conf_change(change if refusal is None else _OF_NOBODY)
        outcome = self._machine.apply_conf_change(
            index=entry.index, term=entry.term, change=change, conf_state=conf_state, refusal=refusal
        )
        self._work.set()  # the core may have something to send in the new configuration
        self._membership.changed()
        self._reconfiguration.applied(outcome)

    def _install(self, metadata: SnapshotMetadata, scanned: Scanned) -> None:
        self._snapshotter.install(metadata, scanned)
        self._queue.popleft()
        self._membership.changed()
        self._reconfiguration.installed()
        self._moved()

    def _moved(self) -> None:
        """Publish the applied index, and wake or begin what waited for it: readers, a compaction, a snapshot."""
        self.applied_index, self.applied_term, _ = self._machine.applied
        if self._applied_waiters:
            applied = [one for one in self._applied_waiters if one[0] <= self.applied_index]
            self._applied_waiters = [one for one in self._applied_waiters if one[0] > self.applied_index]
            for _, call in applied:
                call()
        if self._machine.store.compaction.is_pending:
            self._wake_compactor()
        self._snapshotter.begin_if_due()

    def status(self) -> ApplierStatus:
        """Return the progress of apply."""
        position = self._machine.applied
        queued = len(self._queue) + len(self._deferred)
        return ApplierStatus(position.index, position.term, queued, len(self._applied_waiters), self._slow)
