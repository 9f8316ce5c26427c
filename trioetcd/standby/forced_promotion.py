"""Promotes a standby whose source is lost.

The source counts as lost only on evidence that it cannot accept writes: it is fenced, or so many members refuse
connections that the others have no quorum. A timeout or a member without a leader may just as well be a partition.
"""

from __future__ import annotations

from collections.abc import Sequence

import trio

from trioetcd.api import messages as m
from trioetcd.api.standby import StandbyResponse
from trioetcd.client import Client, EtcdError
from trioetcd.standby.fence import new_fence_id, raise_fence
from trioetcd.standby.promotion import PromotionFailed, check_writable
from trioetcd.standby.session import StandbySession, header_of, read_status
from trioetcd.standby.source import CALL_SECONDS, Caller, Runtime, Source, WrongCluster

_ADVICE = "If you are sure that the source cannot accept writes, omit --source-endpoints"


async def force_promotion(
    *, source: Client | None, source_endpoints: Sequence[str], standby: Caller, bump: int, runtime: Runtime
) -> StandbyResponse:
    """Promote a standby and return its last status. Without a `source`, the caller vouches that it is lost."""
    fenced = None
    if source is not None:
        source_id = (await read_status(standby)).source_id
        fenced = await _check_lost({url: Source(source.at(url), runtime, source_id) for url in source_endpoints})
    session = await StandbySession.claim(standby)
    await check_writable(standby)
    if fenced is not None:  # the existing alarm may belong to an attempt that is about to lift it
        await raise_fence(fenced, new_fence_id(session.status, runtime))
    status, revision = session.status, header_of(session.status).revision
    await session.open(revision, bump=bump + max(status.source_revision - revision, 0))
    return status


class _Probe:
    """What one endpoint of the source reported."""

    def __init__(self, url: str, member: Source) -> None:
        self.url = url
        self.member = member
        self.is_down = False
        self.voters: list[m.Member] = []
        self.alarms: list[int] | None = None  # None without a quorum
        self.error = ""

    async def run(self) -> None:
        try:
            listed = await self.member.call(m.MemberListRequest(), CALL_SECONDS)
            self.voters = [one for one in listed.members if not one.isLearner]
            self.alarms = await self.member.corrupt_alarms(CALL_SECONDS)
        except (EtcdError, WrongCluster) as error:
            self.is_down, self.error = _is_refused(error), str(error)


async def _check_lost(members: dict[str, Source]) -> Source | None:
    """Raise `PromotionFailed` unless the source is lost. If it is running but fenced, return one of its members."""
    probes = [_Probe(url, member) for url, member in members.items()]
    async with trio.open_nursery() as nursery:
        for probe in probes:
            nursery.start_soon(probe.run)
    if any(probe.alarms == [] for probe in probes):
        raise PromotionFailed("the source is running and not fenced: stop it, or use --fence-source instead")
    if fenced := next((probe.member for probe in probes if probe.alarms), None):
        return fenced
    down = {probe.url for probe in probes if probe.is_down}
    for probe in probes:
        if probe.is_down:
            continue
        if not probe.voters:
            raise PromotionFailed(f"cannot tell whether the source is down: {probe.url}: {probe.error}. {_ADVICE}")
        others = [one.name for one in probe.voters if not (one.clientURLs and down.issuperset(one.clientURLs))]
        if 2 * len(others) > len(probe.voters):
            raise PromotionFailed(
                f"the source may still have a quorum: {probe.url} is running ({probe.error}), and these members are "
                f"not known to be down: {', '.join(others)}. Stop them, and list every member's client URL. {_ADVICE}"
            )
    return None


def _is_refused(error: BaseException | None) -> bool:
    if isinstance(error, BaseExceptionGroup):  # one error for each address of a host name
        return any(map(_is_refused, error.exceptions))
    return error is not None and (isinstance(error, ConnectionRefusedError) or _is_refused(error.__cause__))
