"""Promotes a standby whose source is lost.

The source counts as lost only on evidence that it cannot accept writes: it is fenced, or so many members refuse
connections that the others have no quorum. A timeout or a member without a leader may just as well be a partition.
Members that refuse connections cannot list the others, so the standby's own record of them is used (`roster.py`).
A fence that another standby raised is the opposite: evidence that a writable cluster exists.
"""

from collections.abc import Sequence
from typing import Final

import trio

from trioetcd.api import messages as m
from trioetcd.api.errors import ErrorKind
from trioetcd.api.standby import Roster, StandbyResponse
from trioetcd.client import Client, EtcdError
from trioetcd.storage.standby.states import OVERTAKEN, Event
from trioetcd.tools.standby.fence import (
    UNATTRIBUTED,
    Alarms,
    is_demoted,
    lift_fence,
    new_fence_id,
    raise_fence,
    read_alarms,
    sort_alarms,
)
from trioetcd.tools.standby.promotion import PromotionFailed, check_writable
from trioetcd.tools.standby.roster import maybe_running
from trioetcd.tools.standby.session import NotStandby, StandbySession, header_of, read_status
from trioetcd.tools.standby.source import CALL_SECONDS, Runtime, Source, UnaryCaller, WrongCluster

_ADVICE: Final = "If you are sure that the source cannot accept writes, omit --source-endpoints"
_SECOND: Final = "Promoting this one too would create a second writable cluster. If it is lost, add --ignore-fence"
_SILENCE_SECONDS: Final = 1.0
"""Several of a replicator's heartbeats."""


async def force_promotion(
    *,
    source: Client | None,
    source_endpoints: Sequence[str],
    standby: UnaryCaller,
    bump: int,
    runtime: Runtime,
    ignores_fence: bool = False,
) -> StandbyResponse:
    """Promote a standby and return its last status. Without a `source`, the caller vouches that it is lost.

    With `ignores_fence`, the caller vouches that the standby for which the source was fenced is lost too.
    """
    status, fenced = await read_status(standby), None
    if status.install_failure:
        raise PromotionFailed(f"the standby cannot finish installing a snapshot: {status.install_failure}")
    if not status.active:
        raise NotStandby
    if source is not None:
        probes = [_Probe(url, Source(source.at(url), runtime, status.source_id), status) for url in source_endpoints]
        async with trio.open_nursery() as nursery:
            for probe in probes:
                nursery.start_soon(probe.run)
        if (overtaken := next((probe for probe in probes if probe.is_overtaken), None)) and not ignores_fence:
            await (await StandbySession.claim(standby)).record_fence(is_overtaken=True)  # outlasts the source
            raise _refusal(overtaken.alarms or Alarms())
        if (fenced := _check_lost(probes, status.source_roster or Roster())) is None:
            await _check_silent(standby)
    session = await StandbySession.claim(standby)
    if not (session.state.allows(Event.FORCE) or ignores_fence):
        raise _refusal(Alarms())
    status = await check_writable(standby)
    if fenced is not None:  # the existing alarm may belong to an attempt that is about to lift it
        await raise_fence(fenced, fence_id := new_fence_id(status, session, runtime))
        if not ignores_fence and (alarms := await read_alarms(fenced, standby, raised=fence_id)).is_overtaken:
            await lift_fence(fenced, fence_id)
            raise _refusal(alarms)
    status, revision = session.status, header_of(session.status).revision
    await session.open(revision, bump=bump + max(status.source_revision - revision, 0))
    return status


def _refusal(alarms: Alarms) -> PromotionFailed:
    if alarms.unattributed and not alarms.foreign:
        return PromotionFailed(f"{UNATTRIBUTED}, and use --fence-source. Another standby may be writable. {_SECOND}")
    return PromotionFailed(f"{OVERTAKEN} {_SECOND}")


async def _check_silent(standby: UnaryCaller) -> None:
    """Raise `PromotionFailed` if a replicator still reaches the source. Each of its heartbeats needs a quorum there."""
    synced_ms = (await read_status(standby)).synced_ms
    for _ in range(2):  # one heartbeat may have been in flight
        await trio.sleep(_SILENCE_SECONDS)
        if synced_ms == (synced_ms := (await read_status(standby)).synced_ms):
            return
    raise PromotionFailed(
        "the source is running and not fenced, because the standby still receives its changes: stop it, or use "
        "--fence-source with the endpoints that the replicator uses"
    )


class _Probe:
    """What one endpoint of the source reported."""

    def __init__(self, url: str, member: Source, status: StandbyResponse) -> None:
        self._status = status
        self.url = url
        self.member = member
        self.is_down = False
        self.is_overtaken = False  # by another standby
        self.members: list[m.Member] = []
        self.alarms: Alarms | None = None  # None without a quorum
        self.error = ""

    @property
    def is_learner(self) -> bool:
        """A learner does not list the members, but its refusal shows who is running."""
        return ErrorKind.NOT_SUPPORTED_FOR_LEARNER.message in self.error

    async def run(self) -> None:
        try:
            members = (await self.member.call(m.MemberListRequest(), CALL_SECONDS)).members
            self._check_members(members)
            self.members = members
            alarms = await sort_alarms(self.member, await self.member.corrupt_alarms(CALL_SECONDS), self._status)
            self.is_overtaken, self.alarms = alarms.is_overtaken, alarms
            if not any(alarms):
                self.is_overtaken = await is_demoted(self.member.client, self._status)
        except (EtcdError, WrongCluster) as error:
            self.is_down, self.error = _is_refused(error), str(error)

    def _check_members(self, members: Sequence[m.Member]) -> None:
        """A standby that has never replicated knows its source only by the members in its snapshot."""
        known = {one.ID for one in (self._status.source_roster or Roster()).members}
        if not self._status.source_id and known and known.isdisjoint(one.ID for one in members):
            raise WrongCluster("this is not the cluster from whose snapshot the standby was created")


def _check_lost(probes: Sequence[_Probe], roster: Roster) -> Source | None:
    """Raise `PromotionFailed` unless the source is lost. If it is running but fenced, return one of its members."""
    if any(probe.alarms == Alarms() and probe.is_overtaken for probe in probes):
        return None  # it is a standby
    if any(probe.alarms == Alarms() for probe in probes):
        raise PromotionFailed("the source is running and not fenced: stop it, or use --fence-source instead")
    if fenced := next((probe.member for probe in probes if probe.alarms is not None), None):
        return fenced
    running = [probe for probe in probes if not probe.is_down]
    if unclear := next((probe for probe in running if not (probe.members or probe.is_learner)), None):
        raise PromotionFailed(f"cannot tell whether the source is down: {unclear.url}: {unclear.error}. {_ADVICE}")
    listed = [probe.members for probe in running if probe.members]
    if not (listed or roster.members):
        raise PromotionFailed(f"cannot tell whether the source is down: its members are not known. {_ADVICE}")
    refused, reached = {probe.url for probe in probes if probe.is_down}, {probe.url for probe in running}
    for members in listed or [roster.members]:
        voters = [one for one in members if not one.isLearner]
        others = maybe_running(voters, roster, refused=refused, reached=reached)
        if 2 * len(others) > len(voters):
            names = ", ".join(f"{one.name} ({' or '.join(one.clientURLs) or 'no client URL'})" for one in others)
            raise PromotionFailed(
                f"the source may still have a quorum, because these members are not known to be down: {names}. Stop "
                f"them, and list every member's client URL. {_ADVICE}"
            )
    return None


def _is_refused(error: BaseException | None) -> bool:
    """A host name refuses only if all of its addresses do (`net/sockets/dialing.py`)."""
    return error is not None and (isinstance(error, ConnectionRefusedError) or _is_refused(error.__cause__))
