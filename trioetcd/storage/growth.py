"""Estimates how much a request lets the database grow, for the quota; names what is refused while it is full.

The figures are etcd's (server/etcdserver/quota.go), which counts nested transactions since 3.5.33.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from trioetcd.api import messages as m
from trioetcd.storage.v2.request import V2Request

PUT_OVERHEAD_BYTES: Final = 256
LEASE_BYTES: Final = 64
COPIES_MAX: Final = 16
"""Limit on `copied_values` for requests that share a log entry, and for entries that share an apply step."""
_GROWING_METHODS: Final = frozenset({"PUT", "POST"})


def growth_bytes(op: object) -> int:
    """Estimate what a request adds to the database; 0 for what adds nothing, and may be done when there is no room."""
    if isinstance(op, m.PutRequest):
        return PUT_OVERHEAD_BYTES + len(op.key) + len(op.value)
    if isinstance(op, m.TxnRequest):
        return max(_branch_bytes(op.success), _branch_bytes(op.failure))
    if isinstance(op, m.LeaseGrantRequest):
        return LEASE_BYTES
    if isinstance(op, V2Request) and op.method in _GROWING_METHODS:
        return PUT_OVERHEAD_BYTES + len(op.path) + len(op.value)
    return 0


def _branch_bytes(ops: Iterable[m.RequestOp]) -> int:
    return sum(growth_bytes(op.request_put or op.request_txn) for op in ops)


def copied_values(op: object) -> int:
    """Count the stored values that applying a request may copy. Each can be far larger than the request itself."""
    if type(op) is m.TxnRequest:
        count = 0
        for one in op.success + op.failure:
            if one.request_put is not None:
                count += one.request_put.ignore_value
            elif one.request_txn is not None:
                count += copied_values(one.request_txn)
        return count
    if type(op) is m.PutRequest:
        return op.ignore_value
    return type(op) is V2Request  # events and failed comparisons contain the previous value


def is_refused_when_full(op: object) -> bool:
    """True if apply refuses a request while the alarm NOSPACE stands.

    All members must refuse the same, also those of earlier versions while a cluster is upgraded, and these do not look
    into nested transactions. So one that grows the database there alone is refused before it is proposed (`Quota`).
    """
    if isinstance(op, m.TxnRequest):
        return any(one.request_put is not None for one in (*op.success, *op.failure))
    return growth_bytes(op) > 0
