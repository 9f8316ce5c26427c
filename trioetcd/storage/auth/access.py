"""Permission checks, with one rule in `RULES` for each request type.

The rules run before a write is proposed or a read is served, and again when a write is applied. They cover nested
transactions and use key ranges exactly as the client sent them. A request type without a rule is rejected. The possible
errors are:

    USER_EMPTY          the request has no user
    AUTH_OLD_REVISION   users or roles have changed since the token was checked: the client authenticates again
    PERMISSION_DENIED   the user lacks permission or was deleted
    USER_NOT_FOUND      the user was deleted (admin requests only)

As in etcd, admin requests are not rejected for an old auth revision. etcd 3.5.1 omits some checks: nested transactions,
`prev_kv` and leases on puts in transactions, lease requests, compaction, alarms, and all requests while an alarm is
active. For those cases the rules follow later etcd releases, and alarms never bypass a check.
"""

from collections.abc import Callable, Iterable
from operator import attrgetter
from typing import Any, Final, NamedTuple

from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.storage import internal_ops
from trioetcd.storage.auth.key_ranges import KeyRanges, Permitted
from trioetcd.storage.auth.records import User
from trioetcd.storage.auth.state import AuthState
from trioetcd.storage.leases import Leases
from trioetcd.storage.v2.request import V2DirectoryUpdate, V2Request


class AuthInfo(NamedTuple):
    """The user making a request, and the auth revision at which the token was validated."""

    username: str
    revision: int


NOBODY: Final = AuthInfo("", 0)

_POINT: Final = b""
"""The `range_end` that selects a single key."""

type _Side = Callable[[Permitted], KeyRanges]
_readable: Final[_Side] = attrgetter("readable")
_writable: Final[_Side] = attrgetter("writable")


class Access:
    """Checks permissions without modifying state. `info` is `NOBODY` for a request without a token."""

    __slots__ = ("_leases", "_state")

    def __init__(self, *, state: AuthState, leases: Leases) -> None:
        self._state = state
        self._leases = leases

    def check(self, info: AuthInfo, op: object) -> None:
        """Raise `ApiError` unless the caller may make the request."""
        rule = RULES.get(type(op), _deny)
        rule(self, info, op)

    # -- checks used by the rules

    def root(self, info: AuthInfo) -> None:
        """Require a user with the root role."""
        if not self._user(info, ErrorKind.USER_NOT_FOUND).is_root:
            raise ApiError.of(ErrorKind.PERMISSION_DENIED)

    def user(self, info: AuthInfo) -> None:
        """Require an authenticated user that still exists."""
        self._user(info, ErrorKind.PERMISSION_DENIED)

    def _user(self, info: AuthInfo, when_gone: ErrorKind) -> User:
        if not info.username:
            raise ApiError.of(ErrorKind.USER_EMPTY)
        user = self._state.users.get(info.username)
        if user is None:
            raise ApiError.of(when_gone)
        return user

    def read(self, info: AuthInfo, key: bytes, range_end: bytes = _POINT) -> None:
        """Require read permission for the entire range."""
        self._within(self._allowed(info, _readable), key, range_end)

    def write(self, info: AuthInfo, key: bytes, range_end: bytes = _POINT) -> None:
        """Require write permission for the entire range."""
        self._within(self._allowed(info, _writable), key, range_end)

    def read_lease(self, info: AuthInfo, lease_id: int) -> None:
        """Require read permission for every key attached to a lease. A missing lease has no keys."""
        self._lease_within(lease_id, info, _readable)

    def write_lease(self, info: AuthInfo, lease_id: int) -> None:
        """Require write permission for every key attached to a lease, since revoking it deletes them."""
        self._lease_within(lease_id, info, _writable)

    def _allowed(self, info: AuthInfo, side: _Side) -> KeyRanges | None:
        """Return the user's readable or writable keys, as selected by `side`. None means all keys."""
        if not info.revision:
            raise ApiError.of(ErrorKind.USER_EMPTY)
        if info.revision < self._state.revision:
            raise ApiError.of(ErrorKind.AUTH_OLD_REVISION)
        user = self._user(info, ErrorKind.PERMISSION_DENIED)
        return None if user.is_root else side(self._state.permitted(user))

    def _lease_within(self, lease_id: int, info: AuthInfo, side: _Side) -> None:
        lease = self._leases.find(lease_id)
        keys = () if lease is None else self._leases.keys_of(lease)
        if not keys:
            return
        allowed = self._allowed(info, side)
        if allowed is not None and not allowed.covers_all(keys):
            raise ApiError.of(ErrorKind.PERMISSION_DENIED)

    @staticmethod
    def _within(allowed: KeyRanges | None, key: bytes, range_end: bytes) -> None:
        if allowed is not None and not allowed.covers(key, range_end):
            raise ApiError.of(ErrorKind.PERMISSION_DENIED)

    def all_leases(self) -> Iterable[int]:
        return self._leases.all

    def has_role(self, info: AuthInfo, role: str) -> bool:
        user = self._state.users.get(info.username)
        return user is not None and role in user.roles


# -- keys


def _range(access: Access, info: AuthInfo, request: m.RangeRequest) -> None:
    access.read(info, request.key, request.range_end)


def _put(access: Access, info: AuthInfo, request: m.PutRequest) -> None:
    """Check a put. Attaching a lease requires permission to revoke it, and `prev_kv` requires read permission."""
    access.write(info, request.key)
    if request.lease:
        access.write_lease(info, request.lease)
    if request.prev_kv:
        access.read(info, request.key)


def _delete_range(access: Access, info: AuthInfo, request: m.DeleteRangeRequest) -> None:
    access.write(info, request.key, request.range_end)
    if request.prev_kv:
        access.read(info, request.key, request.range_end)


def _txn(access: Access, info: AuthInfo, request: m.TxnRequest) -> None:
    """Check all comparisons and both branches. An empty transaction needs no permission."""
    for guard in request.compare:
        access.read(info, guard.key, guard.range_end)
    for ops in (request.success, request.failure):
        for op in ops:
            _txn_op(access, info, op)


def _txn_op(access: Access, info: AuthInfo, op: m.RequestOp) -> None:
    if op.request_range is not None:
        _range(access, info, op.request_range)
    if op.request_put is not None:
        _put(access, info, op.request_put)
    if op.request_delete_range is not None:
        _delete_range(access, info, op.request_delete_range)
    if op.request_txn is not None:
        _txn(access, info, op.request_txn)


def _watch(access: Access, info: AuthInfo, request: m.WatchCreateRequest) -> None:
    """Require read permission for the watched range. An empty key means the smallest possible key."""
    access.read(info, request.key or b"\0", request.range_end)


# -- leases


def _lease_revoke(access: Access, info: AuthInfo, request: m.LeaseRevokeRequest) -> None:
    access.user(info)
    access.write_lease(info, request.ID)


def _lease_keep_alive(access: Access, info: AuthInfo, request: m.LeaseKeepAliveRequest) -> None:
    access.user(info)
    access.write_lease(info, request.ID)


def _lease_time_to_live(access: Access, info: AuthInfo, request: m.LeaseTimeToLiveRequest) -> None:
    """Allow any user to read the TTL, but require read permission to list the attached keys."""
    access.user(info)
    if request.keys:
        access.read_lease(info, request.ID)


def _lease_leases(access: Access, info: AuthInfo, _: m.LeaseLeasesRequest) -> None:
    access.user(info)
    for lease_id in access.all_leases():
        access.read_lease(info, lease_id)


# -- other requests


def _alarm(access: Access, info: AuthInfo, request: m.AlarmRequest) -> None:
    if request.action == m.AlarmAction.GET:
        access.user(info)
    else:
        access.root(info)


def _user_get(access: Access, info: AuthInfo, request: m.AuthUserGetRequest) -> None:
    """Allow users to read their own account. As in etcd, an anonymous caller matches the nonexistent empty name."""
    if request.name != info.username:
        access.root(info)


def _role_get(access: Access, info: AuthInfo, request: m.AuthRoleGetRequest) -> None:
    """Allow users to read their own roles."""
    if not access.has_role(info, request.role):
        access.root(info)


def _root(access: Access, info: AuthInfo, _: object) -> None:
    access.root(info)


def _anybody(_access: Access, _info: AuthInfo, _: m.AuthStatusRequest) -> None:
    """Allow unauthenticated callers to check whether auth is enabled, as etcd 3.7 does."""


def _any_user(access: Access, info: AuthInfo, _: object) -> None:
    access.user(info)


def _allow_internal(_access: Access, _info: AuthInfo, _op: object) -> None:
    """Allow internal requests, because members trust each other."""


def _allow_v2(_access: Access, _info: AuthInfo, _op: object) -> None:
    """Allow v2 requests, which are checked against the separate v2 users before they are proposed."""


def _deny(_access: Access, _info: AuthInfo, _op: object) -> None:
    raise ApiError.of(ErrorKind.PERMISSION_DENIED)


RULES: Final[dict[type, Callable[[Access, AuthInfo, Any], None]]] = {
    m.RangeRequest: _range,
    m.PutRequest: _put,
    m.DeleteRangeRequest: _delete_range,
    m.TxnRequest: _txn,
    m.WatchCreateRequest: _watch,
    m.CompactionRequest: _root,
    m.LeaseGrantRequest: _any_user,
    m.LeaseRevokeRequest: _lease_revoke,
    m.LeaseKeepAliveRequest: _lease_keep_alive,
    m.LeaseTimeToLiveRequest: _lease_time_to_live,
    m.LeaseLeasesRequest: _lease_leases,
    m.AlarmRequest: _alarm,
    m.AuthEnableRequest: _root,
    m.AuthDisableRequest: _root,
    m.AuthStatusRequest: _anybody,
    m.AuthUserAddRequest: _root,
    m.AuthUserGetRequest: _user_get,
    m.AuthUserListRequest: _root,
    m.AuthUserDeleteRequest: _root,
    m.AuthUserChangePasswordRequest: _root,
    m.AuthUserGrantRoleRequest: _root,
    m.AuthUserRevokeRoleRequest: _root,
    m.AuthRoleAddRequest: _root,
    m.AuthRoleGetRequest: _role_get,
    m.AuthRoleListRequest: _root,
    m.AuthRoleDeleteRequest: _root,
    m.AuthRoleGrantPermissionRequest: _root,
    m.AuthRoleRevokePermissionRequest: _root,
    V2Request: _allow_v2,
    V2DirectoryUpdate: _allow_v2,
    **{
        op: _allow_internal
        for op in vars(internal_ops).values()
        if isinstance(op, type) and op.__module__ == internal_ops.__name__
    },
}
