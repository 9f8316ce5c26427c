"""Recognizes *releases*: calls that remove an existing lease, or one existing leased key.

A release needs no turn under a rate limit, because a client that cannot unlock keeps others waiting. It is defined by
its effect, since etcd's Go client unlocks with a `DeleteRange` and resigns with a `Txn`. Each release undoes a call
that did need a turn, so the exemption cannot fill the log.
"""

from collections import OrderedDict
from collections.abc import Hashable, Sequence
from typing import Final

import trio

from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError
from trioetcd.node.auth.authenticator import Authenticator
from trioetcd.node.calls import CallContext
from trioetcd.storage.mvcc.txn import all_hold

_REPEAT_SECONDS: Final = 1.0
"""A target exists until its release is applied. Repeats within this time are ordinary calls."""
_OPERATIONS_MAX: Final = 8
"""A larger transaction is not examined."""


class LockReleases:
    """Judges calls by this member's applied state."""

    def __init__(self, authenticator: Authenticator) -> None:
        self._authenticator = authenticator
        self._machine = authenticator.machine
        self._claimed: OrderedDict[Hashable, float] = OrderedDict()  # oldest first

    def claim(self, request: object, context: CallContext) -> bool:
        """Return True if the request is a permitted release, and not a repeat of a recent one."""
        if self._machine.store.is_unloaded:
            return False
        op, target = self._effect_of(request)
        if target is None:
            return False
        claimed, now = self._claimed, trio.current_time()
        while claimed and next(iter(claimed.values())) <= now - _REPEAT_SECONDS:
            claimed.popitem(last=False)
        # A client whose token was outdated repeats the call with a new one. Without authentication, any token passes.
        claim = target, context.token if self._authenticator.is_on() else None
        if claim in claimed:
            return False
        try:
            self._authenticator.check(context, op)
        except ApiError:  # the call reports it, after its turn
            return False
        claimed[claim] = now
        return True

    def _effect_of(self, request: object) -> tuple[object, Hashable | None]:
        """Return the operation that a request performs, and the lease or the version of a key that this removes."""
        match request:
            case m.LeaseRevokeRequest():
                return request, self._machine.leases.find(request.ID)
            case m.DeleteRangeRequest(range_end=b""):
                return request, self._leased(request.key)
            case m.UnlockRequest():
                return m.DeleteRangeRequest(key=request.key), self._leased(request.key)
            case m.ResignRequest(leader=m.LeaderKey(key=key, rev=revision)):
                is_own = m.Compare(key=key, target=int(m.CompareTarget.CREATE), create_revision=revision)
                return m.DeleteRangeRequest(key=key), self._leased(key, [is_own])
            case m.TxnRequest(
                success=[m.RequestOp(request_delete_range=m.DeleteRangeRequest(range_end=b"") as delete)]
            ):
                if len(request.compare) + len(request.failure) <= _OPERATIONS_MAX and _only_deletes(request):
                    return request, self._leased(delete.key, request.compare)
        return request, None

    def _leased(self, key: bytes, compares: Sequence[m.Compare] = ()) -> Hashable | None:
        if any(compare.key != key or compare.range_end for compare in compares):
            return None
        kv = self._machine.store.get(key)
        return (key, kv.mod_revision) if kv is not None and kv.lease and all_hold(compares, kv) else None


def _only_deletes(request: m.TxnRequest) -> bool:
    """Return whether the deletion is the transaction's only write, even if its comparisons fail when it is applied."""
    (op,) = request.success
    is_plain = op.request_range is None and op.request_put is None and op.request_txn is None
    return is_plain and all(one.request_range is not None for one in request.failure)
