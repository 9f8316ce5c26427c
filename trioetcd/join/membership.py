"""Adds a member as a learner, and promotes it once it has caught up.

The steps are idempotent, so `trioetcd join` and `trioetcd member replace` can be interrupted, repeated, or run
concurrently for the same member.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, NamedTuple, Protocol

import trio

from trioetcd.api import messages as m
from trioetcd.api.errors import ErrorKind
from trioetcd.client import EtcdError, MemberNotFound, Unavailable
from trioetcd.config import urls_overlap

RETRY_SECONDS: Final = 1.0

Report = Callable[[str], None]
"""A progress callback. It may be called repeatedly with the same message."""

_TRANSIENT_ERRORS: Final = frozenset(
    kind.message
    for kind in (
        *(ErrorKind.UNHEALTHY, ErrorKind.LEARNER_NOT_READY, ErrorKind.MEMBER_NOT_ENOUGH_STARTED),
        *(ErrorKind.TOO_MANY_LEARNERS, ErrorKind.TIMEOUT),
    )
)
"""Transient errors, after which the request is retried."""
_ALREADY_ADDED: Final = frozenset({ErrorKind.MEMBER_EXIST.message, ErrorKind.PEER_URL_EXIST.message})


class Caller(Protocol):
    """Sends the requests of the Cluster service, as a `Client` does. Failures raise `EtcdError`."""

    async def call(self, request: object) -> Any: ...


class ChangeRefused(Exception):
    """The membership change conflicts with the cluster's members, so retrying it cannot help."""


class AlreadyStarted(ChangeRefused):
    """A member that has run uses one of the peer URLs."""

    def __init__(self, member: m.Member, peer_urls: Sequence[str]) -> None:
        super().__init__(
            f"member {member.ID:x} ({member.name}) already uses the peer URL {member.peerURLs[0]}; choose a different "
            f"URL or, if {member.name} has lost its data, run: "
            f"trioetcd member replace {member.ID:x} {','.join(peer_urls)}"
        )
        self.member = member


class Added(NamedTuple):
    """A new member that has not started yet, and the member list that includes it."""

    member: m.Member
    members: tuple[m.Member, ...]
    is_own: bool = False
    """Whether this process is known to have added it."""


def is_at(member: m.Member, peer_urls: Iterable[str]) -> bool:
    """Return whether the member has one of these peer URLs, in any spelling that needs no DNS lookup."""
    return urls_overlap(member.peerURLs, peer_urls)


async def list_members(cluster: Caller, *, linearizable: bool = True) -> tuple[m.Member, ...]:
    members = tuple((await cluster.call(m.MemberListRequest(linearizable=linearizable))).members)
    if not any(one.ID for one in members):
        raise ChangeRefused(
            "the endpoint is a gRPC proxy, which lists proxies instead of the members: pass a member's client URL"
        )
    return members


async def add_learner(cluster: Caller, peer_urls: Sequence[str], report: Report) -> Added:
    """Add a learner with these peer URLs, unless it was already added. Retry until the cluster accepts it.

    Raises `AlreadyStarted` if a member with one of the URLs has already started.
    """
    has_lost_race = False  # only then is there sure to be a quorum, which a linearizable list needs
    while True:
        members = await list_members(cluster, linearizable=has_lost_race)
        if (found := next((one for one in members if is_at(one, peer_urls)), None)) is not None:
            if found.name:
                raise AlreadyStarted(found, peer_urls)
            return Added(found, members)
        try:
            added = await cluster.call(m.MemberAddRequest(peerURLs=[*peer_urls], isLearner=True))
            return Added(added.member, tuple(added.members), is_own=True)
        except EtcdError as error:
            if error.message in _ALREADY_ADDED and not has_lost_race:
                has_lost_race = True
                continue
            if error.message not in _TRANSIENT_ERRORS:
                raise
            report(f"waiting for the cluster to accept a new member ({error.message})")
        await trio.sleep(RETRY_SECONDS)


async def promote(cluster: Caller, member_id: int, report: Report) -> None:
    """Promote a learner once it has caught up. Raises `ChangeRefused` if it is removed first."""
    while True:
        try:
            await cluster.call(m.MemberPromoteRequest(ID=member_id))
            return
        except MemberNotFound as error:
            raise ChangeRefused(f"member {member_id:x} was removed from the cluster before its promotion") from error
        except EtcdError as error:
            if error.message == ErrorKind.MEMBER_NOT_LEARNER.message:  # already promoted
                return
            if error.message not in _TRANSIENT_ERRORS and not isinstance(error, Unavailable):
                raise
            report(f"waiting for the learner to catch up ({error.message})")
        await trio.sleep(RETRY_SECONDS)


async def remove(cluster: Caller, member_id: int, report: Report) -> None:
    """Remove a member, retrying until that is safe for the quorum."""
    while True:
        try:
            await cluster.call(m.MemberRemoveRequest(ID=member_id))
            return
        except MemberNotFound:
            return
        except EtcdError as error:
            if error.message not in _TRANSIENT_ERRORS:
                raise
            report(f"member {member_id:x} cannot be removed yet ({error.message})")
        await trio.sleep(RETRY_SECONDS)
