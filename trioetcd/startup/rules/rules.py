"""Decides what a member does about a peer with another history. DESIGN.md explains the facts and the rows.

The member computes the facts about the two statements (`facts.py`), and the first row of `RULES` that matches decides.
The peer applies the same table to the same statements, and at most one of them stops. Only a side with a quorum serves,
so only such a side has to be stopped. A member that stops keeps its data.
"""

from collections.abc import Sequence
from enum import Enum
from typing import Final, NamedTuple

from trioetcd.config.advice import Command, advise, then
from trioetcd.node.identity.conflicts import Stop
from trioetcd.node.identity.sides import difference, has_same_origin
from trioetcd.node.identity.statement import Statement
from trioetcd.startup.rules.facts import Fact, facts_about


class Verdict(Enum):
    CONTINUE = "Continue"
    CONFLICT = "Report a conflict"
    STOP = "Stop"
    """The reason may cease to hold, so the next start decides again."""
    MARK = "Stop, and mark"
    """The reason stays true whatever is started next, so it is stored in the directory."""


class Rule(NamedTuple):
    """A row matches if all facts in `when` hold, and none in `unless`. `reason` is a template for the operator."""

    name: str
    scenario: str
    verdict: Verdict
    when: Fact = Fact(0)
    unless: Fact = Fact(0)
    reason: str = ""


class Conflict(NamedTuple):
    """Both sides have writes that the other lacks, so only the operator can choose."""

    reason: str


_LOST: Final = (
    "member {own.member_id:x} has run before on another data directory, according to {other.label}: this one lacks its "
    "votes and the writes that it acknowledged"
)
_TO_ADD: Final = then(
    ". ",
    "To add a member to that cluster, start it with ",
    Command("trioetcd join", "OTHER-MEMBER-URL ..."),
    " and an empty --data-dir",
)
_TO_RESTORE: Final = advise(
    then(". ", "This directory is now marked, so stopping the other members does not let it start"),
    then(". ", "To go back to the snapshot, stop all members"),
    then(", and ", "repeat the restore on each with ", Command("trioetcd restore FILE --data-dir DATA-DIR")),
)
_TO_RESTORE_IN_2_0: Final = advise(
    then(". ", "This directory is now marked, so stopping the other members does not let it start"),
    then(". ", "To go back to the snapshot, stop all members"),
    then(", ", "move their data directories aside"),
    then(
        ", and ",
        "repeat the restore on each with its --name, its --initial-advertise-peer-urls and an --initial-cluster that "
        "lists them all",
    ),
)
_TO_RESTORE_IN_0_8: Final = advise(
    then(". ", "To restore the whole cluster, stop all members"),
    then(", and ", "repeat the restore on each with its --name, --initial-cluster and --initial-advertise-peer-urls"),
)
_OCCUPIED: Final = "--initial-cluster lists {other.label}, which already serves cluster {other.cluster_id:x}" + _TO_ADD
_EVICTED: Final = "{other.label} was started with --force-new-cluster, which removed this member, and it serves clients"
_RESTORED_ALONE: Final = (
    "this member was restored as a cluster of its own, but {other.label} has a quorum and lists this member's peer "
    "URL" + _TO_RESTORE
)
_RESTORED_APART: Final = (
    "this member and {other.label} were each restored as a cluster of one, although their flags list each other, and "
    "that member serves" + _TO_RESTORE
)
_SERVES: Final = "{other.label} has a quorum and another history: {difference}"
_BEHIND: Final = "{other.label} has writes that this member lacks, and this one has none of its own: {difference}"
_CONFLICT: Final = "history conflict: this member and {other.label} each have writes that the other lacks"

RULES: Final = (
    Rule("not-met", "The two have not met, as when a name is stale.", Verdict.CONTINUE, unless=Fact.MET),
    Rule(
        "lost-directory",
        "This member started empty, and the peer has recorded its earlier directory.",
        Verdict.MARK,
        when=Fact.LOST_DIRECTORY,
        reason=_LOST,
    ),
    Rule(
        "peer-lost-directory",
        "The peer started empty, and this member has recorded its earlier directory.",
        Verdict.CONTINUE,
        when=Fact.PEER_LOST_DIRECTORY,
    ),
    Rule("same-side", "The two have one history.", Verdict.CONTINUE, when=Fact.SAME_SIDE),
    # Unlike a partial restore, this member is a quorum by itself. Without a mark, it would start as soon as the
    # peer's side lost its quorum for a moment, and the members that then restarted would yield to it.
    Rule(
        "start-of-lone-restore",
        "This member was restored as a cluster of one, and starts beside a serving cluster that lists it.",
        Verdict.MARK,
        when=Fact.RESTORED_ALONE | Fact.RELATED | Fact.PEER_QUORUM | Fact.STARTING | Fact.UNELECTED,
        reason=_RESTORED_ALONE,
    ),
    # To the peer, this member is a neighbor. It never yields to such a member, not even to one with a write.
    Rule(
        "lone-restore",
        "This member was restored without its flags, and serves beside its cluster without a write of its own.",
        Verdict.MARK,
        when=Fact.RESTORED_ALONE | Fact.RELATED | Fact.PEER_QUORUM | Fact.QUORUM,
        unless=Fact.RIVALS | Fact.OWN_WRITE,
        reason=_RESTORED_ALONE,
    ),
    Rule(
        "start-of-second-lone-restore",
        "This member was restored as a cluster of one, and starts beside a serving peer that was too.",
        Verdict.MARK,
        when=Fact.RESTORED_APART | Fact.PEER_QUORUM | Fact.STARTING | Fact.UNELECTED,
        reason=_RESTORED_APART,
    ),
    Rule(
        "second-lone-restore",
        "Both were restored as clusters of one and serve, and this member ranks lower and has no write of its own.",
        Verdict.MARK,
        when=Fact.RESTORED_APART | Fact.PEER_QUORUM | Fact.QUORUM | Fact.OUTRANKED,
        unless=Fact.OWN_WRITE,
        reason=_RESTORED_APART,
    ),
    Rule("neighbors", "The peer is in a separate cluster that is no rival.", Verdict.CONTINUE, unless=Fact.RIVALS),
    Rule(
        "listed-before-election",
        "This member is about to found a cluster whose flags list a member of a serving one.",
        Verdict.STOP,
        when=Fact.UNELECTED | Fact.LISTS_AS_FOUNDER | Fact.PEER_QUORUM,
        reason=_OCCUPIED,
    ),
    # A starting member does not know its revision, so the rows about writes must wait until it runs.
    Rule(
        "start-beside-other-data",
        "This member starts beside a cluster with unrelated data.",
        Verdict.CONTINUE,
        when=Fact.STARTING,
        unless=Fact.RELATED,
    ),
    Rule(
        "start-after-rollback",
        "This member starts beside a peer of its own origin, and one of them was rolled back.",
        Verdict.CONTINUE,
        when=Fact.STARTING | Fact.SAME_ORIGIN,
    ),
    Rule(
        "start-beside-former-member",
        "This member restarts beside a peer that its side left behind earlier.",
        Verdict.CONTINUE,
        when=Fact.STARTING | Fact.PEER_LEFT_BEHIND,
    ),
    Rule(
        "start-after-eviction",
        "This member starts beside a serving side whose force removed it.",
        Verdict.MARK,
        when=Fact.STARTING | Fact.PEER_QUORUM | Fact.EVICTED,
        reason=_EVICTED,
    ),
    Rule(
        "start-after-restore",
        "This member starts beside a serving side that was restored without it.",
        Verdict.MARK,
        when=Fact.STARTING | Fact.PEER_QUORUM | Fact.LEFT_BEHIND,
        reason=_SERVES,
    ),
    Rule(
        "start-of-partial-restore",
        "This member starts beside a serving side, and one of the two was restored or forced.",
        Verdict.STOP,
        when=Fact.STARTING | Fact.PEER_QUORUM | Fact.DELIBERATE,
        reason=_SERVES,
    ),
    Rule(
        "start-of-earlier-cluster",
        "This member starts beside a serving cluster that was created again with the same flags.",
        Verdict.STOP,
        when=Fact.STARTING | Fact.PEER_QUORUM | Fact.MISPLACED,
        reason=_SERVES,
    ),
    Rule("start", "This member starts in any other situation.", Verdict.CONTINUE, when=Fact.STARTING),
    Rule(
        "dormant",
        "The two have different origins, and neither has a quorum.",
        Verdict.CONTINUE,
        unless=Fact.SAME_ORIGIN | Fact.QUORUM | Fact.PEER_QUORUM,
    ),
    Rule(
        "conflict",
        "Each has a write of its own.",
        Verdict.CONFLICT,
        when=Fact.OWN_WRITE | Fact.PEER_OWN_WRITE,
        reason=_CONFLICT,
    ),
    Rule("ahead", "Only this member has a write of its own.", Verdict.CONTINUE, when=Fact.OWN_WRITE),
    Rule(
        "rolled-back",
        "This member serves, but a peer of its own origin has a write that it lacks.",
        Verdict.MARK,
        when=Fact.QUORUM | Fact.SAME_ORIGIN | Fact.PEER_OWN_WRITE,
        reason=_BEHIND,
    ),
    Rule("peer-not-serving", "The peer has no quorum.", Verdict.CONTINUE, unless=Fact.PEER_QUORUM),
    Rule(
        "listed",
        "This member serves a new cluster whose flags list a member of a serving one.",
        Verdict.MARK,
        when=Fact.QUORUM | Fact.LISTS_AS_FOUNDER | Fact.OUTRANKED,
        reason=_OCCUPIED,
    ),
    Rule(
        "behind",
        "Both serve, and only the peer has a write of its own.",
        Verdict.MARK,
        when=Fact.QUORUM | Fact.PEER_OWN_WRITE,
        reason=_BEHIND,
    ),
    Rule(
        "evicted",
        "The peer serves, and its force removed this member.",
        Verdict.MARK,
        when=Fact.EVICTED | Fact.REPLAYED,
        unless=Fact.PEER_EVICTED,
        reason=_EVICTED,
    ),
    Rule(
        "tie",
        "Both serve the same data, and this member's side ranks lower.",
        Verdict.MARK,
        when=Fact.QUORUM | Fact.OUTRANKED,
        reason="{other.label} serves the same data as another cluster: {difference}",
    ),
    Rule("otherwise", "This member has no quorum, or its side ranks higher.", Verdict.CONTINUE),
)


def rule_for(own: Statement, other: Statement, *, is_starting: bool = False) -> Rule:
    facts = facts_about(own, other) | (Fact.STARTING if is_starting else Fact(0))
    return next(rule for rule in RULES if rule.when in facts and not rule.unless & facts)


def judge(own: Statement, other: Statement, *, is_starting: bool = False) -> Stop | Conflict | None:
    """Return what this member must do about `other`, or None if it continues."""
    rule = rule_for(own, other, is_starting=is_starting)
    if rule.verdict is Verdict.CONTINUE:
        return None
    reason = rule.reason.format(own=own, other=other, difference=difference(own, other))
    if rule.verdict is Verdict.CONFLICT:
        return Conflict(reason)
    return Stop(
        reason,
        rule.verdict is Verdict.MARK,
        has_lost_directory=Fact.LOST_DIRECTORY in rule.when,
        is_listed=other.lists_machine_of(own),
    )


def judge_start(own: Statement, other: Statement) -> Stop | None:
    """Judge a peer before this member votes."""
    verdict = judge(own, other, is_starting=True)
    assert not isinstance(verdict, Conflict), "a starting member knows of no write"
    return verdict


def stops_force(own: Statement, other: Statement) -> bool:
    """Return whether forcing this member would create a rival of a side that serves.

    Its own cluster counts even if they have not met: the name of a member that has just moved is often still stale.
    A member that was restored alone asks the peers in its flags, which a copy may share with its original.
    """
    facts = facts_about(own, other)
    if own.is_restored_alone and Fact.UNELECTED in facts and Fact.RIVALS not in facts:
        return False
    is_known = bool(facts & (Fact.MET | Fact.SAME_ORIGIN))
    return is_known and (Fact.PEER_QUORUM | Fact.RELATED) in facts and Fact.PEER_LOST_DIRECTORY not in facts


def running_majority(own: Statement, peers: Sequence[Statement]) -> list[Statement]:
    """Return the voters that run on their recorded directories with this history, if they are a majority.

    They may be between two leaders, so they prevent a force as a quorum does. The newest member list counts. A
    peer with this member's own ID is the original of a copy, and votes like any other.
    """
    kin = [one for one in peers if has_same_origin(own, one) and difference(own, one) is None]
    newest = max((*kin, own), key=lambda one: one.claim.applied)
    voters = {one.id for one in newest.members if not one.is_learner}
    recorded = {(one, newest.lineage.directories.get(one)) for one in voters}
    running = {one.member_id: one for one in kin if (one.member_id, one.directory_id) in recorded}
    return list(running.values()) if 2 * len(running) > len(voters) else []


def shows_eviction(reason: str) -> bool:
    """Return whether a stored reason, from any release, says that a force removed this member."""
    return "removed this member" in reason


def with_steps(reason: str) -> str:
    """Recognize the remedy at the end of a reason, which is plain text because any release may have stored it."""
    for remedy in (_TO_ADD, _TO_RESTORE, _TO_RESTORE_IN_2_0, _TO_RESTORE_IN_0_8):
        if reason.endswith(remedy):
            return advise(reason.removesuffix(remedy), remedy)
    return reason


def occupied(other: Statement) -> str:
    return with_steps(_OCCUPIED.format(other=other))
