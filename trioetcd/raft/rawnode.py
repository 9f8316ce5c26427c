"""The one door to the core: messages, ticks and wishes go in, a `Ready` comes out.

    while True:
        feed it: tick, step, propose, read_index, ...
        if node.has_ready():
            ready = node.ready()
            ...do what it says, in the order it says...
            node.advance(ready)            # synchronous storage
            node.step(response)            # asynchronous: each response when its work is done

It is synchronous and belongs to one task. Whatever it raises as a `RaftError` changed nothing.
"""

from __future__ import annotations

from collections.abc import Sequence

from trioetcd.raft import applying, membership, proposals, replication, step
from trioetcd.raft.confchange_codec import as_v2, conf_change_entry
from trioetcd.raft.config import Config
from trioetcd.raft.core import Core
from trioetcd.raft.errors import ProposalDropped, RaftInvariantError, StepLocalMessage, StepPeerNotFound
from trioetcd.raft.ready import Ready
from trioetcd.raft.status import BasicStatus, Status, basic_status, full_status
from trioetcd.raft.storage_messages import append_request, apply_request
from trioetcd.raft.types import (
    LEADER,
    LOCAL_APPEND_THREAD,
    LOCAL_APPLY_THREAD,
    LOCAL_MESSAGES,
    NO_NODE,
    NORMAL,
    READ_INDEX,
    ConfChange,
    ConfChangeV2,
    ConfState,
    Entry,
    HardState,
    Message,
    MessageType,
    Snapshot,
    make,
)

_RESPONSES = frozenset(
    {
        MessageType.APP_RESP,
        MessageType.VOTE_RESP,
        MessageType.HEARTBEAT_RESP,
        MessageType.READ_INDEX_RESP,
        MessageType.PRE_VOTE_RESP,
    }
)
_NO_ENTRY = Entry(0, 0)
_THREADS = frozenset({LOCAL_APPEND_THREAD, LOCAL_APPLY_THREAD})


class RawNode:
    """One member of a Raft group."""

    def __init__(self, config: Config) -> None:
        core = Core(config)
        hard_state, conf_state = config.storage.initial_state()
        membership.restore_configuration(core, conf_state)
        if hard_state != HardState():
            core.load(hard_state)
        if config.applied > 0:
            core.log.applied_to(config.applied)
        core.become_follower(core.term, NO_NODE)
        self._core = core
        self._async = config.async_storage_writes
        self._last_soft_state = core.soft_state()
        self._last_hard_state = core.hard_state()
        self._accepted: Ready | None = None  # handed out, not advanced; synchronous storage only
        self._accepted_term = 0  # in which it was handed out,
        self._accepted_last = _NO_ENTRY  # and what was last in the log then and not saved
        self._on_advance: list[Message] = []  # what this member tells itself when `_accepted` is done
        self._advanced_to = 0  # the last entry or snapshot of what `advance` was told is done

    # -- what goes in -------------------------------------------------------------------------------------------

    def tick(self) -> None:
        """Time passed: one tick, of which `Config` counts its timeouts."""
        step.tick(self._core)

    def step(self, message: Message) -> None:
        """Take a message from another member, or a response from a local thread.

        Raises `StepLocalMessage`, `StepPeerNotFound`, `ForeignLog`, and `ProposalDropped` for a forwarded proposal:
        drop it then.
        """
        kind = message.type
        if message.from_ not in _THREADS:
            if kind in LOCAL_MESSAGES:
                raise StepLocalMessage(f"{kind.name} came from member {message.from_}; only a member itself sends it")
            if kind in _RESPONSES and message.from_ not in self._core.tracker.progress:
                raise StepPeerNotFound(f"{kind.name} came from {message.from_}, which is not in the configuration")
        step.step(self._core, message)

    def campaign(self) -> None:
        """Campaign now, if this member may; else nothing happens."""
        step.step(self._core, Message(MessageType.HUP))

    def propose(self, data: bytes) -> None:
        """Append these data to the log, here or at the leader. Raises `ProposalDropped`."""
        self._propose(Entry(0, 0, NORMAL, data))

    def propose_conf_change(self, change: ConfChange | ConfChangeV2) -> None:
        """Propose another configuration. Raises `ProposalDropped`.

        A change that cannot follow from the active configuration becomes an empty entry, unless validation is off.
        """
        self._propose(conf_change_entry(change))

    def _propose(self, entry: Entry) -> None:
        core = self._core
        if core.state is LEADER:
            reason = proposals.try_append(core, (entry,))
            if reason is not None:
                raise ProposalDropped(reason)
        else:
            step.step(core, Message(MessageType.PROP, from_=core.id, entries=(entry,)))

    def apply_conf_change(self, change: ConfChange | ConfChangeV2) -> ConfState:
        """Make a committed change the active configuration, and return that as snapshots store it.

        Call it for every change when it is applied, before `advance`; one that the state machine refuses is applied
        with no member in it. Raises `RaftInvariantError` if it does not follow from the active configuration. If a
        snapshot came meanwhile, what is returned is the configuration of that one, which is active already.
        """
        return membership.apply_conf_change(self._core, as_v2(change))

    def read_index(self, context: bytes) -> None:
        """Ask how far a read that comes now must have applied; a `ReadState` with this context will tell.

        The context is unique among requests that are open. There may be no answer: ask again after a timeout.
        """
        request = Message(READ_INDEX)
        request.entries = (make(Entry, (0, 0, NORMAL, context)),)
        step.step(self._core, request)

    def send_commit(self, index: int) -> bool:
        """As a leader, tell followers who do not know yet that `index` is committed; true if there are any."""
        return self._core.state is LEADER and replication.send_commit(self._core, index)

    def transfer_leader(self, member: int) -> None:
        """Hand leadership to this voter, which has one election timeout for it; `status().lead_transferee` tells."""
        step.step(self._core, Message(MessageType.TRANSFER_LEADER, from_=member))

    def forget_leader(self) -> None:
        """Forget a leader that is known to be gone, so that others' campaigns find no lease here."""
        step.step(self._core, Message(MessageType.FORGET_LEADER))

    def beat(self) -> None:
        """Send heartbeats now, if this member leads."""
        step.step(self._core, Message(MessageType.BEAT))

    def report_unreachable(self, member: int) -> None:
        """A message to this member was lost."""
        step.step(self._core, Message(MessageType.UNREACHABLE, from_=member))

    def report_snapshot(self, member: int, ok: bool) -> None:  # noqa: FBT001 (the outcome is the value)
        """The snapshot for this member was delivered, or not; without a report it is sent nothing more."""
        step.step(self._core, Message(MessageType.SNAP_STATUS, from_=member, reject=not ok))

    def set_election_timeout(self, ticks: int) -> None:
        """Fix the timeout that is drawn by chance, until the next change of role; for transcripts and tests."""
        self._core.election_timeout = ticks

    # -- what comes out -----------------------------------------------------------------------------------------

    def has_ready(self) -> bool:
        """True if `ready` would return any work."""
        core = self._core
        log = core.log
        if core.messages or core.read_states or core.messages_after_save:
            return True
        unstable = log.unstable
        if (unstable.entries or unstable.snapshot is not None) and unstable.has_next:
            return True
        if log.applying < log.committed and log.has_next_committed(allow_unstable=not self._async):
            return True
        # Written out, as this is asked several times a round: the last states are those of now.
        term, vote, commit = self._last_hard_state
        lead, state = self._last_soft_state
        return (
            commit != log.committed
            or term != core.term
            or vote != core.vote
            or lead != core.lead
            or state is not core.state
        )

    def ready(self) -> Ready:
        """All there is to do. With synchronous storage, the next one comes after `advance` only."""
        if self._accepted is not None:
            raise RaftInvariantError("ready() was called again before advance() of the Ready that came before")
        core = self._core
        log, unstable = core.log, core.log.unstable
        before = self._last_hard_state
        ballot_changed = core.term != before.term or core.vote != before.vote
        hard_state = core.hard_state() if ballot_changed or log.committed != before.commit else None
        lead, state = self._last_soft_state
        soft_state = core.soft_state() if core.lead != lead or core.state is not state else None
        entries = unstable.next_entries()
        snapshot = unstable.next_snapshot()
        committed: Sequence[Entry] = ()
        if log.applying < log.committed:
            committed = log.next_committed(allow_unstable=not self._async)
        if self._async:
            now, after = self._async_messages(entries, hard_state, snapshot, committed)
        else:
            now, after = self._sync_messages(ballot_changed=ballot_changed)
        must_sync = bool(entries) or ballot_changed
        # By position, which takes half the time.
        ready = Ready(soft_state, hard_state, core.read_states, entries, snapshot, committed, now, after, must_sync)
        self._accept(ready)
        return ready

    def _accept(self, ready: Ready) -> None:
        core = self._core
        log = core.log
        self._last_hard_state = ready.hard_state or self._last_hard_state
        self._last_soft_state = ready.soft_state or self._last_soft_state
        core.messages = []
        core.messages_after_save = []
        core.read_states = []
        log.unstable.accept_in_progress()
        if self._async:
            if ready.committed_entries:
                log.accept_applying(ready.committed_entries, allow_unstable=False)
            return
        if ready.committed_entries:
            log.applying = ready.committed_entries[-1].index  # `advance` comes before anything else is handed out
        self._accepted = ready
        self._accepted_term = core.term
        self._accepted_last = log.unstable.last_entry or _NO_ENTRY

    def _async_messages(
        self,
        entries: Sequence[Entry],
        hard_state: HardState | None,
        snapshot: Snapshot | None,
        committed: Sequence[Entry],
    ) -> tuple[Sequence[Message], Sequence[Message]]:
        core = self._core
        messages = core.messages
        append = append_request(core, entries, hard_state, snapshot)
        if append is not None:
            messages.append(append)
        if committed:
            messages.append(apply_request(core, committed))
        return messages, ()

    def _sync_messages(self, *, ballot_changed: bool) -> tuple[Sequence[Message], Sequence[Message]]:
        """Split the messages by what they wait for, and keep those to this member until `advance`.

        A leader may send its entries while it saves them itself (thesis 10.2.1), as it counts its own save only when
        it is done; but its term must be saved. All that a follower or candidate says waits for its save.
        """
        core = self._core
        own = core.id
        after: list[Message] = []
        for message in core.messages_after_save:
            (self._on_advance if message.to == own else after).append(message)
        if core.state is LEADER and not ballot_changed:
            return core.messages, after
        return (), core.messages + after

    def advance(self, ready: Ready, *, is_applied: bool = True) -> None:
        """The Ready that came last is done: saved, sent and applied. Synchronous storage only.

        Normal entries may be applied later, in order. Say so of configuration changes and snapshots, also those of an
        earlier Ready: with `is_applied` False, and `report_applied` once all of them are. Until then no other change
        is proposed (thesis 4.1), and this member does not campaign.
        """
        if ready is not self._accepted:
            raise RaftInvariantError(
                "advance() got another Ready than ready() returned last, or storage is asynchronous"
            )
        self._accepted = None
        messages, self._on_advance = self._on_advance, []
        for message in messages:
            step.step(self._core, message)
        last = self._accepted_last
        applying.saved(
            self._core,
            term=self._accepted_term,
            last_index=last.index,
            last_term=last.term,
        )
        if ready.committed_entries:
            self._advanced_to = ready.committed_entries[-1].index
            proposals.note_applied(self._core, ready.committed_entries)
        elif ready.snapshot is not None:
            self._advanced_to = ready.snapshot.metadata.index
        else:
            return
        if is_applied:
            self.report_applied()

    def report_applied(self) -> None:
        """All configuration changes and snapshots of past Readies are applied."""
        applying.applied_to(self._core, self._advanced_to)

    # -- what can be asked --------------------------------------------------------------------------------------

    @property
    def is_transferring(self) -> bool:
        """True while this leader drops proposals because it is transferring leadership."""
        return self._core.transferee != NO_NODE

    @property
    def last_index(self) -> int:
        """The index of the last entry, durable or not."""
        return self._core.log.last_index()

    def status(self) -> Status:
        """Everything, with a leader's view of its followers."""
        return full_status(self._core)

    def basic_status(self) -> BasicStatus:
        """The cheap part of `status`, for asking it often."""
        return basic_status(self._core)
