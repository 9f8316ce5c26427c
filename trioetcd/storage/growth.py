"""Estimates database growth for the quota, and identifies the requests to reject when the quota is exceeded.

The estimates match etcd's (server/etcdserver/quota.go), which include nested transactions since 3.5.33.
"""

from collections.abc import Iterable
from typing import Final

from trioetcd.api import messages as m
from trioetcd.storage.v2.request import V2DirectoryUpdate, V2Request

PUT_OVERHEAD_BYTES: Final = 256
LEASE_BYTES: Final = 64
COPIES_MAX: Final = 16
"""Limit on `copied_values` for requests that share a log entry, and for entries that share an apply slice."""
_GROWING_METHODS: Final = frozenset({"PUT", "POST"})
_V2_WRITES: Final = frozenset({V2Request, V2DirectoryUpdate})


def growth_bytes(op: object) -> int:
    """Estimate the bytes that a request adds to the database. Requests that add none are exempt from the quota."""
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
    return type(op) in _V2_WRITES  # events and failed comparisons contain the previous value


def count_operations(op: object) -> int:
    """Count a request and, if it is a transaction, its compares and the operations of both branches."""
    count = 1
    if type(op) is m.TxnRequest:
        count += len(op.compare)
        for one in op.success + op.failure:
            count += 1 if one.request_txn is None else count_operations(one.request_txn)
    return count


def is_refused_when_full(op: object) -> bool:
    """Return whether the state machine rejects a request while the NOSPACE alarm is active.

    Nested transactions are not inspected, because stored logs and members of 4.0.0 apply them that way. `Quota`
    therefore rejects nested puts before they are proposed.
    """
    if isinstance(op, m.TxnRequest):
        return any(one.request_put is not None for one in (*op.success, *op.failure))
    return growth_bytes(op) > 0
