"""Internal protobuf messages in etcd's WAL and database. Only the fields used here are declared."""

from typing import Final

from trioetcd.api import messages as m
from trioetcd.api.schema import bytes_, int64, message, nested, string, uint32, uint64

CONF_CHANGE: Final = 1  # a `RaftEntry.Type`
REMOVE_NODE: Final = 1  # a `RaftConfChange.type`
UPDATE_NODE: Final = 2


@message("walpb.Record")
class WalRecord:
    type: int = int64(1)
    crc: int = uint32(2)
    data: bytes = bytes_(3)


@message("etcdserverpb.Metadata")
class WalMetadata:
    NodeID: int = uint64(1)
    ClusterID: int = uint64(2)


@message("walpb.Snapshot")
class WalSnapshot:
    """Records that a .snap file was saved."""

    index: int = uint64(1)
    term: int = uint64(2)


@message("raftpb.ConfChange")
class RaftConfChange:
    """A membership change. `context` is the member as JSON."""

    type: int = uint64(2)
    context: bytes = bytes_(4)
    node_id: int = uint64(3)


@message("raftpb.Entry")
class RaftEntry:
    """A Raft log entry. `Type` is 0 for a normal entry and nonzero for a configuration change."""

    Type: int = uint64(1)
    Term: int = uint64(2)
    Index: int = uint64(3)
    Data: bytes = bytes_(4)


@message("raftpb.HardState")
class RaftHardState:
    term: int = uint64(1)
    vote: int = uint64(2)
    commit: int = uint64(3)


@message("snappb.snapshot")
class SnapshotFile:
    crc: int = uint32(1)
    data: bytes = bytes_(2)


@message("raftpb.ConfState")
class RaftConfState:
    """The members' IDs by role. They are unsigned in etcd, so an ID with its top bit set is negative here."""

    voters: list[int] = int64(1, repeated=True)
    learners: list[int] = int64(2, repeated=True)
    voters_outgoing: list[int] = int64(3, repeated=True)
    learners_next: list[int] = int64(4, repeated=True)


@message("raftpb.SnapshotMetadata")
class RaftSnapshotMetadata:
    """The index and term of the last entry included in a snapshot, and Raft's configuration after that entry."""

    index: int = uint64(2)
    term: int = uint64(3)
    conf_state: RaftConfState | None = nested(1, lambda: RaftConfState)


@message("raftpb.Snapshot")
class RaftSnapshot:
    """The payload of a `SnapshotFile`. `data` is the v2 store as JSON."""

    data: bytes = bytes_(1)
    metadata: RaftSnapshotMetadata | None = nested(2, lambda: RaftSnapshotMetadata)


@message("leasepb.Lease")
class StoredLease:
    ID: int = int64(1)
    TTL: int = int64(2)
    RemainingTTL: int = int64(3)


@message("etcdserverpb.RequestHeader")
class RequestHeader:
    """A request's user and the auth revision at which it was authorized."""

    ID: int = uint64(1)
    username: str = string(2)
    auth_revision: int = uint64(3)


@message("etcdserverpb.InternalRaftRequest")
class InternalRaftRequest:
    """A request in etcd's log. At most one operation field is set."""

    header: RequestHeader | None = nested(100, lambda: RequestHeader)
    ID: int = uint64(1)
    put: m.PutRequest | None = nested(4, lambda: m.PutRequest)
    delete_range: m.DeleteRangeRequest | None = nested(5, lambda: m.DeleteRangeRequest)
    txn: m.TxnRequest | None = nested(6, lambda: m.TxnRequest)
    compaction: m.CompactionRequest | None = nested(7, lambda: m.CompactionRequest)
    lease_grant: m.LeaseGrantRequest | None = nested(8, lambda: m.LeaseGrantRequest)
    lease_revoke: m.LeaseRevokeRequest | None = nested(9, lambda: m.LeaseRevokeRequest)
    alarm: m.AlarmRequest | None = nested(10, lambda: m.AlarmRequest)
    lease_checkpoint: m.LeaseCheckpointRequest | None = nested(11, lambda: m.LeaseCheckpointRequest)
    auth_enable: m.AuthEnableRequest | None = nested(1000, lambda: m.AuthEnableRequest)
    auth_disable: m.AuthDisableRequest | None = nested(1011, lambda: m.AuthDisableRequest)
    auth_user_add: m.AuthUserAddRequest | None = nested(1100, lambda: m.AuthUserAddRequest)
    auth_user_delete: m.AuthUserDeleteRequest | None = nested(1101, lambda: m.AuthUserDeleteRequest)
    auth_user_change_password: m.AuthUserChangePasswordRequest | None = nested(
        1103, lambda: m.AuthUserChangePasswordRequest
    )
    auth_user_grant_role: m.AuthUserGrantRoleRequest | None = nested(1104, lambda: m.AuthUserGrantRoleRequest)
    auth_user_revoke_role: m.AuthUserRevokeRoleRequest | None = nested(1105, lambda: m.AuthUserRevokeRoleRequest)
    auth_role_add: m.AuthRoleAddRequest | None = nested(1200, lambda: m.AuthRoleAddRequest)
    auth_role_delete: m.AuthRoleDeleteRequest | None = nested(1201, lambda: m.AuthRoleDeleteRequest)
    auth_role_grant_permission: m.AuthRoleGrantPermissionRequest | None = nested(
        1203, lambda: m.AuthRoleGrantPermissionRequest
    )
    auth_role_revoke_permission: m.AuthRoleRevokePermissionRequest | None = nested(
        1204, lambda: m.AuthRoleRevokePermissionRequest
    )
