"""Messages of the Maintenance service: status, alarms, hashes, snapshots and downgrades."""

from enum import IntEnum

from trioetcd.api.messages.common import ResponseHeader
from trioetcd.api.schema import (
    MaybeNone,
    boolean,
    bytes_,
    enum,
    enumeration,
    int64,
    message,
    nested,
    string,
    uint32,
    uint64,
)


@enum("etcdserverpb.AlarmRequest.AlarmAction")
class AlarmAction(IntEnum):
    """The action of an alarm request."""

    GET = 0
    ACTIVATE = 1
    DEACTIVATE = 2


@enum("etcdserverpb.DowngradeRequest.DowngradeAction")
class DowngradeAction(IntEnum):
    """The action of a downgrade request."""

    VALIDATE = 0
    ENABLE = 1
    CANCEL = 2


@enum("etcdserverpb.AlarmType")
class AlarmType(IntEnum):
    """The cause of an alarm: an exceeded storage quota (NOSPACE) or inconsistent data (CORRUPT)."""

    NONE = 0
    NOSPACE = 1
    CORRUPT = 2


@message("etcdserverpb.HashRequest")
class HashRequest:
    """Computes a hash of the member's database."""


@message("etcdserverpb.HashKVRequest")
class HashKVRequest:
    """Computes a hash of the key-value history up to `revision`, or up to the current revision if it is 0."""

    revision: int = int64(1)


@message("etcdserverpb.HashKVResponse")
class HashKVResponse:
    """A hash of the key-value history. Hashes are only comparable if both of their revisions match."""

    header: ResponseHeader | MaybeNone = nested(1, lambda: ResponseHeader)
    hash: int = uint32(2)
    compact_revision: int = int64(3)
    hash_revision: int = int64(4)


@message("etcdserverpb.HashResponse")
class HashResponse:
    """A hash of the member's database."""

    header: ResponseHeader | MaybeNone = nested(1, lambda: ResponseHeader)
    hash: int = uint32(2)


@message("etcdserverpb.SnapshotRequest")
class SnapshotRequest:
    """Streams a snapshot of the member's database."""


@message("etcdserverpb.SnapshotResponse")
class SnapshotResponse:
    """One chunk of a snapshot. `remaining_bytes` counts the database bytes still to be sent."""

    header: ResponseHeader | MaybeNone = nested(1, lambda: ResponseHeader)
    remaining_bytes: int = uint64(2)
    blob: bytes = bytes_(3)
    version: str = string(4)


@message("etcdserverpb.DefragmentRequest")
class DefragmentRequest:
    """Reclaims unused disk space in the member's database."""


@message("etcdserverpb.DefragmentResponse")
class DefragmentResponse:
    """Confirms that defragmentation has finished."""

    header: ResponseHeader | MaybeNone = nested(1, lambda: ResponseHeader)


@message("etcdserverpb.MoveLeaderRequest")
class MoveLeaderRequest:
    """Transfers leadership to the member `targetID`. Must be sent to the current leader."""

    targetID: int = uint64(1)


@message("etcdserverpb.MoveLeaderResponse")
class MoveLeaderResponse:
    """Confirms the leadership transfer."""

    header: ResponseHeader | MaybeNone = nested(1, lambda: ResponseHeader)


@message("etcdserverpb.AlarmRequest")
class AlarmRequest:
    """Lists, raises or clears alarms."""

    action: int = enumeration(1, AlarmAction)
    memberID: int = uint64(2)
    alarm: int = enumeration(3, AlarmType)


@message("etcdserverpb.AlarmMember")
class AlarmMember:
    """An alarm that a member raised."""

    memberID: int = uint64(1)
    alarm: int = enumeration(2, AlarmType)


@message("etcdserverpb.AlarmResponse")
class AlarmResponse:
    """The alarms that were listed, raised or cleared."""

    header: ResponseHeader | MaybeNone = nested(1, lambda: ResponseHeader)
    alarms: list[AlarmMember] = nested(2, lambda: AlarmMember, repeated=True)


@message("etcdserverpb.DowngradeRequest")
class DowngradeRequest:
    """Validates, enables or cancels a downgrade to `version`."""

    action: int = enumeration(1, DowngradeAction)
    version: str = string(2)


@message("etcdserverpb.DowngradeResponse")
class DowngradeResponse:
    """The result of a downgrade request, with the current cluster version."""

    header: ResponseHeader | MaybeNone = nested(1, lambda: ResponseHeader)
    version: str = string(2)


@message("etcdserverpb.StatusRequest")
class StatusRequest:
    """Gets the status of the member that receives the request."""


@message("etcdserverpb.StatusResponse")
class StatusResponse:
    """A member's version, Raft progress and database size.

    `dbSize` is the allocated size in bytes, and `dbSizeInUse` excludes free pages. `leader` is the leader's member ID,
    or 0 if no leader is known.
    """

    header: ResponseHeader | MaybeNone = nested(1, lambda: ResponseHeader)
    version: str = string(2)
    dbSize: int = int64(3)
    leader: int = uint64(4)
    raftIndex: int = uint64(5)
    raftTerm: int = uint64(6)
    raftAppliedIndex: int = uint64(7)
    errors: list[str] = string(8, repeated=True)
    dbSizeInUse: int = int64(9)
    isLearner: bool = boolean(10)
    storageVersion: str = string(11)
    dbSizeQuota: int = int64(12)
    downgradeInfo: DowngradeInfo | None = nested(13, lambda: DowngradeInfo)


@message("etcdserverpb.DowngradeInfo")
class DowngradeInfo:
    """Whether a downgrade is in progress, and its target version."""

    enabled: bool = boolean(1)
    targetVersion: str = string(2)
