"""Carries out a standby's INSTALL entry: builds the new engine, votes, and then swaps it in or discards it.

The applier waits meanwhile, so the votes (`storage/standby/votes.py`) are read directly from the log. The new engine
gets its final name only after the decision, because startup swaps in any complete engine that it finds.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

import trio

from trioetcd.api.errors import ApiError
from trioetcd.log import Logger
from trioetcd.node.consensus.proposals import Proposals
from trioetcd.node.consensus.snapshotting import IncomingSnapshot, Snapshotter
from trioetcd.node.consensus.wal_writer import WalWriter
from trioetcd.raft.storage import MemoryStorage
from trioetcd.raft.types import SnapshotMetadata
from trioetcd.scheduling.slicing.runner import run_slices
from trioetcd.storage.disk.filesystem import DiskFailure
from trioetcd.storage.engine import EngineDamage
from trioetcd.storage.engine.transfer import TransferDamage, write_pairs
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.standby.commands import Vote
from trioetcd.storage.standby.states import Event
from trioetcd.storage.standby.votes import Tally
from trioetcd.util.delays import DoublingDelay

_POLL_SECONDS: Final = 0.02
_REVOTE_SECONDS_MIN: Final = 2.0
_REVOTE_SECONDS_MAX: Final = 30.0
"""Votes are counted only between WAL writes, so repeating them faster than a slow disk syncs would never end."""
_PATIENCE_SECONDS: Final = 5.0
"""A member that has built its engine waits this long for the others, plus the time that its own build took."""
_RETRY_SECONDS_MIN: Final = 5.0
_RETRY_SECONDS_MAX: Final = 60.0
_STEP_BYTES: Final = 1 << 20
# These texts become part of the replicated status, so they must be the same in every release.
_ABANDONED: Final = "the resync was abandoned, and the standby kept its data: "
_INVALID: Final = "the snapshot of the source was invalid: "


class _BuildFailed(Exception):
    """This member could not write the new engine. Its current engine is not affected."""


class StagedInstall:
    def __init__(
        self,
        *,
        member_id: int,
        machine: StateMachine,
        raft_log: MemoryStorage,
        wal_writer: WalWriter,
        snapshotter: Snapshotter,
        proposals: Proposals,
        spare_bytes: Callable[[], Awaitable[int | None]],
        log: Logger,
    ) -> None:
        self._member_id = member_id
        self._machine = machine
        self._raft_log = raft_log
        self._wal_writer = wal_writer
        self._snapshotter = snapshotter
        self._proposals = proposals
        self._spare_bytes = spare_bytes
        self._log = log

    async def finish(self, on_loaded: Callable[[], None]) -> bool:
        """Install or abandon the staged snapshot. Return False if a snapshot from the leader has replaced the log."""
        # Startup finishes an interrupted swap only for the newest snapshot in the WAL.
        metadata = await self._snapshotter.take()
        tally = Tally(metadata.index, (one.id for one in self._machine.members.members()))
        delay = DoublingDelay(_RETRY_SECONDS_MIN, _RETRY_SECONDS_MAX)
        while not (tally.abandoned_for or self._is_overtaken(tally)):
            try:
                if await self._attempt(metadata, tally, on_loaded):
                    return True
            except TransferDamage as error:  # the same on every member
                return self._abandon(Event.DIVERGE, f"{_INVALID}{error}")
            except _BuildFailed as error:
                self._log.error("failed to build the database for a resync; the old data is intact", error=str(error))
                failure = f"member {self._name()} {error}"
                with trio.move_on_after(delay.next_seconds()):
                    await self._vote(tally, Vote.FAILED, failure)
                    if not tally.abandoned_for:
                        await trio.sleep_forever()
                self._machine.standby.install_failure = failure
        return bool(tally.abandoned_for) and self._abandon(Event.ABANDON, _ABANDONED + tally.abandoned_for)

    async def _attempt(self, metadata: SnapshotMetadata, tally: Tally, on_loaded: Callable[[], None]) -> bool:
        """Build the engine, wait for the decision, and return whether the engine was installed."""
        incoming, started = self._snapshotter.incoming(metadata.index), trio.current_time()
        try:
            await self._build(incoming)
            with trio.move_on_after(_PATIENCE_SECONDS + trio.current_time() - started):
                await self._vote(tally, Vote.BUILT)
            await self._vote(tally, Vote.PROCEED)
            if is_chosen := tally.is_decided and not tally.abandoned_for:
                await incoming.finish()
        except BaseException:
            await incoming.abort()
            raise
        await (self._snapshotter.install(metadata, on_loaded) if is_chosen else incoming.abort())
        return is_chosen

    async def _build(self, incoming: IncomingSnapshot) -> None:
        """Write the engine in steps. Stop before the disk is full, because the WAL must still record the votes."""
        step = bytearray()
        with self._machine.engine.view() as view:
            for chunk in write_pairs(self._machine.standby.resynced_pairs(view)):
                step += chunk
                if len(step) >= _STEP_BYTES:
                    await self._write(incoming, bytes(step))
                    step.clear()
                await trio.lowlevel.checkpoint()
        # The new engine would vouch for the pairs that it keeps, even if a damaged table has hidden some.
        await run_slices(self._machine.engine.check_contents(with_records=False), has_priority=True)
        await self._write(incoming, bytes(step))

    async def _write(self, incoming: IncomingSnapshot, data: bytes) -> None:
        try:
            if (spare_bytes := await self._spare_bytes()) is not None and spare_bytes < len(data):
                raise _BuildFailed("ran out of disk space for the new database: free some space, or enlarge its disk")
            await incoming.write(data)
        except (DiskFailure, EngineDamage, OSError) as error:
            reason = error.reason if isinstance(error, EngineDamage) else getattr(error, "cause", error)
            raise _BuildFailed(f"could not write the new database ({reason}): check its disk") from error

    async def _vote(self, tally: Tally, vote: Vote, failure: str = "") -> None:
        """Cast a vote, and wait until it no longer matters."""
        async with trio.open_nursery() as nursery:
            self._read_votes(tally)
            if not tally.is_decided:
                nursery.start_soon(self._propose, tally, vote, failure)
            while not (tally.is_decided or self._is_overtaken(tally)):
                await trio.sleep(_POLL_SECONDS)
                self._read_votes(tally)
            nursery.cancel_scope.cancel()

    async def _propose(self, tally: Tally, vote: Vote, failure: str) -> None:
        delay = DoublingDelay(_REVOTE_SECONDS_MIN, _REVOTE_SECONDS_MAX)
        while tally.votes.get(self._member_id) != vote:
            with trio.move_on_after(delay.next_seconds()):
                with suppress(ApiError):  # the log shows whether the vote arrived
                    await self._proposals.submit(tally.request(self._member_id, vote, failure), bounded=False)
                await trio.sleep_forever()

    def _read_votes(self, tally: Tally) -> None:
        # During a WAL write, the stored log may still hold entries that the committed ones replace.
        end = self._wal_writer.hard_state.commit + 1
        if self._wal_writer.is_idle and tally.next_index < end and not self._is_overtaken(tally):
            tally.count(self._raft_log.entries(tally.next_index, end, _STEP_BYTES))

    def _is_overtaken(self, tally: Tally) -> bool:
        return self._raft_log.first_index() > tally.next_index

    def _name(self) -> str:
        own = self._machine.members.get(self._member_id)
        return own.name if own is not None and own.name else f"{self._member_id:x}"

    def _abandon(self, event: Event, reason: str) -> bool:
        self._log.error("abandoned a resync and kept the old data", reason=reason)
        self._machine.standby.abandon_snapshot(event, reason)
        return True
