"""Writes the WAL with group commit: all records that arrive during one fsync share the next.

The event loop only collects the next batch. A thread writes and syncs it, however fast the disk is, because any fsync
can stall.

A new commit index is not worth an fsync (it is volatile in figure 3.1 of the Raft thesis) and is written with the next
entries. Configuration changes are the exception: see `wait_commit_durable`.
"""

from collections.abc import Callable, Iterable, Sequence
from functools import partial

import msgspec
import trio

from trioetcd.node.environment import RunBlocking
from trioetcd.raft.storage import MemoryStorage
from trioetcd.raft.types import APP_RESP, Entry, HardState, Message, Snapshot, SnapshotMetadata
from trioetcd.scheduling.waiters import Signal
from trioetcd.storage.snapshots import SnapshotFiles
from trioetcd.storage.wal import WalSnapshot, WriteAheadLog


class WalBatch(msgspec.Struct):
    """The records of one fsync, and the messages that must not be delivered before it."""

    local_snapshot: SnapshotMetadata | None = None
    received_snapshot: Snapshot | None = None
    entries: list[Entry] = msgspec.field(default_factory=list)
    must_sync: bool = False
    messages: dict[object, Message] = msgspec.field(default_factory=dict)

    def add_entries(self, entries: Sequence[Entry]) -> None:
        """Append entries, replacing any earlier leader's entries at or after their first index."""
        if self.entries:
            assert entries[0].index <= self.entries[-1].index + 1, f"the WAL would skip to entry {entries[0].index}"
            del self.entries[max(entries[0].index - self.entries[0].index, 0) :]
        self.entries += entries

    def hold(self, messages: Iterable[Message]) -> None:
        """Keep one message of each kind per recipient, which bounds the batch while the disk is stalled.

        Acknowledgements are cumulative, so the highest is kept. For other kinds, the latest message is kept.
        """
        for message in messages:
            kind = (message.type, message.to, message.term, message.reject, message.snapshot is None)
            held = self.messages.get(kind)
            if held is None or message.type is not APP_RESP or message.reject or message.index > held.index:
                self.messages[kind] = message


class WalWriter:
    """The only writer of the WAL while the member runs. Only the driver's task calls `persist`."""

    def __init__(
        self,
        *,
        wal: WriteAheadLog,
        snapshot_files: SnapshotFiles,
        raft_log: MemoryStorage,
        hard_state: HardState,
        work: Signal,
        stopwatch: Callable[[], float],
        observe_write: Callable[[float], None],
        observe_sync: Callable[[float], None],
    ) -> None:
        self._wal = wal
        self._snapshot_files = snapshot_files
        self._raft_log = raft_log
        self._work = work
        self._stopwatch = stopwatch
        self._observe_write = observe_write
        self._observe_sync = observe_sync
        self.hard_state = hard_state  # the core's latest; written with every batch
        self.pending: WalBatch | None = None
        self.writing: WalBatch | None = None
        self._durable_commit = hard_state.commit
        self._sync_seconds = 0.0
        self._commit_waiters = trio.lowlevel.ParkingLot()

    @property
    def is_idle(self) -> bool:
        return self.pending is None and self.writing is None

    def next_batch(self) -> WalBatch:
        if self.pending is None:
            self.pending = WalBatch()
        return self.pending

    def add(self, request: Message) -> None:
        """Add a STORAGE_APPEND that requires an fsync to the next batch."""
        batch = self.next_batch()
        batch.must_sync = True
        if request.snapshot is not None:
            batch.received_snapshot, batch.entries = request.snapshot, []
        if request.entries:
            batch.add_entries(request.entries)

    def mark_snapshot(self, metadata: SnapshotMetadata) -> None:
        """Record a local snapshot whose file is durable, and release the segments before it."""
        batch = self.next_batch()
        batch.local_snapshot, batch.must_sync = metadata, True
        self._work.set()

    async def wait_commit_durable(self, index: int) -> None:
        """Wait until a restart would know that the configuration change at `index` is committed.

        Otherwise the member could restart in the old configuration, whose quorum may no longer exist. A received
        snapshot must be durable too: the core already uses its configuration, and apply stores the core's.
        """
        while self._durable_commit < index or any(
            batch is not None and batch.received_snapshot is not None for batch in (self.pending, self.writing)
        ):
            self.next_batch().must_sync = True
            self._work.set()
            await self._commit_waiters.park()

    async def wait_durable(self) -> None:
        """Wait until everything that was added so far is durable, including the commit index and snapshot markers."""
        batch = self.next_batch()
        batch.must_sync = True
        self._work.set()
        while batch is self.pending or batch is self.writing:
            await self._commit_waiters.park()

    async def persist(self, run_in_thread: RunBlocking) -> WalBatch:
        """Make the pending batch durable and visible to the core, and return it. Raises `DiskFailure`."""
        assert self.writing is None, "the WAL has one writer"
        batch, self.pending = self.next_batch(), None
        if batch.must_sync:
            self.writing, hard_state = batch, self.hard_state
            assert hard_state.commit >= self._durable_commit, f"the commit index would go back to {hard_state.commit}"
            await run_in_thread(partial(self._write, batch, hard_state))
            self.writing, self._durable_commit = None, hard_state.commit
            self._observe_sync(self._sync_seconds)
            if batch.received_snapshot is not None:
                self._raft_log.apply_snapshot(batch.received_snapshot)
            self._raft_log.append(batch.entries)
            if self._commit_waiters:
                self._commit_waiters.unpark_all()
        return batch

    def _write(self, batch: WalBatch, hard_state: HardState) -> None:
        if batch.received_snapshot is not None:
            metadata = batch.received_snapshot.metadata
            self._snapshot_files.save(metadata)
            # A crash may keep this record and lose the next, so its commit index must not cover the entries.
            self._write_marker(metadata, hard_state._replace(commit=metadata.index))
        elif batch.local_snapshot is not None and batch.local_snapshot.index > self._wal.marker.index:
            self._write_marker(batch.local_snapshot, None)
        started = self._stopwatch()
        self._wal.append(hard_state, batch.entries)
        written = self._stopwatch()
        self._observe_write(written - started)
        self._wal.sync()
        self._sync_seconds = self._stopwatch() - written

    def _write_marker(self, metadata: SnapshotMetadata, hard_state: HardState | None) -> None:
        self._wal.append_marker(WalSnapshot(metadata.index, metadata.term, metadata.conf_state), hard_state=hard_state)
        self._wal.release_to(metadata.index)
