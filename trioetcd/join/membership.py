"""Adds a member as a learner, and promotes it once it has caught up.

The steps are idempotent, so `trioetcd join` and `trioetcd member replace` can be interrupted, repeated, or run
concurrently for the same member.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple, Protocol

import trio

from trioetcd.api import messages as m
from trioetcd.api.errors import ErrorKind
from trioetcd.client import EtcdError, MemberNotFound, Unavailable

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


class Caller(Protocol):
    """Sends the requests of the Cluster service, as a `Client` does. Failures raise `EtcdError`."""

    async def call(self, request: object) -> Any: ...


class ChangeRefused(Exception):
    """The membership change conflicts with the cluster's members, so retrying it cannot help."""


class Added(NamedTuple):
    """A new member that has not started yet, and the member list that includes it."""

    member: m.Member
    members: tuple[m.Member, ...]


async def list_members(cluster: Caller, *, linearizable: bool = True) -> tuple[m.Member, ...]:
    return tuple((await cluster.call(m.MemberListRequest(linearizable=linearizable))).members)


async def add_learner(cluster: Caller, peer_urls: Sequence[str], report: Report) -> Added:
    """Add a learner with these peer URLs, unless it was already added. Retry until the cluster accepts it.

    Raises `ChangeRefused` if a member with one of the URLs has already started.
    """
    while True:
        members = await list_members(cluster, linearizable=False)  # there may be no quorum yet
        for one in members:
            if set(one.peerURLs).intersection(peer_urls):
                if one.name:
                    raise ChangeRefused(
                        f"member {one.ID:x} ({one.name}) already uses the peer URL {one.peerURLs[0]}; choose a "
                        f"different URL or, if {one.name} has lost its data, run: "
                        f"trioetcd member replace {one.ID:x} {','.join(peer_urls)}"
                    )
                return Added(one, members)
        try:
            added = await cluster.call(m.MemberAddRequest(peerURLs=[*peer_urls], isLearner=True))
            return Added(added.member, tuple(added.members))
        except EtcdError as error:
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
