"""Decides whether etcd accepted a request in its WAL.

etcd checks permissions when it applies an entry, so the WAL also holds rejected requests. Its rules differ from
trioetcd's, and some changed in patch releases, while its files record only the minor version. Guessing would either
drop an acknowledged write or apply a rejected one, so a request on which the releases disagree raises `UnknownOutcome`.
"""

from typing import Final

from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError
from trioetcd.storage.auth.access import AuthInfo
from trioetcd.storage.growth import growth_bytes, is_refused_when_full
from trioetcd.storage.machine import StateMachine

_UNCHECKED: Final = (m.LeaseGrantRequest, m.LeaseCheckpointRequest, m.CompactionRequest, m.AlarmRequest)
"""Releases that check permissions for these requests do so before writing them to the WAL."""


class UnknownOutcome(Exception):
    """Some etcd releases accept the request and others reject it. The message describes the request."""


def was_permitted(machine: StateMachine, caller: AuthInfo, op: object) -> bool:
    """Return whether etcd permitted `op` in the machine's current state. Raises `UnknownOutcome`."""
    if _is_permitted(machine, caller, op):
        if machine.alarms.no_space and growth_bytes(op) and not is_refused_when_full(op):
            raise UnknownOutcome("a put in a nested transaction during a NOSPACE alarm")
        if isinstance(op, m.AuthRoleGrantPermissionRequest) and op.perm is not None and _is_invalid(op.perm):
            raise UnknownOutcome("a permission for an invalid key range")
        return True
    if machine.alarms.any:
        raise UnknownOutcome("an unauthorized request during an alarm")
    if isinstance(op, m.TxnRequest) and _is_permitted(machine, caller, _always_checked(op)):
        raise UnknownOutcome("a transaction with an unauthorized nested transaction, lease or prev_kv")
    if isinstance(op, m.LeaseRevokeRequest) and any(
        user.is_root and user.name == caller.username for user in machine.auth.users()
    ):
        raise UnknownOutcome("a lease revocation with an outdated root token")
    return False


def _is_permitted(machine: StateMachine, caller: AuthInfo, op: object) -> bool:
    if isinstance(op, _UNCHECKED):
        return True
    if isinstance(op, m.LeaseRevokeRequest):
        lease = machine.leases.find(op.ID)
        if lease is None or not lease.keys:
            return True
    try:
        machine.auth.check_op(caller, op)
    except ApiError:
        return False
    return True


def _is_invalid(permission: m.Permission) -> bool:
    return not permission.key or b"\0" < permission.range_end <= permission.key


def _always_checked(txn: m.TxnRequest) -> m.TxnRequest:
    """Return the parts of a transaction for which every release checks permissions."""
    ops = [
        op if op.request_put is None else m.RequestOp(request_put=m.PutRequest(key=op.request_put.key))
        for op in (*txn.success, *txn.failure)
        if op.request_txn is None
    ]
    return m.TxnRequest(compare=txn.compare, success=ops)
