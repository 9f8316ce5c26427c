"""Maps each RPC of the v3 API to its service method."""

from dataclasses import dataclass
from functools import cached_property

from trioetcd.api.services import Rpc
from trioetcd.node.calls import TwoSteps
from trioetcd.node.limits.limiter import Limiter
from trioetcd.node.methods import Method, ServerStreaming, Unary, Watching
from trioetcd.node.service.admission import Admission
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
    limiter: Limiter
    admission: Admission

    def method(self, rpc: Rpc) -> Method | None:
        """Return an RPC's method wrapped in admission checks, or None if the RPC is not implemented."""
        method = self._methods.get(rpc.grpc_path)
        return None if method is None else self.admission.protect(rpc, method)

    def two_steps(self, rpc: Rpc) -> TwoSteps | None:
        """Return an RPC's inline steps wrapped in admission checks, or None if it cannot run inline."""
        steps = self._two_steps.get(rpc.grpc_path)
        return None if steps is None else self.admission.protect_steps(rpc, steps)

    @cached_property
    def _methods(self) -> dict[str, Method]:
        return methods_of(self)

    @cached_property
    def _two_steps(self) -> dict[str, TwoSteps]:
        return two_steps_of(self.kv, self.lease)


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
        "/etcdserverpb.KV/Range": Unary.of(services.kv.range),
        "/etcdserverpb.KV/RangeStream": ServerStreaming.of(services.kv.range_stream),
        "/etcdserverpb.KV/Put": Unary.of(services.kv.put),
        "/etcdserverpb.KV/DeleteRange": Unary.of(services.kv.delete_range),
        "/etcdserverpb.KV/Txn": Unary.of(services.kv.txn),
        "/etcdserverpb.KV/Compact": Unary.of(services.kv.compact),
        "/etcdserverpb.Watch/Watch": Watching(services.watch.open),
        "/etcdserverpb.Lease/LeaseGrant": Unary.of(services.lease.lease_grant),
        "/etcdserverpb.Lease/LeaseRevoke": Unary.of(services.lease.lease_revoke),
        "/etcdserverpb.Lease/LeaseKeepAlive": services.lease.lease_keep_alive,
        "/etcdserverpb.Lease/LeaseTimeToLive": Unary.of(services.lease.lease_time_to_live),
        "/etcdserverpb.Lease/LeaseLeases": Unary.of(services.lease.lease_leases),
        "/etcdserverpb.Cluster/MemberAdd": Unary.of(services.cluster.member_add),
        "/etcdserverpb.Cluster/MemberRemove": Unary.of(services.cluster.member_remove),
        "/etcdserverpb.Cluster/MemberUpdate": Unary.of(services.cluster.member_update),
        "/etcdserverpb.Cluster/MemberList": Unary.of(services.cluster.member_list),
        "/etcdserverpb.Cluster/MemberPromote": Unary.of(services.cluster.member_promote),
        "/etcdserverpb.Maintenance/Alarm": Unary.of(services.maintenance.alarm),
        "/etcdserverpb.Maintenance/Status": Unary.of(services.maintenance.status),
        "/etcdserverpb.Maintenance/Defragment": Unary.of(services.maintenance.defragment),
        "/etcdserverpb.Maintenance/Hash": Unary.of(services.maintenance.hash),
        "/etcdserverpb.Maintenance/HashKV": Unary.of(services.maintenance.hash_kv),
        "/etcdserverpb.Maintenance/Snapshot": ServerStreaming.of(services.maintenance.snapshot),
        "/etcdserverpb.Maintenance/MoveLeader": Unary.of(services.maintenance.move_leader),
        "/etcdserverpb.Maintenance/Downgrade": Unary.of(services.maintenance.downgrade),
        "/etcdserverpb.Auth/AuthEnable": Unary.of(services.auth.auth_enable),
        "/etcdserverpb.Auth/AuthDisable": Unary.of(services.auth.auth_disable),
        "/etcdserverpb.Auth/AuthStatus": Unary.of(services.auth.auth_status),
        "/etcdserverpb.Auth/Authenticate": Unary.of(services.auth.authenticate),
        "/etcdserverpb.Auth/UserAdd": Unary.of(services.auth.user_add),
        "/etcdserverpb.Auth/UserGet": Unary.of(services.auth.user_get),
        "/etcdserverpb.Auth/UserList": Unary.of(services.auth.user_list),
        "/etcdserverpb.Auth/UserDelete": Unary.of(services.auth.user_delete),
        "/etcdserverpb.Auth/UserChangePassword": Unary.of(services.auth.user_change_password),
        "/etcdserverpb.Auth/UserGrantRole": Unary.of(services.auth.user_grant_role),
        "/etcdserverpb.Auth/UserRevokeRole": Unary.of(services.auth.user_revoke_role),
        "/etcdserverpb.Auth/RoleAdd": Unary.of(services.auth.role_add),
        "/etcdserverpb.Auth/RoleGet": Unary.of(services.auth.role_get),
        "/etcdserverpb.Auth/RoleList": Unary.of(services.auth.role_list),
        "/etcdserverpb.Auth/RoleDelete": Unary.of(services.auth.role_delete),
        "/etcdserverpb.Auth/RoleGrantPermission": Unary.of(services.auth.role_grant_permission),
        "/etcdserverpb.Auth/RoleRevokePermission": Unary.of(services.auth.role_revoke_permission),
        "/v3lockpb.Lock/Lock": Unary.of(services.lock.lock),
        "/v3lockpb.Lock/Unlock": Unary.of(services.lock.unlock),
        "/v3electionpb.Election/Campaign": Unary.of(services.election.campaign),
        "/v3electionpb.Election/Proclaim": Unary.of(services.election.proclaim),
        "/v3electionpb.Election/Leader": Unary.of(services.election.leader),
        "/v3electionpb.Election/Observe": ServerStreaming.of(services.election.observe),
        "/v3electionpb.Election/Resign": Unary.of(services.election.resign),
        "/trioetcdpb.Standby/Standby": Unary.of(services.standby.control),
    }
