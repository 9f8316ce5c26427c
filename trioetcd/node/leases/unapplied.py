"""Finds the renewals that a leader may answer before it has applied its log, because no unapplied entry affects them.

A leader only appends to its log, so each entry is read once per term. A new leader may have a long backlog, which is
read in slices.
"""

from collections.abc import Sequence
from typing import Final

import trio

from trioetcd.api import messages as m
from trioetcd.node.consensus.driver import RaftDriver
from trioetcd.storage.costs import lease_ended_by
from trioetcd.storage.internal_ops import LeasesRemaining, StandbyReset
from trioetcd.storage.requests import RaftRequest

_REQUESTS_PER_SLICE: Final = 1_000


class UnappliedChanges:
    """The entries of a leader's log that grant, end or shorten leases."""

    def __init__(self, driver: RaftDriver) -> None:
        self._driver = driver
        self._reading = trio.Lock()
        self._term = 0
        self._read_index = 0
        self._granted_at: dict[int, int] = {}  # the index of the last such entry, by lease ID
        self._ended_at: dict[int, int] = {}
        self._all_ended_at = 0

    async def read_log(self, term: int) -> None:
        """Read up to the end of the log, or until this member is no longer the leader of `term`."""
        driver = self._driver
        if (self._term, self._read_index) == (term, driver.last_index):  # thousands of streams may ask
            return
        async with self._reading:
            while driver.is_leader_of(term) and (self._term, self._read_index) != (term, driver.last_index):
                if self._term != term:
                    self._term, self._read_index, self._all_ended_at = term, 0, 0
                    self._granted_at, self._ended_at = {}, {}
                applied, last, count = driver.applied_index, driver.last_index, 0
                self._granted_at, self._ended_at = _after(self._granted_at, applied), _after(self._ended_at, applied)
                for index, requests in driver.requests_after(max(applied, self._read_index)):
                    self._note(index, requests)
                    if (count := count + len(requests)) >= _REQUESTS_PER_SLICE:
                        count = 0
                        await trio.lowlevel.checkpoint()
                self._read_index = last

    def _note(self, index: int, requests: Sequence[RaftRequest]) -> None:
        for op, _, _ in requests:
            self._ended_at[lease_ended_by(op)] = index
            if isinstance(op, m.LeaseGrantRequest):
                self._granted_at[op.ID] = index
            elif isinstance(op, LeasesRemaining) and op.term != self._term:
                self._ended_at.update((checkpoint.ID, index) for checkpoint in op.checkpoints)
            elif _may_stop_renewals(op):
                self._all_ended_at = index
        self._read_index = index

    def spares(self, lease_id: int, *, exists: bool) -> bool:
        """Return whether a renewal would get the same answer once the log is applied. Call right after `read_log`."""
        changed_at = self._ended_at if exists else self._granted_at
        return max(self._all_ended_at, changed_at.get(lease_id, 0)) <= self._driver.applied_index


def _after(indexes: dict[int, int], applied_index: int) -> dict[int, int]:
    return {lease_id: index for lease_id, index in indexes.items() if index > applied_index}


def _may_stop_renewals(op: object) -> bool:
    """Return whether a request may make this cluster a standby, or retire it."""
    if isinstance(op, m.AlarmRequest):
        return op.action == m.AlarmAction.ACTIVATE and op.alarm == m.AlarmType.CORRUPT
    return isinstance(op, StandbyReset)
