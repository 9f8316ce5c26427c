"""Promotes a standby whose source is lost.

The source counts as lost only on evidence that it cannot accept writes: it is fenced, or so many members refuse
connections that the others have no quorum. A timeout or a member without a leader may just as well be a partition.
A fence that another standby raised is the opposite: evidence that a writable cluster exists.
"""

from __future__ import annotations

from collections.abc import Sequence

import trio

from trioetcd.api import messages as m
from trioetcd.api.standby import StandbyResponse
from trioetcd.client import Client, EtcdError
from trioetcd.standby.fence import (
    has_foreign_fence,
    is_demoted,
    lift_fence,
    may_be_foreign_fence,
    new_fence_id,
    raise_fence,
)
from trioetcd.standby.problems import FENCED, is_fenced
from trioetcd.standby.promotion import PromotionFailed, check_writable
from trioetcd.standby.session import StandbySession, header_of, read_status
from trioetcd.standby.source import CALL_SECONDS, Caller, Runtime, Source, WrongCluster

_ADVICE = "If you are sure that the source cannot accept writes, omit --source-endpoints"
_OVERTAKEN = (
    f"{FENCED} Promoting this one too would create a second writable cluster. If it is lost, add --ignore-fence"
)


async def force_promotion(
    *,
    source: Client | None,
    source_endpoints: Sequence[str],
    standby: Caller,
    bump: int,
    runtime: Runtime,
    ignores_fence: bool = False,
) -> StandbyResponse:
    """Promote a standby and return its last status. Without a `source`, the caller vouches that it is lost.

    With `ignores_fence`, the caller vouches that the standby for which the source was fenced is lost too.
    """
    status, fenced = await read_status(standby), None
    if source is not None:
        probes = [_Probe(url, Source(source.at(url), runtime, status.source_id), status) for url in source_endpoints]
        async with trio.open_nursery() as nursery:
            for probe in probes:
                nursery.start_soon(probe.run)
        if any(probe.is_overtaken for probe in probes) and not ignores_fence:
            await (await StandbySession.claim(standby)).report_fence(is_fenced=True)  # outlasts the source
            raise PromotionFailed(_OVERTAKEN)
        fenced = _check_lost(probes)
    session = await StandbySession.claim(standby)
    if is_fenced(session.status.error) and not ignores_fence:
        raise PromotionFailed(_OVERTAKEN)
    await check_writable(standby)
    if fenced is not None:  # the existing alarm may belong to an attempt that is about to lift it
        await raise_fence(fenced, fence_id := new_fence_id(session.status, runtime))
        if not ignores_fence and await has_foreign_fence(fenced, await fenced.corrupt_alarms(), session.status):
            await lift_fence(fenced, fence_id)
            raise PromotionFailed(_OVERTAKEN)
    status, revision = session.status, header_of(session.status).revision
    await session.open(revision, bump=bump + max(status.source_revision - revision, 0))
    return status


class _Probe:
    """What one endpoint of the source reported."""

    def __init__(self, url: str, member: Source, status: StandbyResponse) -> None:
        self._status = status
        self.url = url
        self.member = member
        self.is_down = False
        self.is_overtaken = False  # by another standby
        self.voters: list[m.Member] = []
        self.alarms: list[int] | None = None  # None without a quorum
        self.error = ""

    async def run(self) -> None:
        try:
            listed = await self.member.call(m.MemberListRequest(), CALL_SECONDS)
            self.voters = [one for one in listed.members if not one.isLearner]
            self.alarms = await self.member.corrupt_alarms(CALL_SECONDS)
            others = {one for one in self.alarms if may_be_foreign_fence(one, self._status)}
            self.is_overtaken = not others <= {one.ID for one in listed.members}
            if not self.alarms:
                self.is_overtaken = await is_demoted(self.member.client, self._status)
        except (EtcdError, WrongCluster) as error:
            self.is_down, self.error = _is_refused(error), str(error)


def _check_lost(probes: Sequence[_Probe]) -> Source | None:
    """Raise `PromotionFailed` unless the source is lost. If it is running but fenced, return one of its members."""
    if any(probe.alarms == [] and probe.is_overtaken for probe in probes):
        return None  # it is a standby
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
