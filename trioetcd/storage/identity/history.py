"""The identity of a history, and the rules for comparing two.

A cluster ID is derived from flags, so it survives a wipe, a restore and a forced start. Revisions and keys can show
that two stores differ, but never that one continues the other. Two random values can.

**The origin** identifies a Raft group. The first leader after a bootstrap, a restore or an upgrade draws it, and
`--force-new-cluster` replaces it. Members with different origins refuse each other (`claims.py`). Members
that are restored separately cannot agree on a random value, so until their first election they compare a hash of the
restored state instead.

**The branches** record where the data came from. Every leader opens a branch with a random ID, which ends with its
term. A term has one leader and one log, so:

    Two stores that both have a branch are identical up to the earlier of its two ends.

This is the only evidence of a common history. A store that is wiped, restored, forced, promoted or rolled back must
hold an election before it accepts a write, so the branch that it shares with a copy ends where the two parted.
Restores, forced starts and promotions also leave a marker with that revision.

A branch is a statement about the past, so no program that ignores it can make it false. etcd and releases before 0.5.0
open no branches, and their writes fall outside every branch. A member that missed an announcement, or a list that was
trimmed, only has less evidence. In all these cases `compare` returns UNKNOWN: the absence of a contradiction is not
proof, and callers must not discard data or report continuity because of it.

Limit: a virtual machine that resumes with its memory continues its term. If it is the only voter, or a majority resumes
with it, the rollback is visible only until the revision has caught up. `lineage.py` maintains these values.
"""

from enum import Enum, IntEnum
from typing import Final

import msgspec

BRANCHES_MAX: Final = 256
"""A copy that misses this many elections can no longer be proven to share the history."""


class Cause(IntEnum):
    """Why a branch began."""

    ELECTION = 0
    RESYNC = 1
    RESTORE = 2
    FORCE = 3
    PROMOTION = 4


class Branch(msgspec.Struct, frozen=True, array_like=True):
    """The revisions after `start` and up to `end`, which is None while the branch is open.

    A marker has ID 0 and no revisions. `term` and `index` locate the earliest known entry of the branch's term in the
    log of the current Raft group, and are 0 in a branch that was inherited from another group.
    """

    id: int
    cause: Cause
    start: int
    end: int | None = None
    term: int = 0
    index: int = 0


class History(msgspec.Struct, frozen=True, array_like=True):
    """A store's identity as of `revision`. An origin of 0 is unknown. Branches are sorted from oldest to newest."""

    origin: int = 0
    revision: int = 0
    branches: tuple[Branch, ...] = ()

    def __bool__(self) -> bool:
        return bool(self.origin or self.branches)


NO_HISTORY: Final = History()


class Relation(Enum):
    CONTINUES = "continues"
    """The source's history includes all of the copy's."""
    DIVERGED = "diverged"
    """The source was wiped, restored, forced or rolled back, and may lack data that the copy has."""
    UNKNOWN = "unknown"


def encode_history(history: History) -> bytes:
    return msgspec.msgpack.encode(history) if history else b""


def decode_history(data: bytes) -> History:
    """Decode the result of `encode_history`, or raise `ValueError`."""
    try:
        return msgspec.msgpack.decode(data, type=History) if data else NO_HISTORY
    except msgspec.DecodeError as error:
        raise ValueError(f"invalid history: {error}") from error


def compare(copy: History, revision: int, source: History) -> Relation:
    """Return how `source` relates to a copy that holds the revisions up to `revision` of the history `copy`.

    `copy` may have been read before or after the copy received that revision. `source` must be current.
    """
    if not (copy and source):
        return Relation.UNKNOWN
    if 0 < revision <= shared_revision(copy, revision, source):
        return Relation.CONTINUES
    common = _ids(copy) & _ids(source)
    # Without an origin, `source` may describe only the snapshot from which etcd has since continued.
    if source.origin and (source.revision < revision or (not common and 0 != copy.origin != source.origin)):
        return Relation.DIVERGED
    # An open branch may have ended since `copy` was read, so it contradicts others only up to `copy.revision`.
    own = cut(_from_last(copy, common), min(revision, copy.revision))
    for theirs in cut(_from_last(source, common), source.revision):
        if not theirs.id:
            is_contradicted = bool(common) and theirs.start < revision and theirs not in own
        else:
            is_contradicted = any(one.id and one.id != theirs.id and _overlap(one, theirs) for one in own)
        if is_contradicted:
            return Relation.DIVERGED
    return Relation.UNKNOWN


def shared_revision(copy: History, revision: int, source: History) -> int:
    """Return the highest revision up to which the copy and the source are proven identical, or 0."""
    ends = {one.id: source.revision if one.end is None else one.end for one in source.branches if one.id}
    shared = (min(ends[one.id], revision if one.end is None else one.end) for one in copy.branches if one.id in ends)
    return min(revision, max(shared, default=0))


def cut(branches: tuple[Branch, ...], revision: int) -> tuple[Branch, ...]:
    """Return the branches that a store inherits if it takes over the revisions up to `revision`. All are closed."""
    return tuple(
        Branch(one.id, one.cause, one.start, revision if one.end is None else min(one.end, revision))
        for one in branches
        if one.start <= revision
    )


def _ids(history: History) -> set[int]:
    return {one.id for one in history.branches if one.id}


def _from_last(history: History, common: set[int]) -> tuple[Branch, ...]:
    """Return the last branch whose ID is in `common` and those after it, or all branches if there is none."""
    last = max((place for place, one in enumerate(history.branches) if one.id in common), default=0)
    return history.branches[last:]


def _overlap(one: Branch, other: Branch) -> bool:
    return one.start < (other.end or 0) and other.start < (one.end or 0)
