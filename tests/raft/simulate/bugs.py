"""Planted bugs, each of which breaks one rule, to check that the simulator finds them.

They exist only in this module, as subclasses of the simulator's member and disk or as temporary replacements of the
core's functions.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from tests.raft.simulate.checks import SAVED_FIRST
from tests.raft.simulate.disk import Disk
from tests.raft.simulate.node import Node
from trioetcd.raft import (
    LOCAL_APPEND_THREAD,
    ConfState,
    Entry,
    HardState,
    Message,
    MessageType,
    Ready,
    Snapshot,
    StateType,
    decode_conf_change_entry,
    election,
    proposals,
    reads,
)
from trioetcd.raft.confchange_codec import as_v2
from trioetcd.raft.core import Core
from trioetcd.raft.log import RaftLog
from trioetcd.raft.progress import Progress, ProgressState
from trioetcd.raft.quorum import VoteResult, majority_committed, majority_vote
from trioetcd.raft.step import HANDLERS
from trioetcd.raft.tracker import Tracker


@dataclass(frozen=True, slots=True, kw_only=True)
class Bug:
    """A planted bug: a substitute member or disk class, or functions to replace."""

    name: str
    breaks: str
    node: type[Node] = Node
    disk: type[Disk] = Disk
    ignored: Collection[str] = ()  # rules to disable, so that other rules must detect the bug's consequences
    patches: Sequence[tuple[Any, Any, object]] = ()  # a class, module or table; the name to replace; its replacement

    @contextmanager
    def planted(self) -> Iterator[None]:
        """Replace the bug's functions for the duration of the block."""
        before = [(owner, name, _exchange(owner, name, broken)) for owner, name, broken in self.patches]
        try:
            yield
        finally:
            for owner, name, whole in before:
                _exchange(owner, name, whole)


def _exchange(owner: Any, name: Any, new: object) -> object:
    if isinstance(owner, dict):
        old, owner[name] = owner[name], new
    else:
        old = vars(owner)[name]
        setattr(owner, name, new)
    return old


# -- what is saved, and when ---------------------------------------------------------------------------------


class _ForgetfulDisk(Disk):
    def write(self, hard_state: HardState | None, entries: Sequence[Entry], snapshot: Snapshot | None) -> None:
        super().write(hard_state and hard_state._replace(vote=0), entries, snapshot)


class _StaleSnapshotDisk(Disk):
    def make_snapshot(self, index: int, conf_state: ConfState, data: bytes, *, keep: int) -> None:
        before = self.live.snapshot().metadata.conf_state
        super().make_snapshot(index, before if before.voters else conf_state, data, keep=keep)


class _HastyNode(Node):
    """Sends responses before the state that they depend on is saved."""

    def _begin(self, ready: Ready) -> None:
        self._send(ready.messages_after_save)
        super()._begin(ready._replace(messages_after_save=()))

    def _finish(self) -> None:
        # `advance` requires the same Ready object.
        assert self.raw is not None
        self._ready = self.raw._accepted
        super()._finish()

    def _dispatch(self, messages: Sequence[Message]) -> None:
        for message in messages:
            if message.to == LOCAL_APPEND_THREAD:
                self._send([answer for answer in message.responses if answer.to != self.id])
                message.responses = [answer for answer in message.responses if answer.to == self.id]
        super()._dispatch(messages)


class _HastyCandidateNode(Node):
    """Sends vote requests immediately, in the order of an asynchronous Ready."""

    def _in_order(self, messages: Sequence[Message]) -> Sequence[Message]:
        return messages


class _EagerNode(Node):
    """Calls `advance` before the Ready's entries are applied."""

    def start(self) -> None:
        self._backlog: deque[Entry] = deque()
        super().start()

    def _is_applying(self) -> bool:
        return bool(self._backlog) or super()._is_applying()

    def _finish(self) -> None:
        assert self._ready is not None
        assert self.raw is not None
        self._backlog += self._ready.committed_entries
        self.raw.advance(self._ready)
        self._ready = None
        self._checks.observe(self)
        self._later(self._plan.apply_delay_max, self._apply_backlog)

    def _apply_backlog(self) -> None:
        while self._backlog:
            self._apply([self._backlog.popleft()])


class _EarlyApplyingNode(Node):
    """Applies committed entries before they are saved locally."""

    def _begin(self, ready: Ready) -> None:
        if ready.snapshot is None:
            self._apply(ready.committed_entries)
        super()._begin(ready)


# -- quorums -------------------------------------------------------------------------------------------------


def _committed_with_learners(tracker: Tracker) -> int:
    return majority_committed([progress.match for progress in tracker.progress.values()])


def _votes_with_learners(tracker: Tracker, votes: dict[int, bool]) -> VoteResult:
    return majority_vote(tracker.progress.keys(), votes)


def _committed_by_incoming(tracker: Tracker) -> int:
    return majority_committed([tracker.progress[voter].match for voter in tracker.configuration.incoming])


def _votes_of_incoming(tracker: Tracker, votes: dict[int, bool]) -> VoteResult:
    return majority_vote(tracker.configuration.incoming, votes)


def _commit_any_term(log: RaftLog, index: int, term: int) -> bool:
    if index <= log.committed:
        return False
    log.commit_to(index)
    return True


# -- votes ---------------------------------------------------------------------------------------------------


def _grant_every_vote(core: Core, message: Message) -> None:
    if core.log.is_up_to_date(message.index, message.log_term):
        core.send(Message(election._RESPONSE[message.type], to=message.from_, term=message.term))
        if message.type == MessageType.VOTE:
            core.vote = message.from_


# -- logs ----------------------------------------------------------------------------------------------------


def _always_in_conflict(log: RaftLog, entries: Sequence[Entry]) -> int:
    return entries[0].index if entries and entries[0].index > log.committed else 0


def _append_unmatched(log: RaftLog, index: int, term: int, entries: Sequence[Entry], committed: int) -> int | None:
    if index > log.last_index():
        return None
    conflict = log.find_conflict(entries)
    if conflict > log.committed:
        log.append(entries[conflict - index - 1 :])
    log.commit_to(min(committed, index + len(entries)))
    return index + len(entries)


def _enter_with_full_window(progress: Progress, state: ProgressState) -> None:
    progress.probe_sent = False
    progress.pending_snapshot = 0
    progress.state = state


# -- membership and reads ------------------------------------------------------------------------------------


def _refused_only_if_joint(core: Core, entry: Entry) -> bool:
    leaves_joint = not as_v2(decode_conf_change_entry(entry)).changes
    return core.tracker.configuration.is_joint != leaves_joint


class _OneReadIdNode(Node):
    """Use the same ID for all of a member's reads."""

    def _read_context(self) -> bytes:
        return b"%d" % self.id


_VOTERS_ROLES = (StateType.FOLLOWER, StateType.CANDIDATE, StateType.LEADER)

NO_BUG = Bug(name="none", breaks="nothing")

BUGS: tuple[Bug, ...] = (
    Bug(name="forget-vote", breaks="the vote is not saved", disk=_ForgetfulDisk),
    Bug(
        name="count-learner",
        breaks="learners count as voters",
        patches=((Tracker, "committed", _committed_with_learners), (Tracker, "vote_result", _votes_with_learners)),
    ),
    Bug(
        name="commit-older-term",
        breaks="an entry of an older term is committed by counting replicas",
        patches=((RaftLog, "maybe_commit", _commit_any_term),),
    ),
    Bug(
        name="commit-older-term-unnoticed",
        breaks="an entry of an older term is committed, with the term check disabled",
        patches=((RaftLog, "maybe_commit", _commit_any_term),),
        ignored=("a leader commits only at an entry of its own term",),
    ),
    Bug(
        name="forget-vote-unnoticed",
        breaks="the vote is not saved, with the durability check disabled",
        disk=_ForgetfulDisk,
        ignored=(SAVED_FIRST,),
    ),
    Bug(name="acknowledge-before-save", breaks="responses are sent before the save", node=_HastyNode),
    Bug(
        name="acknowledge-before-save-unnoticed",
        breaks="responses are sent before the save, with the durability check disabled",
        node=_HastyNode,
        ignored=(SAVED_FIRST,),
    ),
    Bug(
        name="skip-joint-quorum",
        breaks="the outgoing half of a joint configuration is ignored",
        patches=((Tracker, "committed", _committed_by_incoming), (Tracker, "vote_result", _votes_of_incoming)),
    ),
    Bug(name="reuse-read-id", breaks="pending reads share an ID", node=_OneReadIdNode),
    Bug(name="advance-before-apply", breaks="advance is called before the entries are applied", node=_EagerNode),
    Bug(name="apply-before-save", breaks="entries are applied before they are saved locally", node=_EarlyApplyingNode),
    Bug(
        name="lose-snapshot-configuration",
        breaks="a snapshot keeps the previous snapshot's configuration",
        disk=_StaleSnapshotDisk,
    ),
    Bug(
        name="vote-for-stale-log",
        breaks="votes are granted to candidates with outdated logs",
        patches=((RaftLog, "is_up_to_date", lambda log, index, term: True),),
    ),
    Bug(
        name="vote-twice",
        breaks="a member votes for several candidates in one term",
        patches=tuple((HANDLERS[role], MessageType.VOTE, _grant_every_vote) for role in _VOTERS_ROLES),
    ),
    Bug(
        name="vote-twice-unnoticed",
        breaks="a member votes for several candidates in one term, with the vote checks disabled",
        patches=tuple((HANDLERS[role], MessageType.VOTE, _grant_every_vote) for role in _VOTERS_ROLES),
        ignored=("one vote per term", "a vote is never forgotten"),
    ),
    Bug(
        name="truncate-on-old-append",
        breaks="an append truncates later entries even without a conflict",
        patches=((RaftLog, "find_conflict", _always_in_conflict),),
    ),
    Bug(
        name="skip-log-matching",
        breaks="an append is accepted without matching the preceding entry",
        patches=((RaftLog, "maybe_append", _append_unmatched),),
    ),
    Bug(
        name="keep-inflights",
        breaks="the inflight window is not cleared when a follower is probed again",
        patches=((Progress, "_enter", _enter_with_full_window),),
    ),
    Bug(
        name="two-changes-at-once",
        breaks="a configuration change is proposed while another is not applied",
        patches=((proposals, "_is_refused", _refused_only_if_joint),),
    ),
    Bug(
        name="read-without-quorum",
        breaks="a leader serves reads without confirming its leadership",
        patches=((reads, "_confirm_or_respond", lambda core, read: reads._respond(core, read, core.log.committed)),),
    ),
    Bug(
        name="read-before-own-commit",
        breaks="a leader serves reads before it has committed in its term",
        patches=((HANDLERS[StateType.LEADER], MessageType.READ_INDEX, reads._confirm_or_respond),),
    ),
    Bug(name="ask-before-save", breaks="vote requests are sent before the term is saved", node=_HastyCandidateNode),
)
