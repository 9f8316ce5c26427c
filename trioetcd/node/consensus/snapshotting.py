"""Snapshots of this member's state: taken by count, sent to a member that is too far behind, received from a leader.

The state is the engine itself. A snapshot *file* only says up to which entry the engine stands for the log, so that
the log before it may be released; a snapshot that is *sent* is a consistent view of the engine at its own applied
index; one that is *received* is built as an engine aside and swapped in whole:

    built aside, verified, synced --> snapshot file, marker in the WAL --> swapped in, state rebuilt from it

A crash between any two steps is put right at the next start (`node/startup/bootstrap.py`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import replace

import trio

from trioetcd.log import Logger
from trioetcd.node.consensus.wal_writer import WalWriter
from trioetcd.node.environment import RunBlocking
from trioetcd.node.parking import Signal
from trioetcd.raft.storage import MemoryStorage
from trioetcd.raft.types import Message, Snapshot, SnapshotMetadata
from trioetcd.storage.engine import View
from trioetcd.storage.engine.folder import EngineFolder, Receiver
from trioetcd.storage.engine.transfer import write_engine
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.mvcc.scan import Scanned
from trioetcd.storage.mvcc.slices import Steps
from trioetcd.storage.snapshots import SnapshotFiles


class OutgoingSnapshot:
    """A view of the engine on its way to another member."""

    def __init__(self, *, message: Message, view: View) -> None:
        self.message = message
        self._view = view

    def chunks(self) -> Iterator[bytes]:
        """The engine in framed, checksummed slices."""
        return write_engine(self._view)

    def close(self) -> None:
        """Close the view."""
        self._view.close()


class Snapshotter:
    """Takes, sends, receives and installs snapshots."""

    def __init__(
        self,
        *,
        engine_folder: EngineFolder,
        files: SnapshotFiles,
        wal_writer: WalWriter,
        raft_log: MemoryStorage,
        machine: StateMachine,
        snapshot_count: int,
        catchup_entries: int,
        log_bytes_max: int,
        engine_lock: trio.Lock,
        run_blocking: RunBlocking,
        clock: Callable[[], float],
        observe: Callable[[float], None],
        log: Logger,
    ) -> None:
        """`observe` is told the seconds that each snapshot of this member took."""
        self._engine_folder = engine_folder
        self._files = files
        self._wal_writer = wal_writer
        self._raft_log = raft_log
        self._machine = machine
        self._snapshot_count = snapshot_count
        self._catchup_entries = catchup_entries
        # etcd counts only entries, but here one entry may hold a thousand requests, so bytes trigger snapshots too.
        self._catchup_bytes = log_bytes_max // 3  # kept after a snapshot for slow followers
        self._snapshot_bytes = log_bytes_max - self._catchup_bytes  # log growth that triggers the next snapshot
        self._log_bytes = 0  # left in memory behind that snapshot
        self._engine_lock = engine_lock
        self._run_blocking = run_blocking
        self._clock = clock
        self._observe = observe
        self._log = log
        self._wanted = Signal()

    def begin_if_due(self) -> None:
        """Wake `run` if a snapshot is due. The applier calls this after each batch."""
        if self.is_due:
            self._wanted.set()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Make each snapshot that is due durable, in a thread, until cancelled: its syncs would block the loop.

        The engine's own log is not synced write by write. So before the entries that could redo its tail are given up,
        a barrier makes all of it durable, up to the snapshot's index.
        """
        task_status.started()
        while True:
            await self._wanted.wait()
            # A snapshot of the leader would put another engine in the place of this one. One that came first may have
            # made this superfluous. While an entry is applied in slices none is due: the next batch begins anew.
            async with self._engine_lock:
                if self.is_due:
                    self._record(await self._save())

    async def _save(self) -> SnapshotMetadata:
        """Make the engine durable as it is now, and the file that says so."""
        started = self._clock()
        applied = self._machine.applied
        metadata = SnapshotMetadata(applied.conf_state, applied.index, applied.term)
        make_durable = self._machine.engine.barrier()

        def save() -> None:
            make_durable()
            self._files.save(metadata)

        await self._run_blocking(save)
        self._observe(self._clock() - started)
        return metadata

    @property
    def is_due(self) -> bool:
        """True if enough was applied since the last snapshot, and the engine has it all."""
        count = self._machine.applied.index - self._last_index
        return (
            count > self._snapshot_count
            or (count > 0 and self._raft_log.payload_bytes > self._log_bytes + self._snapshot_bytes)
        ) and self._machine.is_written

    @property
    def _last_index(self) -> int:
        return self._raft_log.snapshot().metadata.index

    def _record(self, saved: SnapshotMetadata) -> None:
        """Mark a saved snapshot in the WAL, and release the log before it."""
        conf_state, index, term = saved
        if index <= self._last_index:
            return  # a newer one has arrived from the leader
        self._wal_writer.mark_snapshot(saved)
        self._raft_log.create_snapshot(index, conf_state)
        self._log.info("saved snapshot", snapshot_index=index, snapshot_term=term)
        self._release_log(index)
        self._engine_folder.discard_passed(index)

    def _release_log(self, index: int) -> None:
        """Release old entries, but keep the last ones, so that a follower slightly behind needs no whole snapshot."""
        raft_log = self._raft_log
        compact_index = max(index - self._catchup_entries, raft_log.first_within(self._catchup_bytes, index) - 1)
        if compact_index >= raft_log.first_index():
            raft_log.compact(compact_index)
            self._log.info("compacted Raft logs", compact_index=compact_index)
        self._log_bytes = raft_log.payload_bytes

    def open_outgoing(self, message: Message) -> OutgoingSnapshot:
        """A view of the state as it is now, and the message that names its position (newer than what was asked)."""
        position, view = self._machine.view()
        metadata = SnapshotMetadata(position.conf_state, position.index, position.term)
        return OutgoingSnapshot(message=replace(message, snapshot=Snapshot(metadata)), view=view)

    def open_incoming(self, message: Message) -> Receiver:
        """A place for the engine that a leader sends; it is kept aside until `install`.

        The core ignores a snapshot that is older than the log by the time it arrives. Such an engine is removed when
        the next one arrives, or when the next snapshot is taken.
        """
        assert message.snapshot is not None
        self._engine_folder.discard_passed(self._machine.applied.index)
        return self._engine_folder.receive(message.snapshot.metadata.index)

    def scan(self, metadata: SnapshotMetadata) -> Steps[Scanned]:
        """Look through a received engine, in slices, while the state of before is served."""
        with closing(self._engine_folder.open_received(metadata.index)) as engine:
            return (yield from self._machine.scan(engine))

    def install(self, metadata: SnapshotMetadata, scanned: Scanned) -> None:
        """Swap the received engine in and rebuild the state from it; `scan` has looked through it."""
        self._log.info("applying snapshot", snapshot_index=metadata.index, applied_index=self._machine.applied.index)
        self._machine.close()
        self._engine_folder.swap_in(metadata.index)
        self._machine.reload(self._engine_folder.open(create=False), scanned)
        position = self._machine.applied
        if position.index != metadata.index:
            raise RuntimeError(
                f"the installed engine is at index {position.index}, its snapshot at {metadata.index}: "
                "the state and the log do not belong together"
            )
        self._log_bytes = 0
        self._log.info("applied snapshot", snapshot_index=metadata.index, revision=self._machine.store.revision)
