"""Decides which of two members with different histories must stop. These functions are pure.

A *side* is a set of members with one history. Two members are *rivals* if they are on different sides, one is at an
address that the other lists, and their histories are related. Both apply the same rules to the same two statements, so
at most one side stops. Only a side with a quorum serves, so only such a side has to be stopped.

    this member                        the other member                 result
    on another directory than the      any                              stop
      one that the other recorded
    starting, or about to be forced    has a quorum                     refuse to start
    has a quorum, no write of its own  same origin, has a write         stop: a majority was rolled back
    no write of its own                has a quorum, evicted this one   stop
    has a quorum, no write of its own  has a quorum and a write         stop
    has a quorum, no write of its own  has a quorum, no write           one stops, see `_loses_tie`
    has a write of its own             has a write of its own           conflict: both continue, and report it

Unrelated clusters ignore each other, unless the flags that founded one list a member of the other. A side without
writes then stops too, so that scaling up by editing --initial-cluster cannot create a second cluster.

A *write of its own* is a revision that the other side is not proven to have. A member that stops keeps its data.
"""

from __future__ import annotations

from typing import NamedTuple

from trioetcd.node.standing.statement import Statement
from trioetcd.storage.identity.claims import BLANK, contradiction, seeds_differ
from trioetcd.storage.identity.history import Cause, shared_revision

_EMPTY_REVISION = 1


class Stop(NamedTuple):
    """This member must stop. If the reason `is_proven`, it stays true whatever is started next, and is stored."""

    reason: str
    is_proven: bool


class Conflict(NamedTuple):
    """Both sides have writes that the other lacks, so only the operator can choose."""

    reason: str


def judge_start(own: Statement, other: Statement) -> Stop | None:
    """Judge a peer before this member votes. `own` has no revision yet, so the rules about writes must wait."""
    if loses_by_directory(own, other):
        return _wrong_directory(own, other)
    is_founding = own.lineage.seed and not own.claim.origin  # restored, and without a leader since
    if is_founding and other.has_quorum and not _are_related(own, other) and _is_absent_founder(other, own):
        return Stop(occupied(other), is_proven=False)
    if not (other.has_quorum and _are_rivals(own, other)) or _has_same_origin(own, other):
        return None
    if own.claim.origin and _replaced(own, other):
        return None  # this side was forced or restored earlier, and may have served for a long time
    if _evicted(other, own):
        return _was_evicted(other)
    if _is_deliberate(own) or _is_deliberate(other) or is_misplaced(own, other):
        reason = f"{other.label} has a quorum and another history: {difference(own, other)}"
        return Stop(reason, is_proven=_replaced(other, own))
    return None


def stops_force(own: Statement, other: Statement) -> bool:
    """Return whether forcing this member would create a rival of a side that serves."""
    return other.has_quorum and _are_related(own, other) and not loses_by_directory(other, own)


def judge(own: Statement, other: Statement) -> Stop | Conflict | None:
    """Judge a member that this running member lists, or that lists this one."""
    if loses_by_directory(own, other):
        return _wrong_directory(own, other)
    if not _are_related(own, other):
        return _judge_unrelated(own, other)
    if not _are_rivals(own, other):
        return None
    has_write, other_has_write = _has_own_write(own, other), _has_own_write(other, own)
    is_rollback = _has_same_origin(own, other)
    if has_write:
        is_conflict = other_has_write and (is_rollback or own.has_quorum or other.has_quorum)
        return _conflict(other) if is_conflict else None
    if own.has_quorum and other_has_write and (other.has_quorum or is_rollback):
        reason = f"{other.label} has writes that this member lacks, and this one has none of its own"
        return Stop(f"{reason}: {difference(own, other)}", is_proven=True)
    if not other.has_quorum:
        return None
    if own.has_quorum:
        if not _loses_tie(own, other):
            return None
    elif not (own.is_replayed and _evicted(other, own) and not _evicted(own, other)):
        return None
    if _evicted(other, own):
        return _was_evicted(other)
    return Stop(f"{other.label} serves the same data as another cluster: {difference(own, other)}", is_proven=True)


def is_former_member(own: Statement, other: Statement) -> bool:
    """Return whether `other` belongs to the cluster that this side left, and did not merely get an address of it."""
    polls_this_member = not set(own.peer_urls).isdisjoint(other.lineage.former_urls)
    return _evicted(own, other) or polls_this_member or other.member_at(own.peer_urls) is not None


def difference(own: Statement, other: Statement) -> str | None:
    """Explain why two members are on different sides, or return None if nothing shows that."""
    if own.cluster_id != other.cluster_id:
        return f"it is in cluster {other.cluster_id:x}, and this member is in {own.cluster_id:x}"
    if own.member_id in other.lineage.evicted:
        return "it removed this member when it was started with --force-new-cluster"
    if other.member_id in own.lineage.evicted:
        return "it was removed when this cluster was started with --force-new-cluster"
    # Only the member with the later term may have the branches that show a contradiction.
    for one, two in ((own, other), (other, own)):
        if (reason := contradiction(one.claim, one.lineage, two.claim)) is not None:
            return reason
    if is_misplaced(own, other):
        return "it has recorded another data directory for this member"
    return "this member has recorded another data directory for it" if is_misplaced(other, own) else None


def is_misplaced(member: Statement, witness: Statement) -> bool:
    """Return whether `witness` has recorded another directory for `member`."""
    is_same_cluster = member.cluster_id == witness.cluster_id
    return is_same_cluster and not witness.lineage.accepts(member.member_id, member.directory_id)


def loses_by_directory(member: Statement, witness: Statement) -> bool:
    """An accidental directory loses even to a lone witness. A restored or forced one was the operator's choice.

    If each has recorded another directory for the other, the cluster was created twice, and neither record decides.
    """
    if not is_misplaced(member, witness):
        return False
    return _has_same_origin(member, witness) or not (_is_deliberate(member) or is_misplaced(witness, member))


def _are_rivals(own: Statement, other: Statement) -> bool:
    is_different = difference(own, other) is not None
    return is_different and _are_related(own, other) and not loses_by_directory(other, own)


def _are_related(one: Statement, other: Statement) -> bool:
    branches = {branch.id for branch in one.lineage.branches} - {0}
    return one.cluster_id == other.cluster_id or any(branch.id in branches for branch in other.lineage.branches)


def _has_same_origin(one: Statement, other: Statement) -> bool:
    return one.claim.origin == other.claim.origin != 0


def _is_deliberate(member: Statement) -> bool:
    record = member.lineage
    return bool(record.seed or record.seed_index or any(one.cause is Cause.FORCE for one in record.branches))


def _evicted(forced: Statement, member: Statement) -> bool:
    """Return whether a force removed `member`, and not an earlier member with the same ID."""
    is_same = forced.cluster_id == member.cluster_id and not is_misplaced(member, forced)
    return is_same and member.member_id in forced.lineage.evicted


def _replaced(new: Statement, member: Statement) -> bool:
    """Return whether the side of `new` was forced or restored without `member`, which still counts on it."""
    is_left_out = new.member_at(member.peer_urls) is None and member.member_at(new.peer_urls) is not None
    return _evicted(new, member) or (_is_deliberate(new) and is_left_out)


def _has_own_write(member: Statement, other: Statement) -> bool:
    shared = max(_EMPTY_REVISION, shared_revision(member.history, member.revision, other.history))
    if seeds_differ(member.lineage, other.lineage):
        shared = max(shared, member.lineage.seed_revision)  # --bump-revision is not a write
    return member.revision > shared


def _loses_tie(own: Statement, other: Statement) -> bool:
    """Former members yield to a forced side, which could not have started beside their quorum.

    A restored cluster with other members cannot ask them first, so it yields to them. Any other tie is broken by IDs.
    """

    def rank(one: Statement, rival: Statement) -> tuple[object, ...]:
        return _evicted(one, rival), not _replaced(one, rival), one.claim.origin, one.claim.branch

    return rank(own, other) < rank(other, own)


def _judge_unrelated(own: Statement, other: Statement) -> Stop | Conflict | None:
    """A member ignores other clusters, unless one was founded with the address of a member of the other."""
    lists_it = _is_absent_founder(other, own)
    if not (other.has_quorum and (lists_it or _is_absent_founder(own, other))):
        return None
    other_has_write = other.revision > _EMPTY_REVISION
    if own.revision > _EMPTY_REVISION:
        return _conflict(other) if own.has_quorum and other_has_write else None
    if lists_it and (own.has_quorum or own.claim == BLANK):
        return Stop(occupied(other), is_proven=own.has_quorum)
    if own.has_quorum and other_has_write:
        reason = f"this member has founded an empty cluster at an address that belongs to the cluster of {other.label}"
        return Stop(reason, is_proven=True)
    return None


def _is_absent_founder(member: Statement, cluster: Statement) -> bool:
    """A founder is named from the beginning, and gets client URLs when it first runs. An added member has neither."""
    listed = cluster.member_at(member.peer_urls)
    return listed is not None and bool(listed.name) and not listed.client_urls


def occupied(other: Statement) -> str:
    return (
        f"--initial-cluster lists {other.label}, which already serves cluster {other.cluster_id:x}. To add a member to "
        "that cluster, start it with `trioetcd join` and an empty --data-dir"
    )


def _wrong_directory(own: Statement, other: Statement) -> Stop:
    reason = (
        f"member {own.member_id:x} has run before on another data directory, according to {other.label}: this one "
        "lacks its votes and the writes that it acknowledged"
    )
    return Stop(reason, is_proven=True)


def _was_evicted(other: Statement) -> Stop:
    reason = f"{other.label} was started with --force-new-cluster, which removed this member, and it serves clients"
    return Stop(reason, is_proven=True)


def _conflict(other: Statement) -> Conflict:
    return Conflict(f"history conflict: this member and {other.label} each have writes that the other lacks")
