"""Clears the lease checkpoints of a forced member, which may have missed the renewals that made them wrong."""

from collections.abc import Iterable
from typing import Final

from trioetcd.api import messages as m
from trioetcd.raft.types import Entry, EntryType
from trioetcd.storage.internal_ops import LeasesRemaining
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.requests import RaftRequest, decode_proposal

_PER_ENTRY: Final = 2000  # about 25 KB in the log


def clearing_requests(entries: Iterable[Entry], machine: StateMachine, term: int) -> list[RaftRequest]:
    """Return the requests, one per entry of `term`, after which no checkpoint of `machine` or `entries` remains.

    They go through the log, because members that join later may replay it from its start.
    """
    lease_ids = {lease.id for lease in machine.leases.all.values() if lease.remaining_ttl_seconds}
    for _, index, kind, data in entries:
        if index > machine.applied.index and kind == EntryType.NORMAL and data:
            for op, _, _ in decode_proposal(data).requests:
                if isinstance(op, LeasesRemaining):
                    lease_ids.update(one.ID for one in op.checkpoints)
    cleared = [m.LeaseCheckpoint(ID=lease_id) for lease_id in sorted(lease_ids)]
    starts = range(0, len(cleared), _PER_ENTRY)
    return [RaftRequest(LeasesRemaining(term, cleared[start : start + _PER_ENTRY])) for start in starts]
