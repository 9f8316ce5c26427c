"""Maps each RPC of the v3 API to its service method."""

from __future__ import annotations

from dataclasses import dataclass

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
        method = methods_of(self).get(rpc.grpc_path)
        return None if method is None else self.admission.protect(rpc, method)

    def two_steps(self, rpc: Rpc) -> TwoSteps | None:
        """Return an RPC's inline steps wrapped in admission checks, or None if it cannot run inline."""
        steps = two_steps_of(self.kv, self.lease).get(rpc.grpc_path)
        return None if steps is None else self.admission.protect_steps(rpc, steps)


def two_steps_of(kv: KvService, lease: LeaseService) -> dict[str, TwoSteps]:
    return {
        "/etcdserverpb.KV/Range": TwoSteps.of(kv.begin_range, kv.finish_range),
        "/etcdserverpb.KV/Put": TwoSteps.of(kv.begin_put, kv.finish_put),
        "/etcdserverpb.KV/DeleteRange": TwoSteps.of(kv.begin_delete_range, kv.finish_delete_range),
        "/etcdserverpb.KV/Txn": TwoSteps.of(kv.begin_txn, kv.finish_txn),
        "/etcdserverpb.Lease/LeaseGrant": TwoSteps.of(lease.begin_grant, lease.finish_grant),
        "/etcdserverpb.Lease/LeaseKeepAlive": TwoSteps.of(lease.begin_keep_alive, lease.finish_keep_alive),
    }


def methods_of(services: Services) -> dict[str, Method]:
    return {
        "/etcdserverpb.KV/Range": services.kv.range,
        "/etcdserverpb.KV/RangeStream": services.kv.range_stream,
        "/etcdserverpb.KV/Put": services.kv.put,
        "/etcdserverpb.KV/DeleteRange": services.kv.delete_range,
        "/etcdserverpb.KV/Txn": services.kv.txn,
        "/etcdserverpb.KV/Compact": services.kv.compact,
        "/etcdserverpb.Watch/Watch": services.watch.open,
        "/etcdserverpb.Lease/LeaseGrant": services.lease.lease_grant,
        "/etcdserverpb.Lease/LeaseRevoke": services.lease.lease_revoke,
        "/etcdserverpb.Lease/LeaseKeepAlive": services.lease.lease_keep_alive,
        "/etcdserverpb.Lease/LeaseTimeToLive": services.lease.lease_time_to_live,
        "/etcdserverpb.Lease/LeaseLeases": services.lease.lease_leases,
        "/etcdserverpb.Cluster/MemberAdd": services.cluster.member_add,
        "/etcdserverpb.Cluster/MemberRemove": services.cluster.member_remove,
        "/etcdserverpb.Cluster/MemberUpdate": services.cluster.member_update,
        "/etcdserverpb.Cluster/MemberList": services.cluster.member_list,
        "/etcdserverpb.Cluster/MemberPromote": services.cluster.member_promote,
        "/etcdserverpb.Maintenance/Alarm": services.maintenance.alarm,
        "/etcdserverpb.Maintenance/Status": services.maintenance.status,
        "/etcdserverpb.Maintenance/Defragment": services.maintenance.defragment,
        "/etcdserverpb.Maintenance/Hash": services.maintenance.hash,
        "/etcdserverpb.Maintenance/HashKV": services.maintenance.hash_kv,
        "/etcdserverpb.Maintenance/Snapshot": services.maintenance.snapshot,
        "/etcdserverpb.Maintenance/MoveLeader": services.maintenance.move_leader,
        "/etcdserverpb.Maintenance/Downgrade": services.maintenance.downgrade,
        "/etcdserverpb.Auth/AuthEnable": services.auth.auth_enable,
        "/etcdserverpb.Auth/AuthDisable": services.auth.auth_disable,
        "/etcdserverpb.Auth/AuthStatus": services.auth.auth_status,
        "/etcdserverpb.Auth/Authenticate": services.auth.authenticate,
        "/etcdserverpb.Auth/UserAdd": services.auth.user_add,
        "/etcdserverpb.Auth/UserGet": services.auth.user_get,
        "/etcdserverpb.Auth/UserList": services.auth.user_list,
        "/etcdserverpb.Auth/UserDelete": services.auth.user_delete,
        "/etcdserverpb.Auth/UserChangePassword": services.auth.user_change_password,
        "/etcdserverpb.Auth/UserGrantRole": services.auth.user_grant_role,
        "/etcdserverpb.Auth/UserRevokeRole": services.auth.user_revoke_role,
        "/etcdserverpb.Auth/RoleAdd": services.auth.role_add,
        "/etcdserverpb.Auth/RoleGet": services.auth.role_get,
        "/etcdserverpb.Auth/RoleList": services.auth.role_list,
        "/etcdserverpb.Auth/RoleDelete": services.auth.role_delete,
        "/etcdserverpb.Auth/RoleGrantPermission": services.auth.role_grant_permission,
        "/etcdserverpb.Auth/RoleRevokePermission": services.auth.role_revoke_permission,
        "/v3lockpb.Lock/Lock": services.lock.lock,
        "/v3lockpb.Lock/Unlock": services.lock.unlock,
        "/v3electionpb.Election/Campaign": services.election.campaign,
        "/v3electionpb.Election/Proclaim": services.election.proclaim,
        "/v3electionpb.Election/Leader": services.election.leader,
        "/v3electionpb.Election/Observe": services.election.observe,
        "/v3electionpb.Election/Resign": services.election.resign,
        "/trioetcdpb.Standby/Standby": services.standby.control,
    }
