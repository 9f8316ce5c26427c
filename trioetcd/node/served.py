"""THE TABLE: which method of which service serves each RPC. What has no row is refused as unimplemented.

The RPCs that clients call most have a second column: their two synchronous steps (`calls.TwoSteps`).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final, NamedTuple

from trioetcd.node.calls import TwoSteps

if TYPE_CHECKING:
    from trioetcd.node.admission import Method
    from trioetcd.node.services import Services


class Served(NamedTuple):
    """One row: where the method is found, and its two steps."""

    method: Callable[[Services], Method]
    two_steps: Callable[[Services], TwoSteps] | None = None


SERVED: Final[dict[str, Served]] = {
    "/etcdserverpb.KV/Range": Served(
        lambda of: of.kv.range,
        lambda of: TwoSteps(of.kv.begin_range, of.kv.finish_range),
    ),
    "/etcdserverpb.KV/RangeStream": Served(lambda of: of.kv.range_stream),
    "/etcdserverpb.KV/Put": Served(
        lambda of: of.kv.put,
        lambda of: TwoSteps(of.kv.begin_put, of.kv.finish_put),
    ),
    "/etcdserverpb.KV/DeleteRange": Served(
        lambda of: of.kv.delete_range,
        lambda of: TwoSteps(of.kv.begin_delete_range, of.kv.finish_delete_range),
    ),
    "/etcdserverpb.KV/Txn": Served(
        lambda of: of.kv.txn,
        lambda of: TwoSteps(of.kv.begin_txn, of.kv.finish_txn),
    ),
    "/etcdserverpb.KV/Compact": Served(lambda of: of.kv.compact),
    "/etcdserverpb.Watch/Watch": Served(lambda of: of.watch.open),
    "/etcdserverpb.Lease/LeaseGrant": Served(
        lambda of: of.lease.lease_grant,
        lambda of: TwoSteps(of.lease.begin_grant, of.lease.finish_grant),
    ),
    "/etcdserverpb.Lease/LeaseRevoke": Served(lambda of: of.lease.lease_revoke),
    "/etcdserverpb.Lease/LeaseKeepAlive": Served(
        lambda of: of.lease.lease_keep_alive,
        lambda of: TwoSteps(of.lease.begin_keep_alive, of.lease.finish_keep_alive),
    ),
    "/etcdserverpb.Lease/LeaseTimeToLive": Served(lambda of: of.lease.lease_time_to_live),
    "/etcdserverpb.Lease/LeaseLeases": Served(lambda of: of.lease.lease_leases),
    "/etcdserverpb.Cluster/MemberAdd": Served(lambda of: of.cluster.member_add),
    "/etcdserverpb.Cluster/MemberRemove": Served(lambda of: of.cluster.member_remove),
    "/etcdserverpb.Cluster/MemberUpdate": Served(lambda of: of.cluster.member_update),
    "/etcdserverpb.Cluster/MemberList": Served(lambda of: of.cluster.member_list),
    "/etcdserverpb.Cluster/MemberPromote": Served(lambda of: of.cluster.member_promote),
    "/etcdserverpb.Maintenance/Alarm": Served(lambda of: of.maintenance.alarm),
    "/etcdserverpb.Maintenance/Status": Served(lambda of: of.maintenance.status),
    "/etcdserverpb.Maintenance/Defragment": Served(lambda of: of.maintenance.defragment),
    "/etcdserverpb.Maintenance/Hash": Served(lambda of: of.maintenance.hash),
    "/etcdserverpb.Maintenance/HashKV": Served(lambda of: of.maintenance.hash_kv),
    "/etcdserverpb.Maintenance/Snapshot": Served(lambda of: of.maintenance.snapshot),
    "/etcdserverpb.Maintenance/MoveLeader": Served(lambda of: of.maintenance.move_leader),
    "/etcdserverpb.Maintenance/Downgrade": Served(lambda of: of.maintenance.downgrade),
    "/etcdserverpb.Auth/AuthEnable": Served(lambda of: of.auth.auth_enable),
    "/etcdserverpb.Auth/AuthDisable": Served(lambda of: of.auth.auth_disable),
    "/etcdserverpb.Auth/AuthStatus": Served(lambda of: of.auth.auth_status),
    "/etcdserverpb.Auth/Authenticate": Served(lambda of: of.auth.authenticate),
    "/etcdserverpb.Auth/UserAdd": Served(lambda of: of.auth.user_add),
    "/etcdserverpb.Auth/UserGet": Served(lambda of: of.auth.user_get),
    "/etcdserverpb.Auth/UserList": Served(lambda of: of.auth.user_list),
    "/etcdserverpb.Auth/UserDelete": Served(lambda of: of.auth.user_delete),
    "/etcdserverpb.Auth/UserChangePassword": Served(lambda of: of.auth.user_change_password),
    "/etcdserverpb.Auth/UserGrantRole": Served(lambda of: of.auth.user_grant_role),
    "/etcdserverpb.Auth/UserRevokeRole": Served(lambda of: of.auth.user_revoke_role),
    "/etcdserverpb.Auth/RoleAdd": Served(lambda of: of.auth.role_add),
    "/etcdserverpb.Auth/RoleGet": Served(lambda of: of.auth.role_get),
    "/etcdserverpb.Auth/RoleList": Served(lambda of: of.auth.role_list),
    "/etcdserverpb.Auth/RoleDelete": Served(lambda of: of.auth.role_delete),
    "/etcdserverpb.Auth/RoleGrantPermission": Served(lambda of: of.auth.role_grant_permission),
    "/etcdserverpb.Auth/RoleRevokePermission": Served(lambda of: of.auth.role_revoke_permission),
    "/v3lockpb.Lock/Lock": Served(lambda of: of.lock.lock),
    "/v3lockpb.Lock/Unlock": Served(lambda of: of.lock.unlock),
    "/v3electionpb.Election/Campaign": Served(lambda of: of.election.campaign),
    "/v3electionpb.Election/Proclaim": Served(lambda of: of.election.proclaim),
    "/v3electionpb.Election/Leader": Served(lambda of: of.election.leader),
    "/v3electionpb.Election/Observe": Served(lambda of: of.election.observe),
    "/v3electionpb.Election/Resign": Served(lambda of: of.election.resign),
}
