"""Tells whether two members are on one side. A *side* is a set of members with one history."""

from trioetcd.node.identity.statement import Statement
from trioetcd.storage.identity.claims import BLANK, contradiction, explain_seeds, seeds_differ


def difference(own: Statement, other: Statement) -> str | None:
    """Explain why two members are on different sides, or return None if nothing shows that."""
    if own.cluster_id != other.cluster_id:
        # A restore gives new IDs to a cluster whose members have ever changed.
        is_reseeded = BLANK not in (own.claim, other.claim) and seeds_differ(own.claim, other.claim)
        cause = f"; {explain_seeds(own.claim, other.claim)}" if is_reseeded else ""
        return f"it is in cluster {other.cluster_id:x}, and this member is in {own.cluster_id:x}{cause}"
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
    """Return whether `witness` has recorded another directory for the ID of `member`."""
    is_same_cluster = member.cluster_id == witness.cluster_id
    return is_same_cluster and not witness.lineage.accepts(member.member_id, member.directory_id)


def has_same_origin(one: Statement, other: Statement) -> bool:
    return one.claim.origin == other.claim.origin != 0
