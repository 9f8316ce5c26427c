"""Transfers leadership away from a member that is stopping or whose disk has stalled."""

from typing import Final

import trio

from trioetcd.log import Logger
from trioetcd.node.consensus.applier import Applier
from trioetcd.node.consensus.driver import RaftDriver
from trioetcd.node.consensus.wal_writer import WalBatch, WalWriter
from trioetcd.node.leadership import Leadership
from trioetcd.node.protocols import Transport
from trioetcd.raft import RawNode

_RTT_STEP_SECONDS: Final = 0.01
"""Smaller differences between round trips are noise, and say nothing about distance."""


class Handover:
    """Chooses a successor, so that the cluster does not have to wait for an election timeout."""

    def __init__(
        self,
        *,
        raw_node: RawNode,
        driver: RaftDriver,
        wal_writer: WalWriter,
        applier: Applier,
        leadership: Leadership,
        transport: Transport,
        election_ticks: int,
        log: Logger,
    ) -> None:
        self._raw_node = raw_node
        self._driver = driver
        self._wal_writer = wal_writer
        self._applier = applier
        self._leadership = leadership
        self._transport = transport
        self._election_ticks = election_ticks
        self._log = log
        self._writing: WalBatch | None = None  # at the previous tick
        self._progress = (0, 0)  # the applier's, at the previous tick
        self._stalled_ticks = 0

    def tick(self) -> None:
        """Give up leadership once a WAL write or an engine write has blocked for an election timeout.

        Heartbeats do not depend on the disk, so the followers would never notice. If no follower has persisted the
        whole log, their disks are slow too, so a transfer would not help. Nor would it during a long deletion that
        makes progress, for which every member waits.
        """
        writing, applied_index = self._wal_writer.writing, self._applier.applied_index
        is_wal_stalled = writing is not None and writing is self._writing
        is_apply_stalled = self._applier.is_waiting_for_engine and self._applier.progress == self._progress
        self._writing, self._progress = writing, self._applier.progress
        self._stalled_ticks = self._stalled_ticks + 1 if is_wal_stalled or is_apply_stalled else 0
        if self._stalled_ticks < self._election_ticks or self._raw_node.is_transferring:
            return
        status = self._raw_node.status()
        needed = writing.entries[-1].index if is_wal_stalled and writing and writing.entries else applied_index
        for member_id in self._successors():
            progress = status.progress[member_id]
            if progress.recent_active and progress.match >= needed:
                self._log.warning("the disk has stalled; transferring leadership", to=f"{member_id:x}")
                self._driver.transfer_leadership(member_id)
                self._stalled_ticks = 0  # members that are all stalled must not pass leadership on at every tick
                return

    async def before_stop(self, timeout_seconds: float) -> None:
        """If this member is the leader, transfer leadership and wait up to `timeout_seconds` for the new leader."""
        successors = self._successors()
        if not successors:
            return
        target, leadership = successors[0], self._leadership
        self._log.info("transferring leadership", to=f"{target:x}")
        with trio.move_on_after(timeout_seconds):
            while leadership.is_leader or not leadership.has_leader:
                changed = leadership.changed
                if leadership.is_leader:
                    self._driver.transfer_leadership(target)
                await changed.wait()
            self._log.info("transferred leadership", to=f"{leadership.lead:x}")
            return
        self._log.warning("leadership transfer timed out", to=f"{target:x}", timeout_seconds=timeout_seconds)

    def _successors(self) -> list[int]:
        """Return the connected voters, most up to date and then nearest first. Empty unless this is the leader."""
        status = self._raw_node.status()
        connected = (peer for peer in self._transport.status().peers if peer.active)
        rtts = {peer.id: (peer.rtt_seconds or 0) // _RTT_STEP_SECONDS for peer in connected}
        voters = status.config.voters & rtts.keys() & status.progress.keys()
        return sorted(voters, key=lambda voter: (status.progress[voter].match, -rtts[voter], voter), reverse=True)
