"""The named facts about two statements, from which `rules.py` reaches a verdict. These functions are pure.

Each fact is stated from the point of view of the member that judges. `PEER_` marks the same fact about the other one.
"""

from enum import Flag, auto

from trioetcd.config import url_keys, urls_overlap
from trioetcd.node.identity.sides import difference, has_same_origin, is_misplaced
from trioetcd.node.identity.statement import Meeting, Statement
from trioetcd.startup.rules.addresses import who_is_at
from trioetcd.storage.identity.claims import BLANK, seeds_differ
from trioetcd.storage.identity.history import Cause, shared_revision

_EMPTY_REVISION = 1


class Fact(Flag):
    STARTING = auto()
    """This member has not voted yet, and does not know its revision."""
    MET = auto()
    """Each one's peer URL, dialed by the other, reaches that very process."""
    SAME_SIDE = auto()
    """Nothing shows that their histories differ."""
    SAME_ORIGIN = auto()
    """They belong to one Raft group. If their histories differ nevertheless, a majority was rolled back."""
    RELATED = auto()
    """They share a cluster ID or a branch."""
    RIVALS = auto()
    """Clients could take one for the other: see `_are_rivals`."""
    DELIBERATE = auto()
    """One of the two sides was forced or restored."""
    MISPLACED = auto()
    """The peer has recorded another directory for this member's ID."""
    LOST_DIRECTORY = auto()
    """This member's directory is an accident, and the peer knows the real one: see `_has_lost_directory`."""
    PEER_LOST_DIRECTORY = auto()
    QUORUM = auto()
    PEER_QUORUM = auto()
    OWN_WRITE = auto()
    """This member has a revision that the peer is not proven to have."""
    PEER_OWN_WRITE = auto()
    REPLAYED = auto()
    """This member has applied its log, so it would know of a write of its own."""
    UNELECTED = auto()
    """This member is empty or restored, and has not had a leader since."""
    LISTS_AS_FOUNDER = auto()
    """They are unrelated, and this member lists a founder that never ran at the peer's address."""
    RESTORED_ALONE = auto()
    """This member was restored as a cluster of one, and the peer lists the URL of that restore or of its flags."""
    RESTORED_APART = auto()
    """Both were restored as clusters of one, although the flags of each list the other."""
    EVICTED = auto()
    """A force on the peer's side removed this member."""
    PEER_EVICTED = auto()
    LEFT_BEHIND = auto()
    """The peer's side was forced or restored without this member, which still counts on it."""
    PEER_LEFT_BEHIND = auto()
    OUTRANKED = auto()
    """If both have a quorum, this member's side is the one to stop: see `_rank`."""


def facts_about(own: Statement, other: Statement) -> Fact:
    """Return the facts that hold, except for `STARTING`. `other.meeting` tells whether the two have met."""
    is_mutual = other.meeting is Meeting.MUTUAL
    found = {
        Fact.MET: other.meeting is not Meeting.NONE,
        Fact.SAME_SIDE: difference(own, other) is None,
        Fact.SAME_ORIGIN: has_same_origin(own, other),
        Fact.RELATED: _are_related(own, other),
        Fact.RIVALS: _are_rivals(own, other),
        Fact.DELIBERATE: _is_deliberate(own) or _is_deliberate(other),
        Fact.MISPLACED: is_misplaced(own, other),
        Fact.LOST_DIRECTORY: _has_lost_directory(own, other, by_address=is_mutual),
        Fact.PEER_LOST_DIRECTORY: _has_lost_directory(other, own, by_address=is_mutual),
        Fact.QUORUM: own.has_quorum,
        Fact.PEER_QUORUM: other.has_quorum,
        Fact.OWN_WRITE: _has_own_write(own, other),
        Fact.PEER_OWN_WRITE: _has_own_write(other, own),
        Fact.REPLAYED: own.is_replayed,
        Fact.UNELECTED: _is_unelected(own),
        Fact.LISTS_AS_FOUNDER: _lists_as_founder(own, other),
        Fact.RESTORED_ALONE: own.is_restored_alone and (_lists(other, own) or _lists_flagged(other, own)),
        Fact.RESTORED_APART: are_restored_apart(own, other),
        Fact.EVICTED: _is_evicted(own, other),
        Fact.PEER_EVICTED: _is_evicted(other, own),
        Fact.LEFT_BEHIND: _is_left_behind(own, other),
        Fact.PEER_LEFT_BEHIND: _is_left_behind(other, own),
        Fact.OUTRANKED: _rank(own, other) < _rank(other, own),
    }
    return Fact(sum(fact.value for fact, holds in found.items() if holds))


def _has_lost_directory(member: Statement, witness: Statement, *, by_address: bool) -> bool:
    """An accidental directory loses even to a lone witness. A restored or forced one was the operator's choice.

    If each side has recorded a directory for the other, the cluster was created twice, and neither record decides.
    """
    if has_same_origin(member, witness):
        return is_misplaced(member, witness)
    if is_misplaced(witness, member):
        return False
    if _is_deliberate(member) or who_is_at(witness.peer_urls, [member]).is_newly_added:
        return False  # an operator who adds a machine has chosen this cluster, and not the data that is left on it
    recorded_for_witness = _directory_at(witness, member)
    if is_misplaced(member, witness):
        return recorded_for_witness in (None, witness.directory_id)
    return by_address and recorded_for_witness is None and _has_founded_at_a_known_address(member, witness)


def _has_founded_at_a_known_address(member: Statement, witness: Statement) -> bool:
    """The IDs of a restored, promoted or grown cluster do not follow from its flags, so empty members get other IDs."""
    if not member.is_founder or member.directory_id in witness.lineage.directories.values():
        return False
    # A member that joined has no --initial-cluster, so its flags found a cluster of one, whatever their token.
    is_alone_and_empty = len(member.members) == 1 and member.has_quorum and member.revision <= _EMPTY_REVISION
    if (_has_new_token(member, witness) and not is_alone_and_empty) or _has_new_machines(member, witness):
        return False
    was_forced_out = urls_overlap(member.peer_urls, witness.lineage.former_urls) and _lists(member, witness)
    return was_forced_out or _directory_at(member, witness) is not None


def _has_new_token(member: Statement, witness: Statement) -> bool:
    """Founders with another token were meant to be a new cluster, unless the witness may have that token too.

    It may if it was restored, or if its own ID does not follow from its flags and the founders list exactly its peers.
    """
    if _is_deliberate(witness) or any(one.id in witness.lineage.directories for one in member.members):
        return False
    founded, known = ({url_keys(one.peer_urls) for one in side.members} for side in (member, witness))
    return witness.is_founder or founded != known


def _has_new_machines(member: Statement, witness: Statement) -> bool:
    """Founders that leave out the witness, and list a machine that it has never known, were meant to be a new cluster.

    A restored witness cannot recognize a member that it has since removed, so then that machine must have run.
    """
    lineage = witness.lineage
    unknown = [
        one
        for one in member.members
        if not (witness.member_at(one.peer_urls) or urls_overlap(one.peer_urls, lineage.former_urls))
        and one.id not in lineage.directories
    ]
    has_new = any(one.id in member.lineage.directories or not _is_deliberate(witness) for one in unknown)
    return has_new and not _lists(member, witness)


def _directory_at(member: Statement, witness: Statement) -> int | None:
    """Return the directory that `witness` has recorded at the address of `member`."""
    listed = witness.member_at(member.peer_urls)
    return None if listed is None else witness.lineage.directories.get(listed.id)


def are_restored_apart(one: Statement, other: Statement) -> bool:
    """Return whether both were restored as clusters of one, although the flags of each list the other."""
    return all(
        first.is_restored_alone and urls_overlap(first.flagged_urls, (*second.peer_urls, *second.advertised_urls))
        for first, second in ((one, other), (other, one))
    )


def _are_rivals(one: Statement, other: Statement) -> bool:
    """A copy of the data is a rival only at an address of the original. Other data is one only beside its founders."""
    if not _are_related(one, other):
        return _lists_as_founder(one, other) or _lists_as_founder(other, one)
    pairs = ((one, other), (other, one))
    are_both_forced = all(urls_overlap(first.peer_urls, second.lineage.former_urls) for first, second in pairs)
    is_split = are_both_forced or are_restored_apart(one, other)
    return is_split or any(_lists(*pair) or _is_evicted(*pair) for pair in pairs)


def _are_related(one: Statement, other: Statement) -> bool:
    branches = {branch.id for branch in one.lineage.branches} - {0}
    shares_branch = any(branch.id in branches for branch in other.lineage.branches)
    return one.cluster_id == other.cluster_id or shares_branch or are_restored_apart(one, other)


def _lists(member: Statement, other: Statement) -> bool:
    return member.member_at(other.peer_urls) is not None


def _lists_flagged(member: Statement, other: Statement) -> bool:
    return member.member_at(other.unregistered_urls) is not None


def _lists_as_founder(member: Statement, other: Statement) -> bool:
    return not _are_related(member, other) and who_is_at(other.peer_urls, [member]).is_absent_founder


def _is_deliberate(member: Statement) -> bool:
    lineage = member.lineage
    return bool(lineage.seed or lineage.seed_index or any(one.cause is Cause.FORCE for one in lineage.branches))


def _is_unelected(member: Statement) -> bool:
    is_empty = member.claim == BLANK and member.revision <= _EMPTY_REVISION
    return not (member.claim.origin or member.has_quorum) and (is_empty or bool(member.lineage.seed))


def _is_evicted(member: Statement, forced: Statement) -> bool:
    """Return whether a force removed `member`, and not an earlier member with the same ID."""
    is_same = forced.cluster_id == member.cluster_id and not is_misplaced(member, forced)
    return is_same and member.member_id in forced.lineage.evicted


def _is_left_behind(member: Statement, new: Statement) -> bool:
    """A restored side counts only once it has an origin: until then, it is the newcomer."""
    is_left_out = _is_deliberate(new) and _lists(member, new) and not _lists(new, member)
    return (bool(new.claim.origin) or new.has_quorum) and (_is_evicted(member, new) or is_left_out)


def _has_own_write(member: Statement, other: Statement) -> bool:
    shared = max(_EMPTY_REVISION, shared_revision(member.history, member.revision, other.history))
    is_reseeded = _are_related(member, other) and seeds_differ(member.lineage, other.lineage)
    if is_reseeded or are_restored_apart(member, other):
        shared = max(shared, member.lineage.seed_revision)  # --bump-revision is not a write
    return member.revision - member.skipped > shared


def _rank(member: Statement, rival: Statement) -> tuple[int, ...]:
    """Order two sides that both have a quorum. The first difference decides."""
    return (
        _has_own_write(member, rival),
        not _lists_as_founder(member, rival),  # the other cluster was there first
        _is_evicted(rival, member),  # a force would have been refused beside a quorum
        not _is_left_behind(rival, member),  # a cluster that is restored with other members cannot ask them first
        member.claim.origin,
        member.claim.branch,
    )
