"""The loop around the consensus core: it steps the core with input, then saves, sends and applies each Ready in order.

    waiting proposals --> core --> Ready --> messages that may leave at once
                                         --> write-ahead log, one sync
                                         --> messages that depend on the save
                                         --> committed entries, to the applier

Everything that feeds the core is a sync method that ends with a signal. One task runs the rounds. Where nothing has to
be waited for but the disk, they also run inline (`run_inline`), in the turn in which a request or another member's
message came. While a slow sync runs in a thread, messages and ticks still step the core; the resulting Ready waits for
the next round.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Final, NamedTuple

import trio

from trioetcd.log import Logger, Throttle
from trioetcd.node.consensus.applier import Applier
from trioetcd.node.consensus.commit_notices import CommitNotices
from trioetcd.node.consensus.disk import Disk
from trioetcd.node.consensus.leadership import Leadership
from trioetcd.node.consensus.proposals import Batch, Proposals
from trioetcd.node.consensus.reads import LinearizableReads
from trioetcd.node.consensus.single_member_round import SingleMemberRound
from trioetcd.node.consensus.snapshotting import Snapshotter
from trioetcd.node.membership import MembershipView
from trioetcd.node.parking import Signal
from trioetcd.node.protocols import Transport
from trioetcd.node.reconfig.changes import Reconfiguration
from trioetcd.raft import ForeignLog, ProposalDropped, RawNode, Ready, StepPeerNotFound
from trioetcd.raft.storage import MemoryStorage
from trioetcd.raft.types import NORMAL, HardState, Message, SoftState
from trioetcd.storage.wal import WriteAheadLog

_LOG_SECONDS: Final = 10.0


class DriverStatus(NamedTuple):
    """Position of this member's log."""

    term: int
    commit: int
    last_index: int
    rounds: int
    log_bytes: int  # held in memory


class RaftDriver:
    """Runs the rounds of the core. Entries reach its log and the write-ahead log by these alone."""

    def __init__(
        self,
        *,
        raw_node: RawNode,
        raft_log: MemoryStorage,
        wal: WriteAheadLog,
        disk: Disk,
        work: Signal,
        transport: Transport,
        proposals: Proposals,
        reconfiguration: Reconfiguration,
        reads: LinearizableReads,
        applier: Applier,
        snapshotter: Snapshotter,
        commit_notices: CommitNotices,
        leadership: Leadership,
        membership: MembershipView,
        hard_state: HardState,
        log: Logger,
    ) -> None:
        self._raw_node = raw_node
        self._raft_log = raft_log
        self._wal = wal
        self._disk = disk
        self._work = work
        self._transport = transport
        self._proposals = proposals
        self._reconfiguration = reconfiguration
        self._reads = reads
        self._applier = applier
        self._snapshotter = snapshotter
        self._commit_notices = commit_notices
        self._leadership = leadership
        self._membership = membership
        self._single_member_round = SingleMemberRound(
            raw_node=raw_node, raft_log=raft_log, wal=wal, disk=disk, applier=applier
        )
        self._hard_state = hard_state  # the newest the core gave out; its commit may be ahead of the one on disk
        self._log = log
        self._throttle = Throttle(interval_seconds=_LOG_SECONDS, clock=trio.current_time)
        self._rounds = 0
        self._is_busy = False  # with a round: no other may begin within it, nor after one that failed
        self._last_change = 0  # the last entry that changes the configuration, or snapshot, given to the applier
        self._failure: Exception | None = None  # of a round that another task ran

    def step(self, messages: Sequence[Message]) -> None:
        """Give messages of other members to the core."""
        for message in messages:
            try:
                self._raw_node.step(message)
            except StepPeerNotFound:
                self._log.debug(
                    "ignored a response from a member that is not in the configuration", sender=message.from_
                )
            except ForeignLog as error:
                if self._throttle.admit(message.from_) is not None:
                    self._log.error(
                        "a member has the data of another cluster, or this one has lost some: it is left out; remove "
                        "it, and add it again without its data",
                        member=f"{message.from_:x}",
                        error=str(error),
                    )
            except ProposalDropped:
                self._log.debug("dropped a forwarded proposal", sender=message.from_)
        self._work.set()

    def tick(self) -> None:
        """Let one tick of the core's clock pass, and fail the proposals that are overdue."""
        self._raw_node.tick()
        self._applier.queue_deferred()
        self._proposals.expire()
        self._reads.tick()
        self._reconfiguration.tick()
        self._work.set()

    def report_unreachable(self, member_id: int) -> None:
        """A message to this member was lost."""
        self._raw_node.report_unreachable(member_id)
        self._work.set()

    def report_reachable(self) -> None:
        """A member is back: its answer to a heartbeat lets the core go on with what it has missed."""
        self._raw_node.beat()
        self._work.set()

    def report_snapshot(self, member_id: int, ok: bool) -> None:  # noqa: FBT001 # the name of the argument is the core's
        """A snapshot reached this member, or did not."""
        self._raw_node.report_snapshot(member_id, ok)
        self._work.set()

    def transfer_leadership(self, member_id: int) -> None:
        """Ask the core to hand leadership over; `Leadership.changed` tells when it happened."""
        self._raw_node.transfer_leader(member_id)
        self._work.set()

    def forget_leader(self) -> None:
        """Forget the leader, as it is known to be gone."""
        self._raw_node.forget_leader()
        self._work.set()

    def campaign(self) -> None:
        """Campaign now, if this member may."""
        self._raw_node.campaign()
        self._work.set()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run rounds until cancelled. A disk that fails ends it with `DiskFailure`, and with it the member."""
        self._work.set()  # a log that was found may have something to apply
        task_status.started()
        while True:
            await self._work.wait()
            await self._proposals.gather()
            await self._reads.gather()
            self.run_single_member_round()
            if self._failure is not None:
                raise self._failure
            self._is_busy = True
            self._reads.begin()
            self._feed()
            while self._raw_node.has_ready():
                await self._round(self._raw_node.ready())
                self._feed()
            self._snapshotter.take_if_due()
            self._is_busy = False

    def step_inline(self, message: Message) -> bool:
        """Do now all that an append or its answer asks for; False, and nothing was done, if it is for `step`."""
        if self._is_busy or self._work.is_set or not self._disk.inline:
            return False
        ready = self._raw_node.step_directly(message)
        if ready is None:
            return False
        if ready.must_sync or ready.committed_entries:
            self._is_busy = True
            try:
                self._run_direct_round(ready)
            except Exception as failure:
                self._fail(failure)
                raise
            self._is_busy = False
            self._snapshotter.take_if_due()
        return True

    def _run_direct_round(self, ready: Ready) -> None:
        """Run the round of a Ready that counts as done: as any other, with what there may be in it.

        That is entries, what is committed, and messages; term, leader and members stay.
        """
        self._rounds += 1
        _, hard_state, _, entries, _, committed, messages_now, messages_after_save, must_sync = ready
        if hard_state is None:
            hard_state = self._hard_state
        for message in messages_now:  # each is to another member
            self._transport.send((message,))
        if must_sync:
            self._wal.append(hard_state, entries)
            self._raft_log.append(entries)
            self._disk.sync_inline()
        self._hard_state = hard_state
        self._raft_log.set_hard_state(hard_state)
        if messages_after_save:
            self._transport.send(messages_after_save)
        if committed and self._leadership.is_leader:
            self._applier.submit(committed)
            self._commit_notices.note(hard_state.commit)
        elif committed:
            self._applier.defer(committed)  # they came with new entries

    def run_inline(self) -> bool:
        """Run rounds now, for whatever came; False if something is left to `run`.

        An error is raised here, and ends `run` as well.
        """
        if self._membership.is_only_member:
            if not self.run_single_member_round() or self._proposals.is_any_waiting or self._reads.is_due:
                return False
        elif self._is_busy or not self._disk.inline or self._reconfiguration.is_due:
            return False
        else:
            self._is_busy = True
            try:
                self._run_rounds()
            except Exception as failure:
                self._fail(failure)
                raise
            self._is_busy = False
        self._snapshotter.take_if_due()
        return True

    def _run_rounds(self) -> None:
        """Run rounds until there is nothing to do."""
        if (
            self._leadership.is_leader
            and not self._reads.is_due
            and (batch := self._proposals.take_batch()) is not None
        ):
            if (ready := self._raw_node.propose_directly(batch.data)) is not None:
                self._run_direct_round(ready)
            else:
                self._propose(batch)
        self._feed()
        while self._raw_node.has_ready():
            if not self._run_message_round():
                ready = self._raw_node.ready()
                self._begin_round(ready)
                if ready.must_sync:
                    self._disk.sync_inline()
                self._end_round(ready)
                self._advance(ready)
            self._feed()

    def _run_message_round(self) -> bool:
        """Run a round that saves and applies nothing, as those of a read; False if the core asks for more."""
        taken = self._raw_node.take_messages()
        if taken is None:
            return False
        self._rounds += 1
        messages, read_states = taken
        if messages:
            self._transport.send(messages)
        if read_states:
            self._reads.take(read_states)
        return True

    def _feed(self) -> None:
        """Give the core what waits; but for a burst of reads, which `run` gathers."""
        if self._reads.is_due and not self._reads.is_burst:
            self._reads.begin()
        if self._proposals.is_any_waiting or self._reconfiguration.is_due:
            self._propose_waiting()

    def run_single_member_round(self) -> bool:
        """Run a round inline for the waiting proposals, if this is the only member and no other round is running.

        Such a round waits only for the disk, so the task that read a request can run it, without a turn of the
        scheduler. Everything else is left to `run`: then this returns False. An error is raised here, and ends `run`
        as well.
        """
        if self._is_busy or not (
            self._membership.is_only_member
            and self._disk.inline
            and self._applier.is_idle
            and not self._reconfiguration.is_due
            and self._raw_node.may_commit_directly
        ):
            return False
        self._is_busy = True
        try:
            if data := self._proposals.take_all():
                self._rounds += 1
                self._hard_state = self._single_member_round.run(data, self._hard_state)
        except Exception as failure:
            self._fail(failure)
            raise
        self._is_busy = False
        return True

    def _fail(self, failure: Exception) -> None:
        """Let `run` end with the error of an inline round."""
        self._failure = failure
        self._work.set()

    def _propose_waiting(self) -> None:
        """Propose everything that waits, if there is a leader to take it; without one it goes on waiting."""
        if not self._leadership.has_leader:
            return
        while (batch := self._proposals.take_batch()) is not None:
            self._propose(batch)
        if self._reconfiguration.is_due and (change := self._reconfiguration.take()) is not None:
            with suppress(ProposalDropped):  # it is proposed again
                self._raw_node.propose_conf_change(change)

    def _propose(self, batch: Batch) -> None:
        try:
            self._raw_node.propose(batch.data)
        except ProposalDropped:
            self._proposals.refuse(batch)

    async def _round(self, ready: Ready) -> None:
        self._begin_round(ready)
        if ready.must_sync:
            if self._disk.inline:
                self._disk.sync_inline()
            else:
                await self._disk.sync_in_thread()
        self._end_round(ready)
        self._advance(ready)

    def _begin_round(self, ready: Ready) -> None:
        """Do what needs no sync before it, and write what the rest of the round depends on.

        A new commit index by itself is not written, but saved with the next entries. After a crash it may be lower,
        which Raft allows (thesis figure 3.1 has it volatile), but never below the applied index, because a start takes
        the higher of the two.
        """
        self._rounds += 1
        hard_state = self._hard_state
        if ready.hard_state is not None:
            hard_state = ready.hard_state
            self._leadership.term = hard_state.term  # it may move while the leader stays the same
        if ready.soft_state is not None:
            self._note_leader(ready.soft_state, hard_state.term)
        if ready.messages_now:
            self._transport.send(ready.messages_now)  # followers sync the same entries meanwhile (thesis 10.2.1)
        if ready.read_states:
            self._reads.take(ready.read_states)
        if ready.snapshot is not None:
            self._snapshotter.save_received(ready.snapshot.metadata, hard_state)
            self._raft_log.apply_snapshot(ready.snapshot)
        if ready.entries or ready.must_sync:
            self._wal.append(hard_state, ready.entries)
            self._raft_log.append(ready.entries)
        self._hard_state = hard_state  # now that the log has what it commits

    def _end_round(self, ready: Ready) -> None:
        """Do what depends on the save."""
        self._raft_log.set_hard_state(self._hard_state)
        if ready.messages_after_save:
            self._transport.send(ready.messages_after_save)
        if ready.snapshot is not None:
            self._applier.install(ready.snapshot.metadata)
            self._expect_change(ready.snapshot.metadata.index)
        if ready.committed_entries:
            self._applier.submit(ready.committed_entries)
            if self._leadership.is_leader:
                self._commit_notices.note(self._hard_state.commit)
            for entry in ready.committed_entries:
                if entry.type is not NORMAL:
                    self._expect_change(entry.index)

    def _expect_change(self, index: int) -> None:
        """Another configuration comes with the entry or snapshot at `index`, which the applier has.

        It may have to wait there for a large deletion. Meanwhile the core goes on, as etcd's leader does: it only must
        not take the change for applied, since by that it lets the next one be proposed, and members campaign.
        """
        self._last_change = index
        self._applier.when_applied(index, self._note_changed)

    def _advance(self, ready: Ready) -> None:
        self._raw_node.advance(ready, is_applied=self._applier.applied_index >= self._last_change)

    def _note_changed(self) -> None:
        if self._applier.applied_index >= self._last_change:
            self._raw_node.report_applied()
            self._work.set()

    def _note_leader(self, soft_state: SoftState, term: int) -> None:
        lead, state = soft_state
        before = self._leadership.lead
        if not self._leadership.update(lead=lead, state=state, term=term):
            return
        if lead:
            self._reads.note_leader()
        member, leader = f"{self._leadership.member_id:x}", f"{lead:x}"
        if not lead:
            self._log.info("lost leader", member_id=member, previous_leader=f"{before:x}", term=term)
        else:
            self._log.info("elected leader", member_id=member, leader=leader, term=term)

    def status(self) -> DriverStatus:
        """Return the position of the log."""
        log = self._raft_log
        return DriverStatus(
            self._hard_state.term, self._hard_state.commit, log.last_index(), self._rounds, log.payload_bytes
        )
