"""Maps each RPC of the v3 API to its service method."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, NamedTuple

from trioetcd.api.services import Rpc
from trioetcd.node.admission import Admission, Method
from trioetcd.node.calls import TwoSteps
from trioetcd.node.service.auth import AuthService
from trioetcd.node.service.cluster import ClusterService
from trioetcd.node.service.election import ElectionService
from trioetcd.node.service.kv import KvService
from trioetcd.node.service.lease import LeaseService
from trioetcd.node.service.lock import LockService
from trioetcd.node.service.maintenance import MaintenanceService
from trioetcd.node.service.standby import StandbyService
from trioetcd.node.service.watch import WatchService


@dataclass(frozen=True, kw_only=True)
class Services:
    """The member's v3 API services."""

    kv: KvService
    watch: WatchService
    lease: LeaseService
    cluster: ClusterService
    maintenance: MaintenanceService
    lock: LockService
    election: ElectionService
    auth: AuthService
    standby: StandbyService
    admission: Admission

    def method(self, rpc: Rpc) -> Method | None:
        """Return an RPC's method wrapped in admission checks, or None if the RPC is not implemented."""
        served = SERVED.get(rpc.grpc_path)
        return None if served is None else self.admission.protect(rpc, served.method(self))

    def two_steps(self, rpc: Rpc) -> TwoSteps | None:
        """Return an RPC's inline steps wrapped in admission checks, or None if it cannot run inline."""
        served = SERVED.get(rpc.grpc_path)
        if served is None or served.two_steps is None:
            return None
        return self.admission.protect_steps(rpc, served.two_steps(self))


class Served(NamedTuple):
    """Looks up an RPC's method and, if it can run inline, its two steps."""

    method: Callable[[Services], Method]
    two_steps: Callable[[Services], TwoSteps] | None = None


SERVED: Final[dict[str, Served]] = {
    "/etcdserverpb.KV/Range": Served(
        lambda s: s.kv.range,
        lambda s: TwoSteps.of(s.kv.begin_range, s.kv.finish_range),
    ),
    "/etcdserverpb.KV/RangeStream": Served(lambda s: s.kv.range_stream),
    "/etcdserverpb.KV/Put": Served(
        lambda s: s.kv.put,
        lambda s: TwoSteps.of(s.kv.begin_put, s.kv.finish_put),
    ),
    "/etcdserverpb.KV/DeleteRange": Served(
        lambda s: s.kv.delete_range,
        lambda s: TwoSteps.of(s.kv.begin_delete_range, s.kv.finish_delete_range),
    ),
    "/etcdserverpb.KV/Txn": Served(
        lambda s: s.kv.txn,
        lambda s: TwoSteps.of(s.kv.begin_txn, s.kv.finish_txn),
    ),
    "/etcdserverpb.KV/Compact": Served(lambda s: s.kv.compact),
    "/etcdserverpb.Watch/Watch": Served(lambda s: s.watch.open),
    "/etcdserverpb.Lease/LeaseGrant": Served(
        lambda s: s.lease.lease_grant,
        lambda s: TwoSteps.of(s.lease.begin_grant, s.lease.finish_grant),
    ),
    "/etcdserverpb.Lease/LeaseRevoke": Served(lambda s: s.lease.lease_revoke),
    "/etcdserverpb.Lease/LeaseKeepAlive": Served(
        lambda s: s.lease.lease_keep_alive,
        lambda s: TwoSteps.of(s.lease.begin_keep_alive, s.lease.finish_keep_alive),
    ),
    "/etcdserverpb.Lease/LeaseTimeToLive": Served(lambda s: s.lease.lease_time_to_live),
    "/etcdserverpb.Lease/LeaseLeases": Served(lambda s: s.lease.lease_leases),
    "/etcdserverpb.Cluster/MemberAdd": Served(lambda s: s.cluster.member_add),
    "/etcdserverpb.Cluster/MemberRemove": Served(lambda s: s.cluster.member_remove),
    "/etcdserverpb.Cluster/MemberUpdate": Served(lambda s: s.cluster.member_update),
    "/etcdserverpb.Cluster/MemberList": Served(lambda s: s.cluster.member_list),
    "/etcdserverpb.Cluster/MemberPromote": Served(lambda s: s.cluster.member_promote),
    "/etcdserverpb.Maintenance/Alarm": Served(lambda s: s.maintenance.alarm),
    "/etcdserverpb.Maintenance/Status": Served(lambda s: s.maintenance.status),
    "/etcdserverpb.Maintenance/Defragment": Served(lambda s: s.maintenance.defragment),
    "/etcdserverpb.Maintenance/Hash": Served(lambda s: s.maintenance.hash),
    "/etcdserverpb.Maintenance/HashKV": Served(lambda s: s.maintenance.hash_kv),
    "/etcdserverpb.Maintenance/Snapshot": Served(lambda s: s.maintenance.snapshot),
    "/etcdserverpb.Maintenance/MoveLeader": Served(lambda s: s.maintenance.move_leader),
    "/etcdserverpb.Maintenance/Downgrade": Served(lambda s: s.maintenance.downgrade),
    "/etcdserverpb.Auth/AuthEnable": Served(lambda s: s.auth.auth_enable),
    "/etcdserverpb.Auth/AuthDisable": Served(lambda s: s.auth.auth_disable),
    "/etcdserverpb.Auth/AuthStatus": Served(lambda s: s.auth.auth_status),
    "/etcdserverpb.Auth/Authenticate": Served(lambda s: s.auth.authenticate),
    "/etcdserverpb.Auth/UserAdd": Served(lambda s: s.auth.user_add),
    "/etcdserverpb.Auth/UserGet": Served(lambda s: s.auth.user_get),
    "/etcdserverpb.Auth/UserList": Served(lambda s: s.auth.user_list),
    "/etcdserverpb.Auth/UserDelete": Served(lambda s: s.auth.user_delete),
    "/etcdserverpb.Auth/UserChangePassword": Served(lambda s: s.auth.user_change_password),
    "/etcdserverpb.Auth/UserGrantRole": Served(lambda s: s.auth.user_grant_role),
    "/etcdserverpb.Auth/UserRevokeRole": Served(lambda s: s.auth.user_revoke_role),
    "/etcdserverpb.Auth/RoleAdd": Served(lambda s: s.auth.role_add),
    "/etcdserverpb.Auth/RoleGet": Served(lambda s: s.auth.role_get),
    "/etcdserverpb.Auth/RoleList": Served(lambda s: s.auth.role_list),
    "/etcdserverpb.Auth/RoleDelete": Served(lambda s: s.auth.role_delete),
    "/etcdserverpb.Auth/RoleGrantPermission": Served(lambda s: s.auth.role_grant_permission),
    "/etcdserverpb.Auth/RoleRevokePermission": Served(lambda s: s.auth.role_revoke_permission),
    "/v3lockpb.Lock/Lock": Served(lambda s: s.lock.lock),
    "/v3lockpb.Lock/Unlock": Served(lambda s: s.lock.unlock),
    "/v3electionpb.Election/Campaign": Served(lambda s: s.election.campaign),
    "/v3electionpb.Election/Proclaim": Served(lambda s: s.election.proclaim),
    "/v3electionpb.Election/Leader": Served(lambda s: s.election.leader),
    "/v3electionpb.Election/Observe": Served(lambda s: s.election.observe),
    "/v3electionpb.Election/Resign": Served(lambda s: s.election.resign),
    "/trioetcdpb.Standby/Standby": Served(lambda s: s.standby.control),
}
"""The service method for each RPC. RPCs without a row are refused as unimplemented."""
