"""Says who is at a peer URL: nobody, a member that never ran, or a member that has run."""

from collections.abc import Collection, Sequence
from enum import Enum, auto
from typing import NamedTuple

from trioetcd.node.identity.sides import difference
from trioetcd.node.identity.statement import Statement
from trioetcd.storage.members import Member


class Presence(Enum):
    NOBODY = auto()
    NEVER_RAN = auto()
    HAS_RUN = auto()


class Occupant(NamedTuple):
    """`member` is at the address, according to `witness`. It is None if nobody is."""

    presence: Presence
    member: Member | None
    witness: Statement

    @property
    def is_absent_founder(self) -> bool:
        """A founder is named from the beginning. An added member gets its name when it first runs."""
        return self.presence is Presence.NEVER_RAN and self.member is not None and bool(self.member.name)

    @property
    def is_newly_added(self) -> bool:
        return self.presence is Presence.NEVER_RAN and not self.is_absent_founder


def who_is_at(urls: Collection[str], peers: Sequence[Statement]) -> Occupant:
    """Combine the statements of one or more peers.

    A peer may lag, so only the newest member list of each side counts. If the sides disagree, a member that an operator
    has just added comes first, and a founder that never ran comes last, because empty members list those too.
    """
    current = [one for one in peers if not any(_is_ahead(other, one) for other in peers)]
    occupants = [_occupant(urls, witness, peers) for witness in current]

    def rank(one: Occupant) -> tuple[bool, ...]:
        has_run, is_vacant = one.presence is Presence.HAS_RUN, one.presence is Presence.NOBODY
        return one.is_newly_added, has_run, is_vacant, one.witness.has_quorum

    return max(occupants, key=rank)


def _is_ahead(one: Statement, other: Statement) -> bool:
    is_newer = (one.has_quorum, one.claim.applied) > (other.has_quorum, other.claim.applied)
    return is_newer and difference(one, other) is None


def _occupant(urls: Collection[str], witness: Statement, peers: Sequence[Statement]) -> Occupant:
    if (member := witness.member_at(urls)) is None:
        return Occupant(Presence.NOBODY, None, witness)
    has_run = any(_has_run(member.id, one) for one in peers if one.cluster_id == witness.cluster_id)
    return Occupant(Presence.HAS_RUN if has_run else Presence.NEVER_RAN, member, witness)


def _has_run(member_id: int, witness: Statement) -> bool:
    """A member records its directory and publishes its client URLs when it first runs, in either order."""
    has_published = any(one.id == member_id and one.client_urls for one in witness.members)
    return has_published or member_id in witness.lineage.directories
