"""The combinations in which clients may miss a write or see two clusters, as GUARANTEES.md lists them."""

from __future__ import annotations

from tests.starts.cases import FORCED, State
from tests.starts.promise import VIOLATIONS, Verdict

_STALE = {State.LAGGING, State.ROLLED_BACK, State.STALE_FORCED}


def _count(case, states):
    return sum(one in states for one in case.states)


def _starts_empty(case):
    founder = case.suite.founder
    return _count(case, {State.EMPTY}) > 1 or (founder is not None and case.states[founder] is State.EMPTY)


UNDETECTABLE = {
    "A majority is empty, or a member that founded its cluster alone is empty": _starts_empty,
    "A majority is rolled back, or lags behind members that are lost": lambda case: _count(case, _STALE) > 1,
    "A forced member and its former members run apart": lambda case: _count(case, FORCED) > 0,
}
"""Each row of the table in GUARANTEES.md, and the cases that it covers."""


def is_listed(case, verdicts):
    """Return whether GUARANTEES.md allows an outcome. Its promise needs every member to run the current release."""
    if case.suite.earlier is not None:
        is_unseeded = case.states[case.suite.earlier] in (State.ETCDUTL, State.ETCDUTL_OTHER)
        return is_unseeded or Verdict.DISCARD not in verdicts
    is_harmless = verdicts <= {Verdict.EXPLICIT, Verdict.PROTECTED}
    return not verdicts & VIOLATIONS and (is_harmless or any(covers(case) for covers in UNDETECTABLE.values()))


WORSE_BESIDE_EARLIER = {
    # 0.5.0 does not show what etcdutl restored, so members with two snapshots form a quorum. Earlier releases have that
    # fault too, but here it is hidden: their restored members crash, wait forever or agree with the third member.
    *(f"mixed-third/{one}" for one in ("IUu", "IuU", "LUu", "LuU", "BUu", "BuU", "rRU")),
    *(f"mixed-third/{one}" for one in ("UIu", "ULu", "UBu", "UCu", "USu", "URu", "uIU", "uLU", "uBU", "uCU", "uRU")),
    *("mixed-first/UCu", "mixed-first/uCU"),
    # An empty member of 0.5.0 votes for a former member of a forced side, which 0.4.0 would have stopped.
    *("mixed-second/LES", "mixed-third/LSE"),
    # A lagging member of 0.5.0 wins with an empty member's vote. That member stops, so the loss ends in an outage.
    *("mixed-second/ELI", "mixed-second/EBL"),
}
"""The cases with a 0.5.0 member that end worse than in a cluster of earlier releases only."""


def is_better(theirs, ours):
    """Return whether `theirs` has fewer unwanted outcomes. A split that is reported is no worse than a silent one."""
    return theirs < (ours - {Verdict.CONFLICT} if Verdict.SPLIT in theirs else ours)


def excuse_of(case, verdicts):
    """Return why an earlier release is allowed to do better, or None."""
    if str(case) in WORSE_BESIDE_EARLIER:
        return "known"
    return "traded" if _is_traded(case, verdicts) else None


def _is_traded(case, verdicts):
    """Return whether the promise rules out what an earlier release does in a case that happens to end better there.

    Those releases count the vote of an empty, copied or rolled-back directory. That helps beside an intact member, and
    loses writes beside a lagging one. 0.4.0 also ends a conflict, by stopping former members whatever they have
    written.
    """
    distrusts_a_vote = Verdict.PROTECTED in verdicts or _count(case, {State.EMPTY, State.COPY}) > 0
    return not verdicts & VIOLATIONS and (distrusts_a_vote or Verdict.CONFLICT in verdicts)
