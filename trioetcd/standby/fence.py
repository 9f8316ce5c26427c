"""The fence, which makes a source reject writes.

A fence is a CORRUPT alarm. It goes through the source's log, so every later write fails, including lease expiry. Its
member ID is not a real member's: the high half identifies the standby, and the low half the promotion attempt.

Invariant: a fence is lifted only when the attempt that raised it can no longer open the standby. Either it never sent
OPEN, or a later claim has ended its session. An attempt therefore claims before it fences, and never claims again.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import trio

from trioetcd.api import messages as m
from trioetcd.api.standby import StandbyResponse
from trioetcd.client import Client, EtcdError
from trioetcd.client.errors import Unimplemented
from trioetcd.standby.session import StandbySession, header_of, read_status
from trioetcd.standby.source import CALL_SECONDS, Caller, Runtime, Source, is_permanent

_LIFT_SECONDS: Final = 30.0
_RETRY_SECONDS: Final = 0.25


def new_fence_id(status: StandbyResponse, runtime: Runtime) -> int:
    return fence_id_for(header_of(status).cluster_id, runtime)


def fence_id_for(successor_id: int, runtime: Runtime) -> int:
    return successor_id >> 32 << 32 | runtime.random.getrandbits(32) | 1


def is_own_fence(alarm_id: int, status: StandbyResponse) -> bool:
    return alarm_id >> 32 == header_of(status).cluster_id >> 32


async def own_fences(source: Source, status: StandbyResponse) -> set[int]:
    return {one for one in await source.corrupt_alarms() if is_own_fence(one, status)}


def may_be_foreign_fence(alarm_id: int, status: StandbyResponse) -> bool:
    """A corruption check that cannot tell which member is corrupt raises an alarm with ID 0, which no fence has."""
    return alarm_id != 0 and not is_own_fence(alarm_id, status)


async def has_foreign_fence(source: Source, alarms: Iterable[int], status: StandbyResponse) -> bool:
    """Return whether another standby raised any of these alarms. The alarm of a corrupt member has that member's ID."""
    others = {one for one in alarms if may_be_foreign_fence(one, status)}
    return bool(others) and not others <= {one.ID for one in (await source.call(m.MemberListRequest())).members}


async def is_demoted(source: Client, status: StandbyResponse) -> bool:
    """Return whether a standby's source has itself become a standby, which lifts its fence."""
    try:
        theirs = await read_status(source)
    except Unimplemented:  # etcd
        return False
    return theirs.active and header_of(theirs).cluster_id == status.source_id


async def raise_fence(source: Source, fence_id: int) -> None:
    """If this fails or is cancelled, the fence may still take effect at any later time."""
    await source.call(m.AlarmRequest(m.AlarmAction.ACTIVATE, fence_id, m.AlarmType.CORRUPT))


async def lift_fence(source: Source, fence_id: int, *, is_in_flight: bool = False) -> bool:
    """Lift a fence, and return whether it is gone for good.

    A request that `is_in_flight` cannot be withdrawn, so this waits for its fence to appear.
    """
    request = m.AlarmRequest(m.AlarmAction.DEACTIVATE, fence_id, m.AlarmType.CORRUPT)
    deadline = trio.current_time() + _LIFT_SECONDS
    while True:
        is_last_attempt = trio.current_time() >= deadline
        try:
            if (await source.call(request, CALL_SECONDS)).alarms or not is_in_flight:
                return True
        except EtcdError as error:
            if is_permanent(error) or is_last_attempt:
                raise
        if is_last_attempt:
            return False
        await trio.sleep(_RETRY_SECONDS)


async def unfence(*, source: Client, standby: Caller, runtime: Runtime) -> int:
    """Lift the fences of interrupted promotions and return their number. Raises `NotStandby` if already promoted."""
    status = await read_status(standby)
    cluster = Source(source, runtime, status.source_id)
    fences = await own_fences(cluster, status)
    await StandbySession.claim(standby)  # ends the session of every attempt whose fence is in the list
    for fence_id in sorted(fences):
        await lift_fence(cluster, fence_id)
    return len(fences)
