"""Reclaims disk space by deleting obsolete records and rewriting the tables that held them, while requests continue.

A pass rewrites all data in use, so it starts automatically only when it will free about as much as it writes. That
bounds both the disk use (twice the data in use) and the write amplification. Once the database nears the quota, a pass
may write up to `AMPLIFICATION_MAX` times what it frees. The Defragment RPC starts a pass immediately.

A pass works in slices. That limits the extra disk space it needs, and how long snapshots wait for the engine lock.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import trio

from trioetcd.log import Logger
from trioetcd.node.consensus.write_behind import WriteBehind
from trioetcd.node.environment import RunBlocking
from trioetcd.storage.engine import Engine, TidyingFailed
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.mvcc.revision import first_record_of

SLICE_BYTES: Final = 32 << 20
"""Slices are small because reads wait for LevelDB's mutex while it unmaps a slice's old tables."""

CHECK_SECONDS: Final = 1.0
OBSOLETE_BYTES_MIN: Final = 4 << 20

QUOTA_PERCENT: Final = 80
"""Space is reclaimed early above this percentage of the quota, because etcd's usual alert fires at 95."""
AMPLIFICATION_MAX: Final = 8
_SLICES_PER_QUOTA: Final = 16
_SLICE_BYTES_MIN: Final = 4 << 20  # one table

_READERS_SECONDS: Final = 0.01

DISK_CHECK_SECONDS: Final = 600.0
DISK_SLACK_BYTES: Final = 64 << 20
"""LevelDB's logs and upper levels may hold this much beyond the data."""


class Defragmenter:
    """Reclaims disk space. `running` counts the Defragment requests in progress; `observe` gets their durations."""

    def __init__(
        self,
        *,
        machine: StateMachine,
        write_behind: WriteBehind,
        wait_compacted: Callable[[int], Awaitable[None]],
        engine_lock: trio.Lock,
        run_blocking: RunBlocking,
        clock: Callable[[], float],
        observe: Callable[[float], None],
        log: Logger,
        quota_bytes: int | None = None,
    ) -> None:
        self._machine = machine
        self._write_behind = write_behind
        self._wait_compacted = wait_compacted
        self._engine_lock = engine_lock
        self._run_blocking = run_blocking
        self._clock = clock
        self._observe = observe
        self._log = log
        self._quota_bytes = quota_bytes
        self._slice_bytes = SLICE_BYTES
        if quota_bytes is not None:  # a slice is on disk twice while it is rewritten
            self._slice_bytes = min(SLICE_BYTES, max(_SLICE_BYTES_MIN, quota_bytes // _SLICES_PER_QUOTA))
        self.running = 0

    async def defragment(self) -> None:
        """Reclaim all unused space now. Cancellation takes effect after the current slice."""
        began, before = self._clock(), self._machine.size_bytes()
        self._log.info("defragmenting", size_bytes=before)
        self.running += 1
        try:
            await self._reclaim()
        finally:
            self.running -= 1
        self._observe(self._clock() - began)
        self._log.info("defragmented", size_bytes_before=before, size_bytes=self._machine.size_bytes())

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Reclaim space whenever enough is unused, until cancelled."""
        task_status.started()
        machine, disk_checked = self._machine, trio.current_time()
        while True:
            await trio.sleep(CHECK_SECONDS)
            try:
                await self._tidy()
            except TidyingFailed as error:
                self._log.warning("postponed trimming LevelDB's log and manifest", error=str(error))
            is_due = self._is_due()
            if not is_due and trio.current_time() >= disk_checked + DISK_CHECK_SECONDS:
                # Deleted data stays in the tables if a crash interrupted a pass, and so does overwritten metadata.
                disk_checked = trio.current_time()
                is_due = machine.engine.range_bytes(b"", b"\xff") > 2 * machine.used_bytes + DISK_SLACK_BYTES
            if is_due and not self.running:
                before = machine.size_bytes()
                await self._reclaim()
                self._log.info("reclaimed disk space", size_bytes_before=before, size_bytes=machine.size_bytes())

    def _is_due(self) -> bool:
        machine = self._machine
        obsolete_bytes, used_bytes = machine.store.compaction.obsolete.size_bytes, machine.used_bytes
        return obsolete_bytes >= max(used_bytes, OBSOLETE_BYTES_MIN) or (
            self._quota_bytes is not None
            and AMPLIFICATION_MAX * obsolete_bytes >= used_bytes
            and 100 * machine.size_bytes() >= QUOTA_PERCENT * self._quota_bytes
        )

    async def _tidy(self) -> None:
        """Run the engine's own maintenance, if it needs any. Applied changes stay in the write buffer meanwhile."""
        async with self._engine_lock:
            slices = self._machine.engine.tidy()
            if slices is None:
                return
            async with self._write_behind.paused():
                with trio.CancelScope(shield=True):  # the engine cannot be written between two slices
                    for work in slices:
                        if work is None:
                            await trio.sleep(_READERS_SECONDS)
                        else:
                            await self._run_blocking(work)

    async def _reclaim(self) -> None:
        machine = self._machine
        await self._wait_compacted(machine.store.compact_revision)
        start, last = 0, machine.store.revision
        while start <= last:
            end = slice_end(machine.engine, start, last, self._slice_bytes)
            while machine.store.compaction.delete_obsolete(end):
                await self._write_behind.flush()
            await self._write_behind.flush()
            # The first and last slices extend over the keys that are not revisions.
            bounds = first_record_of(start) if start else None, first_record_of(end) if end <= last else None
            async with self._engine_lock:
                await self._run_blocking(partial(machine.engine.compact, *bounds))
            start = end


def slice_end(engine: Engine, start: int, last: int, slice_bytes: int) -> int:
    """Return the revision in (start, last + 1] that ends a slice of about `slice_bytes` starting at `start`."""

    def size_bytes(end: int) -> int:
        return engine.range_bytes(first_record_of(start), first_record_of(end))

    return start + 1 + bisect_left(range(start + 1, last + 1), slice_bytes, key=size_bytes)
