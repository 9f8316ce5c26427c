"""Adds a member as a learner, and promotes it once it has caught up.

The steps are idempotent, so `trioetcd join` and `trioetcd member replace` can be interrupted, repeated, or run
concurrently for the same member.
"""

import shlex
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from typing import Any, Final, NamedTuple, Protocol

import trio

from trioetcd.api import messages as m
from trioetcd.api.errors import ErrorKind
from trioetcd.client import EtcdError, MemberNotFound
from trioetcd.client.transport.failures import is_final
from trioetcd.config import urls_overlap
from trioetcd.config.advice import Command, advise, then

RETRY_SECONDS: Final = 1.0
OUTAGE_SECONDS_MAX: Final = 60.0
"""Limits a removal and the addition that may follow it, because the removed member may be the only endpoint."""

type Report = Callable[[str], None]
"""A progress callback. It may be called repeatedly with the same message."""

_NOT_READY: Final = frozenset(
    kind.message
    for kind in (
        *(ErrorKind.UNHEALTHY, ErrorKind.LEARNER_NOT_READY),
        *(ErrorKind.MEMBER_NOT_ENOUGH_STARTED, ErrorKind.TOO_MANY_LEARNERS, ErrorKind.TIMEOUT),
    )
)
"""Errors that end once the members have started or caught up."""
_ALREADY_ADDED: Final = frozenset({ErrorKind.MEMBER_EXIST.message, ErrorKind.PEER_URL_EXIST.message})


class ClusterCaller(Protocol):
    """Sends the requests of the Cluster service, as a `Client` does. Failures raise `EtcdError`."""

    async def call(self, request: object) -> Any: ...


class ChangeRefused(Exception):
    """The membership change conflicts with the cluster's members, or its endpoints are gone: retrying cannot help."""


class AlreadyStarted(ChangeRefused):
    """A member that has run uses one of the peer URLs."""

    def __init__(self, member: m.Member, peer_urls: Sequence[str]) -> None:
        command = shlex.join(["trioetcd", "member", "replace", f"{member.ID:x}", ",".join(peer_urls)])
        super().__init__(
            advise(
                f"member {member.ID:x} ({member.name}) already uses the peer URL {member.peerURLs[0]}",
                then("; ", "choose a different URL"),
                then(
                    " ",
                    f"or, if {member.name} has lost its data, run ",
                    Command(f"{command} --endpoints OTHER-MEMBER-URL"),
                ),
            )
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


async def list_members(cluster: ClusterCaller, *, linearizable: bool = True) -> tuple[m.Member, ...]:
    members = tuple((await cluster.call(m.MemberListRequest(linearizable=linearizable))).members)
    if not any(one.ID for one in members):
        raise ChangeRefused(
            "the endpoint is a gRPC proxy, which lists proxies instead of the members: pass a member's client URL"
        )
    return members


async def _when_ready[T](
    step: Callable[[], Awaitable[T]], report: Report, waiting: str, outage_seconds: float = inf
) -> T:
    """Repeat an idempotent step until the cluster accepts it, refuses it for good, or is down for `outage_seconds`."""
    deadline = inf
    while True:
        try:
            return await step()
        except EtcdError as error:
            if error.message in _NOT_READY:
                deadline = inf
            elif is_final(error):
                raise
            elif trio.current_time() >= (deadline := min(deadline, trio.current_time() + outage_seconds)):
                raise ChangeRefused(
                    f"gave up after {outage_seconds:g} s ({error.message}). The last change may have been applied, and "
                    "a member stops when it is removed: repeat this command with the endpoints of the other members"
                ) from error
            report(f"{waiting} ({error.message})")
        await trio.sleep(RETRY_SECONDS)


async def relist_members(cluster: ClusterCaller, report: Report) -> tuple[m.Member, ...]:
    """Like `list_members`, but outlast an outage, because the cluster has responded before."""
    return await _when_ready(partial(list_members, cluster), report, "waiting for the list of members")


async def add_learner(
    cluster: ClusterCaller, peer_urls: Sequence[str], report: Report, *, outage_seconds: float = inf
) -> Added:
    """Add a learner with these peer URLs, unless it was already added. Retry until the cluster accepts it.

    Raises `AlreadyStarted` if a member with one of the URLs has already started.
    """
    has_lost_race = False  # only then is there sure to be a quorum, which a linearizable list needs

    async def add() -> Added:
        nonlocal has_lost_race
        members = await list_members(cluster, linearizable=has_lost_race)
        if (found := next((one for one in members if is_at(one, peer_urls)), None)) is not None:
            if found.name:
                raise AlreadyStarted(found, peer_urls)
            return Added(found, members)
        try:
            added = await cluster.call(m.MemberAddRequest(peerURLs=[*peer_urls], isLearner=True))
        except EtcdError as error:
            if error.message not in _ALREADY_ADDED or has_lost_race:
                raise
            has_lost_race = True
            return await add()
        return Added(added.member, tuple(added.members), is_own=True)

    return await _when_ready(add, report, "waiting for the cluster to accept a new member", outage_seconds)


async def promote(cluster: ClusterCaller, member_id: int, report: Report) -> None:
    """Promote a learner once it has caught up. Raises `ChangeRefused` if it is removed first."""
    send = partial(cluster.call, m.MemberPromoteRequest(ID=member_id))
    try:
        await _when_ready(send, report, "waiting for the learner to catch up")
    except MemberNotFound as error:
        raise ChangeRefused(f"member {member_id:x} was removed from the cluster before its promotion") from error
    except EtcdError as error:
        if error.message != ErrorKind.MEMBER_NOT_LEARNER.message:  # already promoted
            raise


async def remove(cluster: ClusterCaller, member_id: int, report: Report) -> None:
    """Remove a member, retrying until that is safe for the quorum."""
    send = partial(cluster.call, m.MemberRemoveRequest(ID=member_id))
    with suppress(MemberNotFound):  # already removed
        await _when_ready(send, report, f"member {member_id:x} cannot be removed yet", OUTAGE_SECONDS_MAX)
