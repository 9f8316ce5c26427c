"""Validation of peer requests, using etcd's order of checks and error messages.

Each rule returns a `PeerRefusal` or None. Version and cluster ID are checked first, so incompatible or foreign members
learn nothing else.
"""

from collections.abc import Callable
from typing import Final, NamedTuple, Protocol

from trioetcd.peer.headers import PeerHeaders, PeerIdentity, read_version
from trioetcd.storage.identity.claims import ClaimHeader


class PeerRefusal(NamedTuple):
    """A rejected request. `reason` is sent to the peer, and `detail` is logged."""

    status: int
    reason: str
    detail: str = ""


class Membership(Protocol):
    """The membership queries that the rules need."""

    def is_removed(self, member_id: int) -> bool: ...

    def knows(self, member_id: int) -> bool: ...

    def judge_history(self, member_id: int, header: ClaimHeader | None) -> str | None: ...


INCOMPATIBLE_VERSION: Final = "incompatible version"
CLUSTER_MISMATCH: Final = "cluster ID mismatch"
HISTORY_MISMATCH: Final = "history mismatch"
TO_MISMATCH: Final = "to field mismatch"
REMOVED_SENDER: Final = "removed member"
REMOVED_PIPELINE_SENDER: Final = "cannot process message from removed member"
UNKNOWN_SENDER: Final = "error sender not found"

type Rule = Callable[[PeerHeaders, PeerIdentity, Membership], PeerRefusal | None]


def check_version(request: PeerHeaders, local: PeerIdentity, _: Membership) -> PeerRefusal | None:
    """Require each side to meet the other's minimum version."""
    if request.version < read_version(local.min_cluster_version, "own minimal version"):
        return PeerRefusal(
            412, INCOMPATIBLE_VERSION, f"peer version {request.version_text} is below {local.min_cluster_version}"
        )
    if read_version(local.version, "own version") < request.min_cluster_version:
        needed = ".".join(map(str, request.min_cluster_version))
        return PeerRefusal(412, INCOMPATIBLE_VERSION, f"the peer requires {needed}, this member has {local.version}")
    return None


def check_cluster(request: PeerHeaders, local: PeerIdentity, _: Membership) -> PeerRefusal | None:
    """Reject requests from other clusters."""
    if request.cluster_id != local.cluster_id:
        return PeerRefusal(
            412,
            CLUSTER_MISMATCH,
            f"the peer is in cluster {request.cluster_id:x}, not {local.cluster_id:x}: one of the two has another "
            "cluster's data directory or peer URL; run `trioetcd member list` against each to find out which. A "
            "member without a quorum does not respond, but may have the only copy of the data",
        )
    return None


def check_cluster_given(request: PeerHeaders, local: PeerIdentity, members: Membership) -> PeerRefusal | None:
    """Check the cluster ID if present. etcd omits it from lease requests."""
    return check_cluster(request, local, members) if request.cluster_id else None


def check_to_given(request: PeerHeaders, local: PeerIdentity, members: Membership) -> PeerRefusal | None:
    """Require an X-Raft-To header that names this member."""
    if request.to is None:
        return PeerRefusal(412, TO_MISMATCH, "the X-Raft-To header is missing")
    return check_to(request, local, members)


def check_to(request: PeerHeaders, local: PeerIdentity, _: Membership) -> PeerRefusal | None:
    """Reject requests intended for another member, such as a previous owner of this address."""
    if request.to is not None and request.to != local.member_id:
        return PeerRefusal(412, TO_MISMATCH, f"addressed to member {request.to:x}, but this is {local.member_id:x}")
    return None


def check_history(request: PeerHeaders, _: PeerIdentity, members: Membership) -> PeerRefusal | None:
    """Reject a member that has this cluster's ID but another history. It must not be told that it was removed."""
    reason = members.judge_history(request.from_, request.claim)
    return None if reason is None else PeerRefusal(412, HISTORY_MISMATCH, reason)


def check_history_given(request: PeerHeaders, local: PeerIdentity, members: Membership) -> PeerRefusal | None:
    return None if request.claim is None else check_history(request, local, members)


def check_stream_sender(request: PeerHeaders, _: PeerIdentity, members: Membership) -> PeerRefusal | None:
    """Accept streams only from current members. Removed members receive 410 Gone."""
    if members.is_removed(request.from_):
        return PeerRefusal(410, REMOVED_SENDER, "the sender was removed from the cluster")
    if not members.knows(request.from_):
        return PeerRefusal(404, UNKNOWN_SENDER, "the sender is not a member")
    return None


def check_message_sender(request: PeerHeaders, _: PeerIdentity, members: Membership) -> PeerRefusal | None:
    """Accept messages from members, and from unknown senders that advertise peer URLs.

    A lagging member may not know the current leader yet, and could never catch up if it rejected its messages. The
    cluster ID check has already established that the sender belongs to this cluster.
    """
    if members.is_removed(request.from_):
        return PeerRefusal(403, REMOVED_PIPELINE_SENDER, "the sender was removed from the cluster")
    if request.from_ == 0 or not (members.knows(request.from_) or request.peer_urls):
        return PeerRefusal(404, UNKNOWN_SENDER, "the sender is not a member and advertised no peer URLs")
    return None


STREAM_RULES: Final[tuple[Rule, ...]] = (
    check_version,
    check_cluster,
    check_to_given,
    check_history,
    check_stream_sender,
)
MESSAGE_RULES: Final[tuple[Rule, ...]] = (check_version, check_cluster, check_to, check_history, check_message_sender)

LEASE_RULES: Final[tuple[Rule, ...]] = (check_cluster_given, check_to, check_history_given)


def refusal_of(
    rules: tuple[Rule, ...], request: PeerHeaders, *, local: PeerIdentity, members: Membership
) -> PeerRefusal | None:
    """Return the refusal from the first rule that fails, or None if all pass."""
    for rule in rules:
        if (refusal := rule(request, local, members)) is not None:
            return refusal
    return None
