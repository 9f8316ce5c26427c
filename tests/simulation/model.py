"""A reference implementation of keys, leases and permissions. It shares no logic with the server.

The model executes the committed log. That fixes the order that a linearizability checker would have to search for, so
every response can be compared with the model's as soon as it arrives.
"""

from __future__ import annotations

import operator
from collections.abc import Iterator
from typing import Any, NamedTuple

import trio

from trioetcd.api import messages as m
from trioetcd.api.errors import ErrorKind
from trioetcd.storage.internal_ops import LeaseExpired
from trioetcd.storage.requests import RaftRequest

Keys = dict[bytes, m.KeyValue]
GUEST, GUEST_KEY = "guest", b"k/a"
"""A user, and the only key that it can be granted."""

WRITES = (m.PutRequest, m.DeleteRangeRequest, m.TxnRequest)
_RESULTS = (operator.eq, operator.gt, operator.lt, operator.ne)  # by CompareResult
_TARGETS = ("version", "create_revision", "mod_revision", "value", "lease")  # by CompareTarget


class Outcome(NamedTuple):
    request: object
    result: object  # the revision and `summarize` of the response, or an error message


class Model:
    def __init__(self) -> None:
        self.states: list[Keys] = [{}, {}]  # by revision
        self.events: list[m.Event] = []
        self.outcomes: list[Outcome] = []
        self.compacted = 0
        self.leases: set[int] = set()
        self.auth_revision = 0  # 0 while auth is off
        self.guest_access = [False]  # after each change
        self._promised_until: dict[int, float] = {}
        self._expired_at: dict[int, float] = {}
        self._values: set[bytes] = set()

    @property
    def revision(self) -> int:
        return len(self.states) - 1

    def apply(self, request: RaftRequest, term: int) -> None:
        op, user, auth_revision = request
        is_stale = auth_revision < self.auth_revision
        match op:
            case m.PutRequest() | m.DeleteRangeRequest() | m.TxnRequest() if not is_stale:
                self.outcomes.append(Outcome(op, self._write(op, user)))
            case m.LeaseGrantRequest():
                self.leases.add(op.ID)
            case m.LeaseRevokeRequest() if not (is_stale and self._keys_of(op.ID)):
                self._revoke(op.ID)
            case LeaseExpired() if op.term == term and op.lease_id in self.leases:
                self._expired_at[op.lease_id] = trio.current_time()
                self.promise(op.lease_id, 0)
                self._revoke(op.lease_id)
            case m.CompactionRequest() if op.revision <= self.revision:
                self.compacted = max(self.compacted, op.revision)
            case m.AuthRoleGrantPermissionRequest():
                self._set_guest_access(True)
            case m.AuthRoleRevokePermissionRequest() if self.guest_access[-1]:
                self._set_guest_access(False)

    def _set_guest_access(self, is_granted: bool) -> None:
        self.guest_access.append(is_granted)
        self.auth_revision += 1

    def promise(self, lease: int, until: float) -> None:
        """Record that a client may rely on a lease until then."""
        until = self._promised_until[lease] = max(until, self._promised_until.get(lease, 0))
        expired_at = self._expired_at.get(lease, until)
        assert expired_at >= until - 1e-6, f"a lease expired early: {lease:x} at {expired_at}, not {until}"

    def _keys_of(self, lease: int) -> list[bytes]:
        return sorted(key for key, kv in self.states[-1].items() if kv.lease == lease)

    def _revoke(self, lease: int) -> None:
        self.leases.discard(lease)
        deletions = [m.RequestOp(request_delete_range=m.DeleteRangeRequest(key=key)) for key in self._keys_of(lease)]
        self._write(m.TxnRequest(success=deletions), "")

    def _write(self, op: Any, user: str) -> object:
        if user == GUEST and not (self.guest_access[-1] and is_for_guest(op)):
            return ErrorKind.PERMISSION_DENIED.message
        keys, events = dict(self.states[-1]), []
        result = self._execute(op, self.states[-1], keys, events)
        if any(event.kv.lease and event.kv.lease not in self.leases for event in events):
            return ErrorKind.LEASE_NOT_FOUND.message
        if events:
            values = {event.kv.value for event in events} - {b""}
            assert not values & self._values, f"a write was committed twice: {op}"
            self._values |= values
            self.states.append(keys)
            self.events += events
        return self.revision, result

    def read(self, op: Any, revision: int) -> object:
        assert revision <= self.revision, f"a read saw an uncommitted revision: {revision}"
        return self._execute(op, self.states[revision], self.states[revision], [])

    def _execute(self, op: Any, before: Keys, keys: Keys, events: list[m.Event]) -> object:
        revision = self.revision + 1
        match op:
            case m.RangeRequest():
                return _range(op, self.states[op.revision] if op.revision else keys)
            case m.PutRequest():
                old = keys.get(op.key)
                created, version = (old.create_revision, old.version + 1) if old else (revision, 1)
                keys[op.key] = m.KeyValue(op.key, created, revision, version, op.value, op.lease)
                events.append(m.Event(m.EventType.PUT, keys[op.key], old))
                return old if op.prev_kv else None
            case m.DeleteRangeRequest():
                deleted = _select(op, keys)
                for kv in deleted:
                    events.append(m.Event(m.EventType.DELETE, m.KeyValue(kv.key, 0, revision), keys.pop(kv.key)))  # noqa: PERF401
                return len(deleted), deleted if op.prev_kv else []
        succeeded = all(_holds(compare, before) for compare in op.compare)
        branch = op.success if succeeded else op.failure
        return succeeded, [self._execute(_unwrap(one), before, keys, events) for one in branch]


def summarize(response: Any) -> object:
    """Return the fields of a response that the model predicts."""
    match response:
        case m.RangeResponse():
            return list(response.kvs), response.count, response.more
        case m.PutResponse():
            return response.prev_kv
        case m.DeleteRangeResponse():
            return response.deleted, list(response.prev_kvs)
    return response.succeeded, [
        summarize(one.response_range or one.response_put or one.response_delete_range or one.response_txn)
        for one in response.responses
    ]


def parts_of(op: Any) -> Iterator[Any]:
    """Yield every comparison and simple request within a request."""
    if isinstance(op, m.TxnRequest):
        yield from op.compare
        for one in op.success + op.failure:
            yield from parts_of(_unwrap(one))
    else:
        yield op


def is_for_guest(op: Any) -> bool:
    return all(part.key == GUEST_KEY and not getattr(part, "range_end", b"") for part in parts_of(op))


def _unwrap(op: m.RequestOp) -> Any:
    return op.request_range or op.request_put or op.request_delete_range or op.request_txn


def _select(op: Any, keys: Keys) -> list[m.KeyValue]:
    return [keys[key] for key in sorted(keys) if op.key <= key < (op.range_end or op.key + b"\0")]


def _holds(compare: m.Compare, keys: Keys) -> bool:
    field = _TARGETS[compare.target]
    kvs = _select(compare, keys) or [m.KeyValue()]
    return all(_RESULTS[compare.result](getattr(kv, field), getattr(compare, field) or 0) for kv in kvs)


def _range(op: m.RangeRequest, keys: Keys) -> object:
    found = _select(op, keys)
    kvs = [] if op.count_only else [kv for kv in found if kv.mod_revision >= op.min_mod_revision]
    field = ("key", *_TARGETS)[op.sort_target]
    kvs.sort(key=operator.attrgetter(field), reverse=op.sort_order == m.SortOrder.DESCEND)
    return kvs[: op.limit or None], len(found), 0 < op.limit < len(kvs)
