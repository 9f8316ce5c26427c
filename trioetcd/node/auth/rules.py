"""The authorization rule for each RPC. An RPC without a rule is always denied.

These rules determine when a call is checked. The permissions required for keys, leases, users and roles are defined in
`storage.auth.access`, because apply also checks them.
"""

from enum import Enum
from typing import Final


class Rule(Enum):
    """When and how a call is authorized."""

    OPEN = "no authentication required"
    USER = "any authenticated user; checked before the service sees the call"
    ROOT = "the root role; checked before the service sees the call"
    BEFORE = "the request's permissions, before the service sees the call"
    READ = "the request's permissions, checked before reading and again if the response is delayed"
    APPLY = "the request's permissions, checked before it is proposed and again when it is applied"
    WITHIN = "the permissions of the reads, writes and watches that the service performs"


# etcd 3.5.1 leaves many of these RPCs open. The rules follow the releases that fixed CVE-2026-33413.
RULES: Final[dict[str, Rule]] = {
    "/etcdserverpb.KV/Range": Rule.READ,
    "/etcdserverpb.KV/RangeStream": Rule.READ,
    "/etcdserverpb.KV/Put": Rule.APPLY,
    "/etcdserverpb.KV/DeleteRange": Rule.APPLY,
    "/etcdserverpb.KV/Txn": Rule.APPLY,  # a read-only Txn is checked by the service, like Range
    "/etcdserverpb.KV/Compact": Rule.APPLY,
    "/etcdserverpb.Watch/Watch": Rule.WITHIN,  # each watcher is checked individually
    "/etcdserverpb.Lease/LeaseGrant": Rule.BEFORE,
    "/etcdserverpb.Lease/LeaseRevoke": Rule.APPLY,
    "/etcdserverpb.Lease/LeaseKeepAlive": Rule.BEFORE,
    "/etcdserverpb.Lease/LeaseTimeToLive": Rule.BEFORE,  # the keys in the leader's response are also checked
    "/etcdserverpb.Lease/LeaseLeases": Rule.READ,
    "/etcdserverpb.Cluster/MemberAdd": Rule.ROOT,
    "/etcdserverpb.Cluster/MemberRemove": Rule.ROOT,
    "/etcdserverpb.Cluster/MemberUpdate": Rule.ROOT,
    "/etcdserverpb.Cluster/MemberList": Rule.USER,
    "/etcdserverpb.Cluster/MemberPromote": Rule.ROOT,
    "/etcdserverpb.Maintenance/Alarm": Rule.BEFORE,
    "/etcdserverpb.Maintenance/Status": Rule.USER,
    "/etcdserverpb.Maintenance/Defragment": Rule.ROOT,
    "/etcdserverpb.Maintenance/Hash": Rule.ROOT,
    "/etcdserverpb.Maintenance/HashKV": Rule.ROOT,
    "/etcdserverpb.Maintenance/Snapshot": Rule.ROOT,
    "/etcdserverpb.Maintenance/MoveLeader": Rule.ROOT,
    "/etcdserverpb.Maintenance/Downgrade": Rule.ROOT,
    "/etcdserverpb.Auth/AuthEnable": Rule.APPLY,
    "/etcdserverpb.Auth/AuthDisable": Rule.APPLY,
    "/etcdserverpb.Auth/AuthStatus": Rule.READ,
    "/etcdserverpb.Auth/Authenticate": Rule.OPEN,
    "/etcdserverpb.Auth/UserAdd": Rule.APPLY,
    "/etcdserverpb.Auth/UserGet": Rule.READ,
    "/etcdserverpb.Auth/UserList": Rule.READ,
    "/etcdserverpb.Auth/UserDelete": Rule.APPLY,
    "/etcdserverpb.Auth/UserChangePassword": Rule.APPLY,
    "/etcdserverpb.Auth/UserGrantRole": Rule.APPLY,
    "/etcdserverpb.Auth/UserRevokeRole": Rule.APPLY,
    "/etcdserverpb.Auth/RoleAdd": Rule.APPLY,
    "/etcdserverpb.Auth/RoleGet": Rule.READ,
    "/etcdserverpb.Auth/RoleList": Rule.READ,
    "/etcdserverpb.Auth/RoleDelete": Rule.APPLY,
    "/etcdserverpb.Auth/RoleGrantPermission": Rule.APPLY,
    "/etcdserverpb.Auth/RoleRevokePermission": Rule.APPLY,
    "/v3lockpb.Lock/Lock": Rule.WITHIN,
    "/v3lockpb.Lock/Unlock": Rule.WITHIN,
    "/v3electionpb.Election/Campaign": Rule.WITHIN,
    "/v3electionpb.Election/Proclaim": Rule.WITHIN,
    "/v3electionpb.Election/Leader": Rule.WITHIN,
    "/v3electionpb.Election/Observe": Rule.WITHIN,
    "/v3electionpb.Election/Resign": Rule.WITHIN,
    "/trioetcdpb.Standby/Standby": Rule.ROOT,
}
