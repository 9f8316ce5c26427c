"""Judges what peers report about their history, about this member's log, and about its removal.

Raft assumes that all members descend from one bootstrap and never lose an entry that they acknowledged. Operators can
break both assumptions, and Raft then diverges silently. Members therefore exchange a `Report` whenever they connect,
and every few seconds afterward:

- A peer whose claim contradicts this member's (`storage/identity/claims.py`) is refused. Neither side stops, because
  neither can know which history the operator wants. The side with a majority keeps serving.
- A member stops if a peer witnessed an entry in its log that is now missing. It has also forgotten its votes.
- A member does not count votes while a peer has applied an entry that its own log lacks. Raft rules out such a win,
  unless the voters were wiped or rolled back, and then it would overwrite the only copy.

Peers keep this evidence in memory, so a rollback goes unnoticed if all of them have restarted since.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import trio

from trioetcd.config import how_to_replace
from trioetcd.log import Logger
from trioetcd.node.leadership import Leadership
from trioetcd.node.membership import MembershipView
from trioetcd.raft import LogLost, RawNode
from trioetcd.raft.storage import MemoryStorage
from trioetcd.raft.types import Message, MessageType
from trioetcd.storage.identity.claims import BLANK, Claim, Report, contradiction
from trioetcd.storage.machine import StateMachine

LEADERLESS_TIMEOUTS: Final = 10
"""After this many election timeouts without a leader, one peer's report of a removal is believed."""

EVICTED: Final = "the peer was removed when this cluster was started with --force-new-cluster"
HOW_TO_CHOOSE: Final = f"choose the history to keep, and stop each member of the other; then, {how_to_replace('NAME')}"

_VOTES: Final = frozenset({MessageType.VOTE_RESP, MessageType.PRE_VOTE_RESP})


class Standing:
    """This member's standing among its peers."""

    def __init__(
        self,
        *,
        machine: StateMachine,
        raw_node: RawNode,
        raft_log: MemoryStorage,
        leadership: Leadership,
        membership: MembershipView,
        election_timeout_seconds: float,
        log: Logger,
    ) -> None:
        self._machine = machine
        self._raw_node = raw_node
        self._raft_log = raft_log
        self._leadership = leadership
        self._membership = membership
        self._leaderless_seconds = LEADERLESS_TIMEOUTS * election_timeout_seconds
        self._log = log
        self._claims: dict[int, Claim] = {}  # each known peer's latest
        self._witnessed: dict[int, int] = {}  # the highest committed index that each peer is known to have stored
        self._foreign: set[int] = set()  # the peers whose claim contradicts `_judged`
        self._judged = machine.lineage.record
        self._furthest = 0  # the highest index that a peer of this history claims to have applied
        self._reporting_removal: set[int] = set()
        self._loss: LogLost | None = None
        self._is_lost = trio.Event()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Raise `LogLost` as soon as a peer proves that this member was rolled back."""
        task_status.started()
        await self._is_lost.wait()
        assert self._loss is not None
        raise self._loss

    # -- reports

    def report_for(self, peer_id: int) -> Report:
        own = self._own_claim()
        return Report(own, 0 if own == BLANK else self._witnessed.get(peer_id, 0))

    def judge(self, peer_id: int, report: Report | None) -> str | None:
        """Record a peer's report, and return the reason for refusing that peer, if any. Earlier releases send none."""
        record = self._machine.lineage.record
        if peer_id in record.evicted:
            return EVICTED
        if report is None:
            self._claims.pop(peer_id, None)
        elif self._membership.knows(peer_id):
            self._claims[peer_id] = report.claim
        self._judge_all()
        if report is None:
            return None
        if (reason := contradiction(self._own_claim(), record, report.claim)) is not None:
            return reason
        if peer_id in self._claims:
            self._witness(peer_id, report.claim.applied)
        if report.witnessed > self._last_index():
            self._loss = LogLost(
                f"member {peer_id:x} has seen entry {report.witnessed} in this member's log, which now ends at "
                f"{self._last_index()}. The log is missing acknowledged entries: it was corrupted, truncated, or "
                "restored from an old copy"
            )
            self._is_lost.set()
        return None

    def note_progress(self, peer_id: int) -> None:
        """Remember how much a follower has stored. The core forgets that when this member stops leading."""
        if self._leadership.is_leader and (progress := self._raw_node.status().progress.get(peer_id)) is not None:
            self._witness(peer_id, min(progress.match, self._machine.applied.index))

    def _witness(self, peer_id: int, index: int) -> None:
        self._witnessed[peer_id] = max(index, self._witnessed.get(peer_id, 0))

    def _own_claim(self) -> Claim:
        return self._machine.read_claim(self._leadership.member_id)

    def _last_index(self) -> int:
        return max(self._raft_log.last_index(), self._machine.applied.index)

    def _judge_all(self) -> None:
        own, record = self._own_claim(), self._machine.lineage.record
        self._claims = {one: claim for one, claim in self._claims.items() if self._membership.knows(one)}
        reasons = {one: reason for one, claim in self._claims.items() if (reason := contradiction(own, record, claim))}
        for peer_id in sorted(reasons.keys() - self._foreign):
            self._log.error(
                "refusing a peer that has a different history",
                peer_id=f"{peer_id:x}",
                reason=reasons[peer_id],
                remedy=HOW_TO_CHOOSE,
            )
        self._judged, self._foreign = record, set(reasons)
        self._furthest = max((claim.applied for one, claim in self._claims.items() if one not in reasons), default=0)

    # -- messages

    def admit(self, messages: Sequence[Message]) -> Sequence[Message]:
        """Return the messages that the core may see. Connections outlast the reports that they were accepted with."""
        if self._judged is not self._machine.lineage.record:
            self._judge_all()
        if self._loss is not None:
            return ()
        if not self._foreign and self._furthest <= self._machine.applied.index:
            return messages
        may_win = self._furthest <= self._last_index()
        return [
            one
            for one in messages
            if one.from_ not in self._foreign and (may_win or one.reject or one.type not in _VOTES)
        ]

    # -- removal

    def note_removal(self, peer_id: int) -> None:
        """Stop if peers report that this member was removed. The removal's log entry may never arrive.

        A peer that an earlier release started with `--force-new-cluster` reports the same to a healthy cluster. So the
        reports count only once they leave no majority, or this member has long been without a leader.
        """
        is_new = peer_id not in self._reporting_removal
        self._reporting_removal.add(peer_id)
        voters, leadership = set(self._machine.applied.conf_state.voters), self._leadership
        is_stranded = not leadership.has_leader and trio.current_time() - leadership.lost_at > self._leaderless_seconds
        if is_stranded or 2 * len(voters - self._reporting_removal) <= len(voters):
            self._log.warning("a peer reports that this member was removed from the cluster", peer_id=f"{peer_id:x}")
            self._membership.removed.set()
        elif is_new:
            self._log.warning(
                "waiting for other peers to confirm this member's removal; if they do not, that peer was started with "
                "--force-new-cluster",
                peer_id=f"{peer_id:x}",
            )
