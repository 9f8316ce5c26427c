"""Tracks the active configuration, each member's progress, and the votes in the current election."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from trioetcd.raft.inflights import Inflights
from trioetcd.raft.progress import Progress
from trioetcd.raft.quorum import VoteResult, joint_committed, joint_vote, majority_committed
from trioetcd.raft.types import ConfState


@dataclass(frozen=True, slots=True, kw_only=True)
class Configuration:
    """The sets of voters and learners (thesis 4.1, 4.3). Learners never count toward a quorum.

    In the server, `incoming` holds all voters. Joint configurations, which also have outgoing voters, are for tests
    only. A demoted outgoing voter stays in `learners_next` until the joint state ends, so no member is both a voter and
    a learner.
    """

    incoming: frozenset[int] = frozenset()
    outgoing: frozenset[int] = frozenset()
    learners: frozenset[int] = frozenset()
    learners_next: frozenset[int] = frozenset()
    auto_leave: bool = False  # the leader proposes leaving the joint state as soon as it is applied

    @property
    def is_joint(self) -> bool:
        """True if decisions need two majorities."""
        return bool(self.outgoing)

    @property
    def voters(self) -> frozenset[int]:
        """The voters of both halves."""
        return self.incoming | self.outgoing

    def conf_state(self) -> ConfState:
        """Return the configuration in its snapshot form, with member IDs sorted."""
        return ConfState(
            voters=tuple(sorted(self.incoming)),
            learners=tuple(sorted(self.learners)),
            voters_outgoing=tuple(sorted(self.outgoing)),
            learners_next=tuple(sorted(self.learners_next)),
            auto_leave=self.auto_leave,
        )

    def __str__(self) -> str:
        text = "voters=" + _ids(self.incoming)
        if self.outgoing:
            text += "&&" + _ids(self.outgoing)
        if self.learners:
            text += " learners=" + _ids(self.learners)
        if self.learners_next:
            text += " learners_next=" + _ids(self.learners_next)
        return text + (" autoleave" if self.auto_leave else "")


def _ids(members: Iterable[int]) -> str:
    return "(" + " ".join(map(str, sorted(members))) + ")"


class Tracker:
    """Holds one `Progress` for each voter and learner in the active configuration."""

    def __init__(self, *, inflight_messages_max: int, inflight_bytes_max: int) -> None:
        self._inflight_messages_max = inflight_messages_max
        self._inflight_bytes_max = inflight_bytes_max
        self.configuration = Configuration()
        self.progress: dict[int, Progress] = {}  # sorted by member ID, which makes message order deterministic
        self.votes: dict[int, bool] = {}  # keyed by voter

    def new_inflights(self) -> Inflights:
        return Inflights(messages_max=self._inflight_messages_max, bytes_max=self._inflight_bytes_max)

    def limit_inflight(self, bytes_max: int) -> None:
        self._inflight_bytes_max = bytes_max
        for progress in self.progress.values():
            progress.inflights.resize(bytes_max)

    def switch(self, configuration: Configuration, progress: Mapping[int, Progress]) -> None:
        self.configuration = configuration
        self.progress = dict(sorted(progress.items()))

    def reset_progress(self, next_index: int) -> None:
        """Reset every member's progress after a term or role change."""
        for member, old in self.progress.items():
            self.progress[member] = Progress(
                next_index=next_index, inflights=self.new_inflights(), is_learner=old.is_learner
            )

    def committed(self) -> int:
        """Return the highest index acknowledged by a quorum of voters (thesis 3.6.2, 4.3)."""
        progress, configuration = self.progress, self.configuration
        incoming = [progress[voter].match for voter in configuration.incoming]
        if not configuration.outgoing:
            return majority_committed(incoming)
        return joint_committed(incoming, [progress[voter].match for voter in configuration.outgoing])

    def vote_result(self, votes: Mapping[int, bool]) -> VoteResult:
        """Tally `votes` under the active configuration."""
        return joint_vote(self.configuration.incoming, self.configuration.outgoing, votes)

    def record_vote(self, member: int, granted: bool) -> VoteResult:  # noqa: FBT001 (the vote is the value here)
        """Record a vote and return the tally. Only a member's first vote counts."""
        self.votes.setdefault(member, granted)
        return self.vote_result(self.votes)

    def quorum_active(self) -> bool:
        """True if a quorum was heard from since the last check (thesis 6.2)."""
        active = {member: p.recent_active for member, p in self.progress.items() if not p.is_learner}
        return self.vote_result(active) is VoteResult.WON
