"""The `fields` output format: one `"Name" : value` line per field."""

from collections.abc import Callable, Iterator
from typing import Any, Final

from trioetcd.api import messages as m
from trioetcd.api.go_compat.text import lease_text, quote


def of(response: Any, *, is_hex: bool) -> list[str] | None:
    """Format a response, or return None if this format does not support its type."""
    if type(response) in _HEADER_ONLY:
        return [*_header(response, is_hex)]
    lines = _LINES.get(type(response))
    return None if lines is None else [*_header(response, is_hex), *lines(response, is_hex)]


def of_endpoint(endpoint: str, response: Any, *, is_hex: bool) -> list[str]:
    """Format one endpoint's Status or HashKV response."""
    if isinstance(response, m.HashKVResponse):
        revision = getattr(response, "hash_revision", 0)
        return [
            *_header(response, is_hex),
            f'"Endpoint" : {_quoted(endpoint)}',
            f'"Hash" : {response.hash}',
            f'"HashRevision" : {revision}',
            "",
        ]
    downgrade = getattr(response, "downgradeInfo", None)
    return [
        *_header(response, is_hex),
        f'"Version" : {_quoted(response.version)}',
        f'"StorageVersion" : {_quoted(getattr(response, "storageVersion", ""))}',
        f'"DBSize" : {response.dbSize}',
        f'"DBSizeInUse" : {response.dbSizeInUse}',
        f'"DBSizeQuota" : {getattr(response, "dbSizeQuota", 0)}',
        f'"Leader" : {response.leader}',
        f'"IsLearner" : {_boolean(response.isLearner)}',
        f'"RaftIndex" : {response.raftIndex}',
        f'"RaftAppliedIndex" : {response.raftAppliedIndex}',
        f'"Errors" : [{" ".join(response.errors)}]',
        f'"Endpoint" : {_quoted(endpoint)}',
        f'"DowngradeTargetVersion" : {_quoted(downgrade.targetVersion if downgrade else "")}',
        f'"DowngradeEnabled" : {_boolean(bool(downgrade and downgrade.enabled))}',
        "",
    ]


def of_health(endpoint: str, is_healthy: bool, took: str, error: str) -> list[str]:  # noqa: FBT001 # in the order of the lines
    """Format the result of an endpoint's health check."""
    return [
        f'"Endpoint" : {_quoted(endpoint)}',
        f'"Health" : {_boolean(is_healthy)}',
        f'"Took" : {took}',
        f'"Error" : {error}',
        "",
    ]


def _header(response: Any, is_hex: bool) -> Iterator[str]:  # noqa: FBT001 # all formatters share this signature
    header = response.header or m.ResponseHeader()
    yield f'"ClusterID" : {_id(header.cluster_id, is_hex)}'
    yield f'"MemberID" : {_id(header.member_id, is_hex)}'
    if header.revision:
        yield f'"Revision" : {header.revision}'
    yield f'"RaftTerm" : {header.raft_term}'


def _pair(prefix: str, pair: m.KeyValue, is_hex: bool) -> Iterator[str]:  # noqa: FBT001
    yield f'"{prefix}Key" : {quote(pair.key)}'
    yield f'"{prefix}CreateRevision" : {pair.create_revision}'
    yield f'"{prefix}ModRevision" : {pair.mod_revision}'
    yield f'"{prefix}Version" : {pair.version}'
    yield f'"{prefix}Value" : {quote(pair.value)}'
    yield f'"{prefix}Lease" : {_lease(pair.lease, is_hex)}'


def _range(response: m.RangeResponse, is_hex: bool) -> Iterator[str]:  # noqa: FBT001
    for pair in response.kvs:
        yield from _pair("", pair, is_hex)
    yield f'"More" : {_boolean(response.more)}'
    yield f'"Count" : {response.count}'


def _put(response: m.PutResponse, is_hex: bool) -> Iterator[str]:  # noqa: FBT001
    if response.prev_kv is not None:
        yield from _pair("Prev", response.prev_kv, is_hex)


def _delete(response: m.DeleteRangeResponse, is_hex: bool) -> Iterator[str]:  # noqa: FBT001
    yield f'"Deleted" : {response.deleted}'
    for pair in response.prev_kvs:
        yield from _pair("Prev", pair, is_hex)


def _txn(response: m.TxnResponse, is_hex: bool) -> Iterator[str]:  # noqa: FBT001
    yield f'"Succeeded" : {_boolean(response.succeeded)}'
    for one in response.responses:
        yield from of(one.response, is_hex=is_hex) or []


def _watch(response: m.WatchResponse, is_hex: bool) -> Iterator[str]:  # noqa: FBT001
    for event in response.events:
        yield f'"Type" : {m.EventType(event.type).name}'
        if event.prev_kv is not None:
            yield from _pair("Prev", event.prev_kv, is_hex)
        yield from _pair("", event.kv or m.KeyValue(), is_hex)


def _lease_and_ttl(response: Any, is_hex: bool) -> Iterator[str]:  # noqa: FBT001
    yield f'"ID" : {_lease(response.ID, is_hex)}'
    yield f'"TTL" : {response.TTL}'


def _time_to_live(response: m.LeaseTimeToLiveResponse, is_hex: bool) -> Iterator[str]:  # noqa: FBT001
    yield from _lease_and_ttl(response, is_hex)
    yield f'"GrantedTTL" : {response.grantedTTL}'
    for key in response.keys:
        yield f'"Key" : {quote(key)}'


def _leases(response: m.LeaseLeasesResponse, is_hex: bool) -> Iterator[str]:  # noqa: FBT001
    for lease in response.leases:
        yield f'"ID" : {_lease(lease.ID, is_hex)}'


def _members(response: m.MemberListResponse, is_hex: bool) -> Iterator[str]:  # noqa: FBT001
    for member in response.members:
        yield f'"ID" : {_id(member.ID, is_hex)}'
        yield f'"Name" : {_quoted(member.name)}'
        yield from (f'"PeerURL" : {_quoted(url)}' for url in member.peerURLs)
        yield from (f'"ClientURL" : {_quoted(url)}' for url in member.clientURLs)
        yield f'"IsLearner" : {_boolean(member.isLearner)}'
        yield ""


def _alarms(response: m.AlarmResponse, is_hex: bool) -> Iterator[str]:  # noqa: FBT001
    for alarm in response.alarms:
        yield f'"MemberID" : {_id(alarm.memberID, is_hex)}'
        yield f'"AlarmType" : {m.AlarmType(alarm.alarm).name}'
        yield ""


def _role(response: m.AuthRoleGetResponse, is_hex: bool) -> Iterator[str]:  # noqa: ARG001, FBT001
    for permission in response.perm:
        yield f'"PermType" :  {m.PermissionType(permission.permType).name}'
        yield f'"Key" : {quote(permission.key)}'
        yield f'"RangeEnd" : {quote(permission.range_end)}'


def _roles(response: m.AuthRoleListResponse, is_hex: bool) -> Iterator[str]:  # noqa: ARG001, FBT001
    yield '"Roles" :' + "".join(f" {_quoted(role)}" for role in response.roles)


_LINES: Final[dict[type, Callable[[Any, bool], Iterator[str]]]] = {
    m.RangeResponse: _range,
    m.PutResponse: _put,
    m.DeleteRangeResponse: _delete,
    m.TxnResponse: _txn,
    m.WatchResponse: _watch,
    m.LeaseGrantResponse: _lease_and_ttl,
    m.LeaseKeepAliveResponse: _lease_and_ttl,
    m.LeaseTimeToLiveResponse: _time_to_live,
    m.LeaseLeasesResponse: _leases,
    m.MemberListResponse: _members,
    m.AlarmResponse: _alarms,
    m.AuthRoleGetResponse: _role,
    m.AuthRoleListResponse: _roles,
}
_HEADER_ONLY: Final = frozenset(
    {
        m.LeaseRevokeResponse,
        m.AuthRoleAddResponse,
        m.AuthRoleDeleteResponse,
        m.AuthRoleGrantPermissionResponse,
        m.AuthRoleRevokePermissionResponse,
        m.AuthUserAddResponse,
        m.AuthUserDeleteResponse,
        m.AuthUserChangePasswordResponse,
        m.AuthUserGrantRoleResponse,
        m.AuthUserRevokeRoleResponse,
    }
)


def _quoted(text: str) -> str:
    return quote(text.encode())


def _boolean(value: bool) -> str:  # noqa: FBT001
    return str(value).lower()


def _id(number: int, is_hex: bool) -> str:  # noqa: FBT001
    return f"{number:x}" if is_hex else str(number)


def _lease(number: int, is_hex: bool) -> str:  # noqa: FBT001
    return lease_text(number) if is_hex else str(number)
