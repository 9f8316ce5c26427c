"""Warns as the database approaches its quota, and disarms NOSPACE once there is space again.

A member disarms its own alarm and those whose member is gone, after a removal or a restore. It disarms none that an
operator raised to stop writes.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

import trio

from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError
from trioetcd.log import Logger
from trioetcd.node.consensus.proposals import Proposals
from trioetcd.node.space.quota import Quota
from trioetcd.slicing.scheduling import run_slices
from trioetcd.storage.internal_ops import AlarmEnded
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.mvcc.usage import Usage, estimate_usage, measure_history
from trioetcd.storage.requests import RaftRequest

INTERVAL_SECONDS: Final = 5.0
WARNING_PERCENTS: Final = (70, 85, 95)
DISARM_PERCENT: Final = 90
"""The alarm is disarmed below this percentage of the quota. The margin prevents flapping."""
_LARGEST: Final = 3


class QuotaMonitor:
    """Checks this member's quota usage every few seconds."""

    def __init__(
        self,
        *,
        machine: StateMachine,
        member_id: int,
        proposals: Proposals,
        quota: Quota,
        ends_alarm: bool,
        check_known: Callable[[type], Awaitable[None]],
        log: Logger,
    ) -> None:
        self._machine = machine
        self._member_id = member_id
        self._proposals = proposals
        self._quota = quota
        self._ends_alarm = ends_alarm
        self._check_known = check_known
        self._log = log
        self._warned_percent = 0

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Check usage periodically until cancelled."""
        task_status.started()
        while True:
            await trio.sleep(INTERVAL_SECONDS)
            if self._quota.limit_bytes is None or self._machine.store.compaction.is_recovering:
                continue
            percent = 100 * self._machine.used_bytes // self._quota.limit_bytes
            await self._warn(percent)
            if percent < DISARM_PERCENT and self._ends_alarm and self._disarmable():
                await self._disarm(percent)

    def _disarmable(self) -> list[int]:
        """Return the member IDs of the alarms that this member is responsible for."""
        raised = self._machine.alarms.raised_by_members(m.AlarmType.NOSPACE)
        return [one for one in raised if one == self._member_id or not self._machine.members.knows(one)]

    async def _warn(self, percent: int) -> None:
        reached = max((one for one in WARNING_PERCENTS if one <= percent), default=0)
        if reached > self._warned_percent:
            store = self._machine.store
            history = await run_slices(measure_history(store))
            largest = await run_slices(estimate_usage(store, history, _LARGEST))
            self._log.warning(
                f"the database has reached {reached}% of its quota",
                size_bytes=self._machine.used_bytes,
                history_bytes=history.size_bytes,
                quota_size_bytes=self._quota.limit_bytes,
                largest=[_describe(one) for one in largest],
                hint="a compaction frees history; deleted keys use space until they are compacted too",
            )
        self._warned_percent = reached

    async def _disarm(self, percent: int) -> None:
        try:
            await self._check_known(AlarmEnded)
            if not (member_ids := self._disarmable()):  # an operator intervened during the check
                return
            request = AlarmEnded(member_id=member_ids[0], alarm=int(m.AlarmType.NOSPACE))
            await self._proposals.submit(RaftRequest(request), bounded=False)
        except ApiError as error:
            self._log.warning("failed to disarm the NOSPACE alarm", error=error.message)
            return
        self._log.warning(
            "usage is below the quota again: disarmed the NOSPACE alarm",
            member_id=f"{request.member_id:x}",
            percent_of_quota=percent,
        )


def _describe(usage: Usage) -> str:
    return f"{usage.prefix.decode(errors='backslashreplace')}* {usage.size_bytes} ({usage.history_bytes} history)"
