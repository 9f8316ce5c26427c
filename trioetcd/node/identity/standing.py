"""Judges what peers report about their history, about this member's log, and about its removal.

Raft assumes that all members descend from one bootstrap and never lose an entry that they acknowledged. Operators can
break both assumptions, and Raft then diverges silently. Members therefore exchange claims whenever they connect,
and every few seconds afterward:

- A peer is refused if its claim contradicts this member's (`storage/identity/claims.py`), or if either member is on
  another directory than the other has recorded. It becomes a suspect, and `startup/rules/survey.py` finds out which
  one must stop.
- A member stops if a peer witnessed an entry in its log that is now missing. It has also forgotten its votes. This
  needs no meeting, or a stale name would let it vote again.
- A member does not count votes while a peer has applied an entry that its own log lacks. Raft rules out such a win,
  unless the voters were wiped or rolled back, and then it would overwrite the only copy.

Peers keep what they witnessed in memory, so a rollback goes unnoticed if all of them have restarted since.
"""

from collections.abc import Sequence
from typing import Final

import trio

from trioetcd.log import Logger
from trioetcd.node.identity.conflicts import Conflicts, Stop, how_to_resolve
from trioetcd.node.identity.foreign_peers import ForeignPeers
from trioetcd.node.leadership import Leadership
from trioetcd.node.membership import MembershipView
from trioetcd.raft import LogLost, RawNode
from trioetcd.raft.storage import MemoryStorage
from trioetcd.raft.types import Message, MessageType
from trioetcd.scheduling.waiters import Signal
from trioetcd.storage.identity.claims import BLANK, Claim, ClaimHeader, contradiction
from trioetcd.storage.identity.lineage import Lineage
from trioetcd.storage.machine import StateMachine

LEADERLESS_TIMEOUTS: Final = 10
"""After this many election timeouts without a leader, one peer's report of a removal is believed."""

EVICTED: Final = "the peer was removed when this cluster was started with --force-new-cluster"
PEER_MISPLACED: Final = "the peer runs on another data directory than the one that this cluster has recorded"
OWN_MISPLACED: Final = "the peer has recorded another data directory for this member"

_VOTES: Final = frozenset({MessageType.VOTE_RESP, MessageType.PRE_VOTE_RESP})


class MustStop(Exception):
    """The member must stop, because of a verdict."""

    def __init__(self, stop: Stop) -> None:
        super().__init__(stop.reason)
        self.stop = stop


class Standing:
    """This member's standing among its peers."""

    def __init__(
        self,
        *,
        machine: StateMachine,
        directory_id: int,
        raw_node: RawNode,
        raft_log: MemoryStorage,
        leadership: Leadership,
        membership: MembershipView,
        election_timeout_seconds: float,
        log: Logger,
    ) -> None:
        self._machine = machine
        self._directory_id = directory_id
        self._raw_node = raw_node
        self._raft_log = raft_log
        self._leadership = leadership
        self._membership = membership
        self._leaderless_seconds = LEADERLESS_TIMEOUTS * election_timeout_seconds
        self._log = log
        self.conflicts = Conflicts(log)
        self.foreign_peers = ForeignPeers(log)
        self.has_suspects = Signal()
        self._suspects: set[int] = set()
        self._headers: dict[int, ClaimHeader] = {}  # each known peer's latest
        self._witnessed: dict[int, int] = {}  # the highest committed index that each peer is known to have stored
        self._foreign: set[int] = set()  # the peers whose claim contradicts `_judged`
        self._misplaced: dict[int, int] = {}  # the last unrecorded directory that was logged for each peer
        self._judged = machine.lineage.record
        self._furthest = 0  # the highest index that a peer of this history claims to have applied
        self._reporting_removal: set[int] = set()
        self._verdict: LogLost | MustStop | None = None
        self._has_verdict = trio.Event()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Raise `LogLost` as soon as a peer proves that this member was rolled back, or `MustStop` after `stop`."""
        task_status.started()
        await self._has_verdict.wait()
        assert self._verdict is not None
        raise self._verdict

    def stop(self, stop: Stop) -> None:
        self._end(MustStop(stop))

    @property
    def is_stopping(self) -> bool:
        return self._verdict is not None

    def errors(self) -> list[str]:
        """Return the conflicts and splits that `endpoint status` reports."""
        return self.conflicts.current() + self.foreign_peers.errors()

    def _end(self, verdict: LogLost | MustStop) -> None:
        self._verdict = self._verdict or verdict
        self._has_verdict.set()

    def suspect(self, peer_id: int) -> None:
        """Note that this member and the process at a peer's address refuse each other."""
        if self._membership.knows(peer_id):
            self._suspects.add(peer_id)
            self.has_suspects.set()

    def take_suspects(self) -> set[int]:
        suspects, self._suspects = self._suspects, set()
        return suspects

    # -- claims

    def claim_for(self, peer_id: int) -> ClaimHeader:
        own, recorded = self._own_claim(), self._machine.lineage.record.directories.get(peer_id, 0)
        return ClaimHeader(own, 0 if own == BLANK else self._witnessed.get(peer_id, 0), self._directory_id, recorded)

    def would_mislead(self, theirs: Claim) -> bool:
        """Return whether a peer has another history, but would take this member's claim for proof of a rollback.

        Only the member with the later term may have the branches that show a contradiction. A peer that was merely
        rolled back has a prefix of this history, which contradicts nothing.
        """
        own = self._own_claim()
        is_hidden = theirs.term < own.term and contradiction(theirs, Lineage(), own) is None
        return is_hidden and contradiction(own, self._machine.lineage.record, theirs) is not None

    def refuses(self, peer_id: int) -> bool:
        return peer_id in self._foreign

    def is_unrecorded_by_a_peer(self, index: int) -> bool:
        """Return whether a peer lacks this member's directory ID, although it has applied the entry at `index`."""
        headers = (header for peer_id, header in self._headers.items() if peer_id not in self._foreign)
        return any(one.directory_id and not one.recorded and one.claim.applied >= index for one in headers)

    def judge(self, peer_id: int, header: ClaimHeader | None) -> str | None:
        """Record a peer's claim, and return the reason for refusing that peer, if any. `header` may be absent."""
        record = self._machine.lineage.record
        if peer_id in record.evicted:
            return EVICTED
        if header is None:
            self._headers.pop(peer_id, None)
        elif not record.accepts(peer_id, header.directory_id):
            # The claim is not kept, because the real member may be connected too.
            why = contradiction(self._own_claim(), record, header.claim) or PEER_MISPLACED
            if self._misplaced.get(peer_id) != header.directory_id:
                self._misplaced[peer_id] = header.directory_id
                self._log_refusal(peer_id, why)
            self.suspect(peer_id)
            return why
        elif self._membership.knows(peer_id):
            self._headers[peer_id] = header
        self._judge_all()
        if header is None:
            return None
        if (reason := self._contradiction(peer_id, header)) is not None:
            self.suspect(peer_id)
            return reason
        if peer_id in self._headers:
            self._witness(peer_id, header.claim.applied)
        if header.witnessed > self.last_index():
            self._end(
                LogLost(
                    f"member {peer_id:x} has seen entry {header.witnessed} in this member's log, which now ends at "
                    f"{self.last_index()}. The log is missing acknowledged entries: it was corrupted, truncated, or "
                    "restored from an old copy"
                )
            )
        return None

    def _contradiction(self, peer_id: int, header: ClaimHeader) -> str | None:
        record = self._machine.lineage.record
        if (reason := contradiction(self._own_claim(), record, header.claim)) is not None:
            return reason
        if header.recorded not in (0, self._directory_id):
            return OWN_MISPLACED
        return None if record.accepts(peer_id, header.directory_id) else PEER_MISPLACED

    def note_progress(self, peer_id: int) -> None:
        """Remember how much a follower has stored. The core forgets that when this member stops leading."""
        if self._leadership.is_leader and (progress := self._raw_node.status().progress.get(peer_id)) is not None:
            self._witness(peer_id, min(progress.match, self._machine.applied.index))

    def _witness(self, peer_id: int, index: int) -> None:
        self._witnessed[peer_id] = max(index, self._witnessed.get(peer_id, 0))

    def _own_claim(self) -> Claim:
        return self._machine.read_claim(self._leadership.member_id)

    def last_index(self) -> int:
        return max(self._raft_log.last_index(), self._machine.applied.index)

    def _judge_all(self) -> None:
        self._headers = {one: header for one, header in self._headers.items() if self._membership.knows(one)}
        reasons = {one: why for one, header in self._headers.items() if (why := self._contradiction(one, header))}
        for peer_id in sorted(reasons.keys() - self._foreign):
            self._log_refusal(peer_id, reasons[peer_id])
            self.suspect(peer_id)
        self._judged, self._foreign = self._machine.lineage.record, set(reasons)
        # A restored member is expected to lack the entries of a peer that was not restored with it.
        claims = [header.claim for one, header in self._headers.items() if one not in reasons]
        self._furthest = max((one.applied for one in claims if self._judged.seed in (0, one.seed)), default=0)

    def _log_refusal(self, peer_id: int, reason: str) -> None:
        self._log.error(
            "refusing a peer that has a different history",
            peer_id=f"{peer_id:x}",
            reason=reason,
            remedy=how_to_resolve(reason),
        )

    # -- messages

    def admit(self, messages: Sequence[Message]) -> Sequence[Message]:
        """Return the messages that the core may see. Connections outlast the claims that they were accepted with."""
        if self._judged is not self._machine.lineage.record:
            self._judge_all()
        if self._verdict is not None:
            return ()
        if not self._foreign and self._furthest <= self._machine.applied.index:
            return messages
        may_win = self._furthest <= self.last_index()
        return [
            one
            for one in messages
            if one.from_ not in self._foreign and (may_win or one.reject or one.type not in _VOTES)
        ]

    # -- removal

    def note_removal(self, peer_id: int) -> None:
        """Stop if peers report that this member was removed. The removal's log entry may never arrive.

        A peer whose data was forced before 0.5.0 reports the same to a healthy cluster. So the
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
