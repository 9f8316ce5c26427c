"""A reference implementation of keys, leases, alarms and permissions. It shares no logic with the server.

The model executes the committed log. That fixes the order that a linearizability checker would have to search for, so
every response can be compared with the model's as soon as it arrives.
"""

import math
import operator
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

import trio

from trioetcd.api import messages as m
from trioetcd.api.errors import ErrorKind
from trioetcd.storage.internal_ops import AlarmEnded, AlarmRaised, HistoryExpired, LeaseExpired, LeasesRemaining
from trioetcd.storage.requests import RaftRequest

Keys = dict[bytes, m.KeyValue]
GUEST = "guest"
"""A user and its role. Its permissions change during the run."""
NOSPACE, CORRUPT = int(m.AlarmType.NOSPACE), int(m.AlarmType.CORRUPT)

WRITES = (m.PutRequest, m.DeleteRangeRequest, m.TxnRequest, m.LeaseRevokeRequest, m.CompactionRequest)
ACCESS_CHANGES = (
    *(m.AuthRoleGrantPermissionRequest, m.AuthRoleRevokePermissionRequest),
    *(m.AuthUserGrantRoleRequest, m.AuthUserRevokeRoleRequest, m.AuthUserChangePasswordRequest),
    *(m.AuthRoleAddRequest, m.AuthRoleDeleteRequest),
)
TARGETS = ("version", "create_revision", "mod_revision", "value", "lease")  # by CompareTarget
_RESULTS = (operator.eq, operator.gt, operator.lt, operator.ne)  # by CompareResult
_STABLE_SORT_MAX = 6  # etcd's sort may reorder ties among more keys


class Outcome(NamedTuple):
    request: object
    result: object  # the revision and `summarize` of the response, or an error message


class Refused(Exception):
    def __init__(self, kind: ErrorKind) -> None:
        super().__init__(kind.message)


class Access(NamedTuple):
    """The guest's permissions at one point in the log."""

    has_role: bool
    grants: dict[tuple[bytes, bytes], int]  # the permission type, by key and range end
    role_exists: bool = True

    def permits(self, op: Any) -> bool:
        """Check the keys that a request names. Keys that it affects through a lease are not included."""
        return all(map(self._permits_part, parts_of(op)))

    def _permits_part(self, part: Any) -> bool:
        is_write = isinstance(part, WRITES)
        if is_write and not self._covers(part, m.PermissionType.WRITE):
            return False
        return (is_write and not part.prev_kv) or self._covers(part, m.PermissionType.READ)

    def _covers(self, part: Any, needed: int) -> bool:
        spans = [_bounds(*span) for span, kind in self.grants.items() if kind in (needed, m.PermissionType.READWRITE)]
        start, end = _bounds(part.key, getattr(part, "range_end", b""))
        gaps = [start, *(high for _, high in spans if start < high < end)]  # a gap can start only here
        return self.has_role and all(any(low <= key < high for low, high in spans) for key in gaps)


class Checkpoint(NamedTuple):
    """The model's state after one log entry."""

    revision: int
    compacted: int
    leases: dict[int, tuple[int, int]]  # the granted and the checkpointed TTL, by ID
    alarms: dict[tuple[int, int], bool]


class Model:
    def __init__(self, clock: Callable[[], float] = trio.current_time) -> None:
        self._clock = clock
        self.states: list[Keys] = [{}, {}]  # by revision
        self.events: list[m.Event] = []
        self.outcomes: list[Outcome] = []
        self.compacted = self.compacted_automatically = 0
        self.leases: dict[int, int] = {}  # the TTL, by ID
        self._remaining: dict[int, int] = {}  # the checkpointed TTL, by lease ID
        self.grants = 0
        self.grant_numbers: dict[int, int] = {}  # the value of `grants` after each lease ID was last granted
        self.auth_revision = 0  # 0 while auth is off
        self.guest_access = [Access(True, {})]  # after each change
        self.alarms: dict[tuple[int, int], bool] = {}  # whether an operator raised it, by type and member ID
        self.has_had_alarm = False
        self.memberships: dict[int, set[tuple[int, bool]]] = {}  # IDs and learner flags as observed, by change index
        self.no_space_until = -math.inf  # when the last NOSPACE alarm was cleared
        self.corrupt_members: set[int] = set()  # the IDs that a CORRUPT alarm may name
        self.committed_at = [0.0, 0.0]  # by revision
        self.promised_until: dict[int, float] = {}  # by lease ID
        self._expired_at: dict[int, float] = {}
        self._users: set[str] = set()  # besides root and the guest
        self._values: set[bytes] = set()

    @property
    def revision(self) -> int:
        return len(self.states) - 1

    def checkpoint(self) -> Checkpoint:
        leases = {lease: (ttl, self._remaining[lease]) for lease, ttl in self.leases.items()}
        return Checkpoint(self.revision, self.compacted, leases, self.alarms)

    def apply(self, request: RaftRequest, term: int) -> None:
        op, user, auth_revision = request
        if refusal := self._alarm_against(op):
            self.outcomes.append(Outcome(op, refusal.message))
        elif isinstance(op, WRITES):
            if auth_revision >= self.auth_revision or not self._key_requests(op):
                self.outcomes.append(Outcome(op, self._result_of(op, user)))
        elif isinstance(op, HistoryExpired):
            if op.revision > self.compacted:
                self.compacted = self.compacted_automatically = op.revision
        elif isinstance(op, m.AlarmRequest | AlarmRaised | AlarmEnded):
            self._change_alarms(op)
        elif isinstance(op, m.LeaseGrantRequest) and op.ID not in self.leases:
            self.leases[op.ID], self._remaining[op.ID] = op.TTL, 0
            self.grants = self.grant_numbers[op.ID] = self.grants + 1
            self._expired_at.pop(op.ID, None)
            self.promised_until.pop(op.ID, None)
        elif isinstance(op, LeaseExpired) and op.term == term and op.lease_id in self.leases:
            self._expired_at[op.lease_id] = self._clock()
            self.promise(op.lease_id, 0)
            self._revoke(op.lease_id)
        elif isinstance(op, LeasesRemaining) and op.term == term:
            for one in op.checkpoints:
                self._remaining[one.ID] = one.remaining_TTL
                self.promise(one.ID, 0)
        elif isinstance(op, ACCESS_CHANGES) and self.auth_revision and user != GUEST:
            self._change_access(op)
        elif isinstance(op, m.AuthUserAddRequest | m.AuthUserDeleteRequest) and self.auth_revision:
            users = self._users | {op.name} if isinstance(op, m.AuthUserAddRequest) else self._users - {op.name}
            self.auth_revision += users != self._users
            self._users = users

    def has_alarm(self, alarm: int) -> bool:
        return any(kind == alarm for kind, _ in self.alarms)

    def _alarm_against(self, op: Any) -> ErrorKind | None:
        if self.has_alarm(CORRUPT) and isinstance(op, (*WRITES, m.LeaseGrantRequest, LeaseExpired, HistoryExpired)):
            return ErrorKind.CORRUPT
        # Nested puts are rejected before they are proposed, but not afterwards.
        parts = map(_unwrap, op.success + op.failure) if isinstance(op, m.TxnRequest) else [op]
        if self.has_alarm(NOSPACE) and any(isinstance(one, m.PutRequest | m.LeaseGrantRequest) for one in parts):
            return ErrorKind.NO_SPACE
        return None

    def _change_alarms(self, op: Any) -> None:
        is_manual = isinstance(op, m.AlarmRequest)
        key = op.alarm, op.memberID if is_manual else op.member_id
        if isinstance(op, AlarmRaised) or (is_manual and op.action == m.AlarmAction.ACTIVATE):
            self.alarms = self.alarms | {key: is_manual or self.alarms.get(key, False)}
            self.has_had_alarm = True
            self.no_space_until = math.inf if op.alarm == NOSPACE else self.no_space_until
        elif not is_manual or op.action == m.AlarmAction.DEACTIVATE:
            self.alarms = {other: value for other, value in self.alarms.items() if other != key}
            if not self.has_alarm(NOSPACE):
                self.no_space_until = min(self.no_space_until, self._clock())

    def retained_history(self, revision: int, compacted: int) -> list[m.KeyValue]:
        """Return the changes up to `revision` that survive a compaction, in the order in which they were made."""
        kvs = [event.kv for event in self.events if event.kv.mod_revision <= revision]
        return [kv for kv in kvs if kv.mod_revision >= compacted or self.states[compacted].get(kv.key) == kv]

    def _change_access(self, op: Any) -> None:
        has_role, grants, role_exists = self.guest_access[-1]
        match op:
            case m.AuthRoleGrantPermissionRequest() if role_exists:
                grants = grants | {(op.perm.key, op.perm.range_end): op.perm.permType}
            case m.AuthRoleRevokePermissionRequest() if (op.key, op.range_end) in grants:
                grants = {span: kind for span, kind in grants.items() if span != (op.key, op.range_end)}
            case m.AuthUserGrantRoleRequest() if role_exists and not has_role:
                has_role = True
            case m.AuthUserRevokeRoleRequest() if has_role:
                has_role = False
            case m.AuthRoleDeleteRequest() if role_exists:
                has_role, grants, role_exists = False, {}, False
            case m.AuthRoleAddRequest() if not role_exists:
                role_exists = True
            case m.AuthUserChangePasswordRequest():
                pass
            case _:
                self.auth_revision -= 1  # the request has no effect
        self.auth_revision += 1
        self.guest_access.append(Access(has_role, grants, role_exists))

    def promise(self, lease: int, until: float) -> None:
        """Record that a client may rely on a lease until then."""
        until = self.promised_until[lease] = max(until, self.promised_until.get(lease, 0))
        expired_at = self._expired_at.get(lease, until)
        assert expired_at >= until - 1e-6, (
            f"a lease expired early: {lease:x} expired at {expired_at}, but was valid until {until}"
        )
        remaining = self._remaining.get(lease) if lease in self.leases else None
        assert not remaining or self._clock() + remaining >= until - 1e-6, (
            f"the next leader would expire a lease early: {lease:x} has {remaining} s left, but is valid until {until}"
        )

    def keys_of(self, lease: int, revision: int = -1) -> list[bytes]:
        return sorted(key for key, kv in self.states[revision].items() if lease and kv.lease == lease)

    def may_deny_guest(self, op: Any, access_changes: int, revision: int) -> bool:
        """Return whether the guest has lacked permission for a write since this access change and revision."""
        needed = [one for at in range(revision, self.revision + 1) for one in self._key_requests(op, at)]
        return isinstance(op, m.CompactionRequest) or not all(
            access.permits(one) for access in self.guest_access[access_changes:] for one in needed
        )

    def _deletions_of(self, lease: int, revision: int = -1) -> list[m.DeleteRangeRequest]:
        return [m.DeleteRangeRequest(key=key) for key in self.keys_of(lease, revision)]

    def _key_requests(self, op: Any, revision: int = -1) -> list[Any]:
        """Return the requests that a write needs permission for. Using a lease requires permission to revoke it."""
        if isinstance(op, m.LeaseRevokeRequest):
            return self._deletions_of(op.ID, revision)
        if isinstance(op, m.CompactionRequest):
            return []
        return [op, *(one for put in puts_of(op) for one in self._deletions_of(put.lease, revision))]

    def _result_of(self, op: Any, user: str) -> object:
        try:
            if user == GUEST and (
                isinstance(op, m.CompactionRequest)
                or not all(map(self.guest_access[-1].permits, self._key_requests(op)))
            ):
                return ErrorKind.PERMISSION_DENIED.message
            carry_out = {
                m.LeaseRevokeRequest: lambda: self._revoke(op.ID),
                m.CompactionRequest: lambda: self._compact(op),
            }
            result = carry_out.get(type(op), lambda: self._write(op))()
        except Refused as refusal:
            return str(refusal)
        return self.revision, result

    def _compact(self, op: m.CompactionRequest) -> None:
        self._check_revision(op.revision, self.compacted + 1)
        self.compacted = op.revision

    def _check_revision(self, revision: int, oldest: int) -> None:
        if not oldest <= revision <= self.revision:
            raise Refused(ErrorKind.COMPACTED if revision < oldest else ErrorKind.FUTURE_REV)

    def _revoke(self, lease: int) -> None:
        if self.leases.pop(lease, None) is None:
            raise Refused(ErrorKind.LEASE_NOT_FOUND)
        self._write(m.TxnRequest(success=[m.RequestOp(request_delete_range=one) for one in self._deletions_of(lease)]))

    def _write(self, op: Any) -> object:
        keys, events = dict(self.states[-1]), []
        if isinstance(op, m.PutRequest):
            self._check_put_lease(op)  # etcd checks the lease before the key, except in a transaction
        result = self._execute(op, self.states[-1], keys, events, self.compacted)
        if events:
            values = {put.value for put in puts_of(op)} - {b""}
            assert not values & self._values, f"a write was committed twice: {op}"
            self._values |= values
            self.states.append(keys)
            self.committed_at.append(self._clock())
            self.events += events
        return result

    def read(self, op: Any, revision: int, oldest: int) -> object:
        """Return the result at `revision`, or an error message. The history before `oldest` is compacted."""
        assert revision <= self.revision, f"a read saw an uncommitted revision: {revision}"
        try:
            return self._execute(op, self.states[revision], self.states[revision], [], oldest)
        except Refused as refusal:
            return str(refusal)

    def _execute(self, op: Any, before: Keys, keys: Keys, events: list[m.Event], oldest: int) -> object:
        match op:
            case m.RangeRequest() if op.revision:
                self._check_revision(op.revision, oldest)
                return _range(op, self.states[op.revision])
            case m.RangeRequest():
                return _range(op, keys)
            case m.PutRequest():
                old = keys.get(op.key)
                keys[op.key] = self._next_version(op, old)
                events.append(m.Event(m.EventType.PUT, keys[op.key], old))
                return old if op.prev_kv else None
            case m.DeleteRangeRequest():
                deleted = _select(op, keys)
                for kv in deleted:
                    tombstone = m.KeyValue(kv.key, 0, self.revision + 1)
                    events.append(m.Event(m.EventType.DELETE, tombstone, keys.pop(kv.key)))
                return len(deleted), deleted if op.prev_kv else []
        succeeded = all(_holds(compare, before) for compare in op.compare)
        branch = op.success if succeeded else op.failure
        return succeeded, [self._execute(_unwrap(one), before, keys, events, oldest) for one in branch]

    def _check_put_lease(self, op: m.PutRequest) -> None:
        if op.lease and op.lease not in self.leases:
            raise Refused(ErrorKind.LEASE_NOT_FOUND)

    def _next_version(self, op: m.PutRequest, old: m.KeyValue | None) -> m.KeyValue:
        if old is None and (op.ignore_value or op.ignore_lease):
            raise Refused(ErrorKind.KEY_NOT_FOUND)
        self._check_put_lease(op)
        revision = self.revision + 1
        old = old or m.KeyValue(create_revision=revision)
        value, lease = (old if op.ignore_value else op).value, (old if op.ignore_lease else op).lease
        return m.KeyValue(op.key, old.create_revision, revision, old.version + 1, value, lease)


def summarize(response: Any) -> object:
    """Return the fields of a response that the model predicts."""
    match response:
        case m.RangeResponse():
            return list(response.kvs), response.count, response.more
        case m.PutResponse():
            return response.prev_kv
        case m.DeleteRangeResponse():
            return response.deleted, list(response.prev_kvs)
        case m.TxnResponse():
            return response.succeeded, [summarize(one.response) for one in response.responses]
    return None


def parts_of(op: Any) -> Iterator[Any]:
    """Yield every comparison and simple request within a request."""
    if isinstance(op, m.TxnRequest):
        yield from op.compare
        for one in op.success + op.failure:
            yield from parts_of(_unwrap(one))
    else:
        yield op


def puts_of(op: Any) -> list[m.PutRequest]:
    return [part for part in parts_of(op) if isinstance(part, m.PutRequest)]


def _unwrap(op: m.RequestOp) -> Any:
    return op.request_range or op.request_put or op.request_delete_range or op.request_txn


def _bounds(key: bytes, range_end: bytes) -> tuple[bytes, bytes]:
    return key, b"\xff" if range_end == b"\0" else range_end or key + b"\0"  # all simulated keys are ASCII


def _select(op: Any, keys: Keys) -> list[m.KeyValue]:
    start, end = _bounds(op.key, op.range_end)
    return [keys[key] for key in sorted(keys) if start <= key < end]


def _holds(compare: m.Compare, keys: Keys) -> bool:
    field, kvs = TARGETS[compare.target], _select(compare, keys)
    if field == "value" and not kvs:
        return False
    wanted = getattr(compare, field) or getattr(m.KeyValue(), field)
    return all(_RESULTS[compare.result](getattr(kv, field), wanted) for kv in kvs or [m.KeyValue()])


@dataclass(eq=False)
class _AnyTieOrder:
    """Equals each list of `length` key-value pairs that a correct, unstable sort could put first."""

    kvs: list[m.KeyValue]
    ranks: list[object]
    length: int

    __hash__ = None

    def __eq__(self, other: object) -> bool:
        places = [self.kvs.index(kv) for kv in other if kv in self.kvs]
        return len(set(places)) == len(other) and [self.ranks[one] for one in places] == self.ranks[: self.length]


def _range(op: m.RangeRequest, keys: Keys) -> object:
    found = _select(op, keys)
    kvs = [
        kv
        for kv in found
        if not op.count_only
        and op.min_mod_revision <= kv.mod_revision <= (op.max_mod_revision or math.inf)
        and op.min_create_revision <= kv.create_revision <= (op.max_create_revision or math.inf)
    ]
    filters = op.min_mod_revision, op.max_mod_revision, op.min_create_revision, op.max_create_revision
    if op.limit and not op.sort_order and not any(filters):
        del kvs[op.limit + 1 :]  # etcd applies the limit first if no order is given
    rank = operator.attrgetter(("key", *TARGETS)[op.sort_target])
    kvs.sort(key=rank, reverse=op.sort_order == m.SortOrder.DESCEND)
    shown, length = [replace(kv, value=b"") for kv in kvs] if op.keys_only else kvs, op.limit or len(kvs)
    listed = _AnyTieOrder(shown, [*map(rank, kvs)], length) if len(kvs) > _STABLE_SORT_MAX else shown[:length]
    return listed, len(found), length < len(kvs)
