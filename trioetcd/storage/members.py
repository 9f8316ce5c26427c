"""The authoritative record of cluster membership: members, removed IDs and the cluster version.

Membership is modified only by configuration changes. A change's context carries the details that Raft does not track:
the member's name and URLs, and whether a learner is being promoted. Each member later publishes its own name and client
URLs with `MemberAttributes`.

A retried change is applied at most once. Each change carries the index of the last change that its proposer had
applied, and is rejected if a newer change exists.

As in etcd, IDs are hashes of peer URLs, so the members of a new cluster compute the same IDs independently.
"""

from collections.abc import Iterable, Sequence
from hashlib import sha1
from typing import Final, NamedTuple

import msgpack

from trioetcd.api.errors import ApiError, Code, ErrorKind
from trioetcd.raft.types import ConfChange, ConfChangeType, ConfChangeV2
from trioetcd.storage.engine import Reader
from trioetcd.storage.internal_ops import ClusterVersionSet, LearnerLimitSet
from trioetcd.storage.schema import (
    MEMBER_PREFIX,
    META_CLUSTER_VERSION,
    META_LEARNER_LIMIT,
    META_MEMBERS_CHANGED,
    REMOVED_MEMBER_PREFIX,
    id_key,
    prefix_end,
    unsigned_id,
)
from trioetcd.storage.state_component import Component
from trioetcd.storage.vacancies import Vacancies, Vacancy, is_replacement
from trioetcd.storage.writes import PendingWrites

_LEARNER_LIMIT_DEFAULT: Final = 1

SUPERSEDED: Final = ApiError(Code.ABORTED, "cluster membership has changed since this request was proposed")
"""The error for a change based on stale membership. The proposer retries, so clients never see it."""


class Member(NamedTuple):
    """A cluster member. Its name is empty until it first starts."""

    id: int
    name: str = ""
    peer_urls: tuple[str, ...] = ()
    client_urls: tuple[str, ...] = ()
    is_learner: bool = False


class MemberContext(NamedTuple):
    """The context of a configuration change: the affected member and the waiting proposal's ID (0 if none).

    `based_on` is the proposer's `Membership.changed_at`, or None for an unconditional change such as a bootstrap entry.
    """

    member: Member
    is_promote: bool = False
    proposal_id: int = 0
    based_on: int | None = None

    def names_successor_of(self, removed_id: int) -> bool:
        """Return whether this context of a removal holds the member's replacement (`vacancies.py`)."""
        return self.member.id != removed_id and is_replacement(self.member.id)


class MalformedContext(Exception):
    """A configuration change's context cannot be decoded, which suggests that another program wrote the log."""


def compute_member_id(peer_urls: Iterable[str], cluster_token: str, now_seconds: int | None = None) -> int:
    """Compute a member ID as etcd does. For a member added at runtime, pass the Unix time and an empty token."""
    text = "".join(sorted(peer_urls)) + cluster_token
    if now_seconds is not None:
        text += str(now_seconds)
    return _hash64(text.encode())


def compute_cluster_id(member_ids: Iterable[int]) -> int:
    """Compute the cluster ID from the initial member IDs, as etcd does."""
    return _hash64(b"".join(one.to_bytes(8, "big") for one in sorted(member_ids)))


def _hash64(data: bytes) -> int:
    return int.from_bytes(sha1(data, usedforsecurity=False).digest()[:8], "big")


def encode_member_context(
    member: Member, *, is_promote: bool = False, proposal_id: int = 0, based_on: int | None = None
) -> bytes:
    packed: bytes = msgpack.packb((proposal_id, is_promote, member, based_on))
    return packed


def decode_member_context(data: bytes) -> MemberContext:
    """Decode a change's context. Empty data, used when leaving a joint configuration, gives an empty context."""
    if not data:
        return MemberContext(Member(0))
    try:
        proposal_id, is_promote, member, based_on = msgpack.unpackb(data)
        return MemberContext(
            _member(member), bool(is_promote), int(proposal_id), None if based_on is None else int(based_on)
        )
    except (ValueError, TypeError, msgpack.UnpackException) as error:
        raise MalformedContext(
            f"the context of a configuration change cannot be read ({error}): {data[:64]!r}"
        ) from error


def _member(fields: Sequence[object]) -> Member:
    number, name, peer_urls, client_urls, is_learner = fields
    if not (isinstance(number, int) and isinstance(name, str) and isinstance(is_learner, bool)):
        raise TypeError(f"expected (id, name, peer URLs, client URLs, is learner), got {fields!r}")
    return Member(number, name, _urls(peer_urls), _urls(client_urls), is_learner)


def _urls(value: object) -> tuple[str, ...]:
    if not isinstance(value, list | tuple) or not all(isinstance(url, str) for url in value):
        raise TypeError(f"URLs must be a list of strings, not {value!r}")
    return tuple(value)


class Membership(Component):
    """The cluster's members. Modified only by applying log entries."""

    def __init__(self, *, engine: Reader, writes: PendingWrites) -> None:
        self._writes = writes
        self._members: dict[int, Member] = {}
        self._removed: set[int] = set()
        for _, raw in engine.range(MEMBER_PREFIX, prefix_end(MEMBER_PREFIX)):
            member = _member(msgpack.unpackb(raw))
            self._members[member.id] = member
        for key, _ in engine.range(REMOVED_MEMBER_PREFIX, prefix_end(REMOVED_MEMBER_PREFIX)):
            self._removed.add(unsigned_id(REMOVED_MEMBER_PREFIX, key))
        version = engine.get(META_CLUSTER_VERSION)
        self.cluster_version: str | None = None if version is None else version.decode()
        changed_at = engine.get(META_MEMBERS_CHANGED)
        # Index of the last applied configuration change, or 0 if there is none. Advanced only by `apply`.
        self.changed_at: int = 0 if changed_at is None else msgpack.unpackb(changed_at)
        self.vacancies = Vacancies(engine=engine, writes=writes, changed_at=self.changed_at)
        limit = engine.get(META_LEARNER_LIMIT)
        self.learner_limit: int = _LEARNER_LIMIT_DEFAULT if limit is None else msgpack.unpackb(limit)
        self.changes = {
            LearnerLimitSet: self._set_learner_limit,
            ClusterVersionSet: lambda one: self.set_cluster_version(one.version),
        }

    # -- reads

    def members(self) -> tuple[Member, ...]:
        """Return all members, sorted by ID."""
        return tuple(member for _, member in sorted(self._members.items()))

    def removed(self) -> frozenset[int]:
        """Return the IDs of removed members, which are never reused."""
        return frozenset(self._removed)

    def get(self, member_id: int) -> Member | None:
        return self._members.get(member_id)

    def knows(self, member_id: int) -> bool:
        """Return whether the ID belongs to a current member."""
        return member_id in self._members

    def is_removed(self, member_id: int) -> bool:
        return member_id in self._removed

    # -- configuration changes

    def check(self, change: ConfChange | ConfChangeV2) -> ApiError | None:
        """Return an error if a committed change must be rejected. All members reach the same result."""
        context = decode_member_context(change.context)
        if context.based_on is not None and context.based_on != self.changed_at:
            return SUPERSEDED
        for kind, member_id in _steps(change):
            refusal = self._check_step(kind, member_id, context)
            if refusal is not None:
                return ApiError.of(refusal)
        return None

    def _check_step(self, kind: ConfChangeType, member_id: int, context: MemberContext) -> ErrorKind | None:
        if member_id in self._removed:
            return ErrorKind.MEMBER_NOT_FOUND
        exists = member_id in self._members
        adds = kind in (ConfChangeType.ADD_NODE, ConfChangeType.ADD_LEARNER_NODE) and not context.is_promote
        if not adds:
            if not exists:
                return ErrorKind.MEMBER_NOT_FOUND
            if context.is_promote and not self._members[member_id].is_learner:
                return ErrorKind.MEMBER_NOT_LEARNER
        elif exists:
            return ErrorKind.MEMBER_EXIST
        if kind is ConfChangeType.REMOVE_NODE and not self._voters_but(member_id):
            return ErrorKind.MEMBER_NOT_ENOUGH_STARTED  # no quorum would be left
        if (adds or kind is ConfChangeType.UPDATE_NODE) and self._has_url(context.member.peer_urls, but=member_id):
            return ErrorKind.PEER_URL_EXIST
        if adds and context.member.is_learner and self._learners() >= self.learner_limit:
            return ErrorKind.TOO_MANY_LEARNERS
        return None

    def _has_url(self, urls: Iterable[str], *, but: int) -> bool:
        taken = {url for one in self._members.values() if one.id != but for url in one.peer_urls}
        return not taken.isdisjoint(urls)  # as text, because members of every release must reach the same result

    def _voters_but(self, member_id: int) -> list[Member]:
        return [one for one in self._members.values() if not one.is_learner and one.id != member_id]

    def _learners(self) -> int:
        return sum(one.is_learner for one in self._members.values())

    def apply(self, change: ConfChange | ConfChangeV2, *, index: int) -> None:
        """Apply a change that passed `check`. `index` is the index of its log entry."""
        context = decode_member_context(change.context)
        self.changed_at = index
        self._writes.put(META_MEMBERS_CHANGED, msgpack.packb(index))
        for kind, member_id in _steps(change):
            self._apply_step(kind, member_id, context)
        self.vacancies.fill((url for one in self._members.values() for url in one.peer_urls), changed_at=index)

    def note_rejected(self, change: ConfChange | ConfChangeV2) -> None:
        """Let the operator's removal of a member end that member's replacement, although it is already gone."""
        context = decode_member_context(change.context)
        for kind, member_id in _steps(change):
            if kind is ConfChangeType.REMOVE_NODE and not context.names_successor_of(member_id):
                self.vacancies.cancel(member_id, changed_at=self.changed_at)

    def _apply_step(self, kind: ConfChangeType, member_id: int, context: MemberContext) -> None:
        before = self._members.get(member_id)
        if kind is ConfChangeType.REMOVE_NODE:
            del self._members[member_id]
            self._removed.add(member_id)
            self._writes.delete(id_key(MEMBER_PREFIX, member_id))
            self._writes.put(id_key(REMOVED_MEMBER_PREFIX, member_id), b"")
            if context.names_successor_of(member_id):
                vacancy = Vacancy(member_id, context.member.id, context.member.peer_urls)
                self.vacancies.add(vacancy, changed_at=self.changed_at)
        elif before is None:
            self._store(context.member._replace(id=member_id))
        elif context.is_promote:
            self._store(before._replace(is_learner=False))
        else:
            self._store(before._replace(peer_urls=context.member.peer_urls))

    def replace(self, members: Iterable[Member]) -> None:
        """Discard all membership state and install `members`, for restoring data into a new cluster."""
        for member_id in self._members:
            self._writes.delete(id_key(MEMBER_PREFIX, member_id))
        for member_id in self._removed:
            self._writes.delete(id_key(REMOVED_MEMBER_PREFIX, member_id))
        self._writes.delete(META_CLUSTER_VERSION)
        self._writes.delete(META_MEMBERS_CHANGED)
        self.vacancies.clear()
        self._members, self._removed = {}, set()
        self.cluster_version, self.changed_at = None, 0
        for member in members:
            self._store(member)

    def set_attributes(self, member_id: int, name: str, client_urls: Sequence[str]) -> None:
        """Set a member's name and client URLs, unless the member has been removed."""
        before = self._members.get(member_id)
        if before is not None:
            self._store(before._replace(name=name, client_urls=tuple(client_urls)))

    def set_cluster_version(self, version: str) -> None:
        """Set the version that all members support, as `X.Y.0`."""
        self.cluster_version = version
        self._writes.put(META_CLUSTER_VERSION, version.encode())

    def _set_learner_limit(self, request: LearnerLimitSet) -> None:
        self.learner_limit = request.limit
        self._writes.put(META_LEARNER_LIMIT, msgpack.packb(request.limit))

    def _store(self, member: Member) -> None:
        self._members[member.id] = member
        self._writes.put(id_key(MEMBER_PREFIX, member.id), msgpack.packb(member))

    def digest_items(self) -> list[object]:
        return [list(self.members()), sorted(self._removed), self.cluster_version, self.changed_at]


def _steps(change: ConfChange | ConfChangeV2) -> list[tuple[ConfChangeType, int]]:
    """Return a change's (type, member ID) steps. A change that leaves a joint configuration has none."""
    if isinstance(change, ConfChange):
        return [(change.type, change.node_id)]
    if len(change.changes) > 1:
        raise MalformedContext(
            f"a configuration change affects {len(change.changes)} members; members must be changed one at a time"
        )
    return [(one.type, one.node_id) for one in change.changes]
