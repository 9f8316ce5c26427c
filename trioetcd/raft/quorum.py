"""Commit index and vote calculations for simple and joint quorums (thesis 3.4, 3.6, 4.3).

A quorum is a majority of the voters, so any two quorums share a member.

A joint quorum (tests only) requires two majorities to agree. An empty voter set agrees to everything, so a joint quorum
with one empty half behaves like the other half. In the server, the outgoing half is always empty.
"""

from collections.abc import Collection, Mapping
from enum import Enum
from typing import Final

COMMITTED_ALL: Final = 2**64 - 1
"""The commit index of an empty voter set, which does not constrain the other half of a joint quorum."""


class VoteResult(Enum):
    """The outcome of the votes collected so far."""

    PENDING = "VotePending"
    LOST = "VoteLost"
    WON = "VoteWon"


def majority_committed(acked: list[int]) -> int:
    """Return the highest index acknowledged by a majority (thesis 3.6.2). Sorts `acked` in place."""
    if not acked:
        return COMMITTED_ALL
    acked.sort()
    return acked[(len(acked) - 1) // 2]


def joint_committed(incoming: list[int], outgoing: list[int]) -> int:
    """Return the highest index acknowledged by both majorities (thesis 4.3)."""
    return min(majority_committed(incoming), majority_committed(outgoing))


def majority_vote(voters: Collection[int], votes: Mapping[int, bool]) -> VoteResult:
    """Tally the votes of `voters`, ignoring all others. An empty voter set wins."""
    if not voters:
        return VoteResult.WON
    quorum = len(voters) // 2 + 1
    ballots = [votes.get(voter) for voter in voters]
    granted = ballots.count(True)
    if granted >= quorum:
        return VoteResult.WON
    return VoteResult.PENDING if granted + ballots.count(None) >= quorum else VoteResult.LOST


def joint_vote(incoming: Collection[int], outgoing: Collection[int], votes: Mapping[int, bool]) -> VoteResult:
    """Tally a joint vote, which is won if both halves win and lost if either loses (thesis 4.3)."""
    if not outgoing:
        return majority_vote(incoming, votes)
    results = {majority_vote(incoming, votes), majority_vote(outgoing, votes)}
    if len(results) == 1:
        return results.pop()
    return VoteResult.LOST if VoteResult.LOST in results else VoteResult.PENDING
