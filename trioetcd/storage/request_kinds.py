"""Every kind of request that a log entry can hold, and where it may take effect.

The numbers are part of the on-disk format. Members advertise their highest one, so a new kind needs a higher number.
"""

from __future__ import annotations

from enum import Enum
from typing import Final, NamedTuple

from trioetcd.api import messages as m
from trioetcd.storage import internal_ops as ops
from trioetcd.storage.v2.request import V2DirectoryUpdate, V2Request

NEWEST_OF_FIRST_RELEASE: Final = 51


class Gate(Enum):
    """What keeps a request from a member of an earlier release, which stops at an entry that it cannot decode."""

    NONE = "every release has it, which is true only up to NEWEST_OF_FIRST_RELEASE"
    ALL_MEMBERS = "`Proposals.submit` refuses it until every member has advertised its number"
    PROPOSER = "its proposer decides, for the reason in its row"


class Kind(NamedTuple):
    """No field has a default, so that the author of a new kind must choose each."""

    number: int
    gate: Gate
    passes_fence: bool
    """Whether it takes effect during a CORRUPT alarm. A promotion loses whatever passes its fence."""
    passes_standby: bool
    """Whether it takes effect on a standby, whose copy of the source may change only by replication."""


KINDS: Final[dict[type, Kind]] = {
    # Keys and leases
    m.PutRequest: Kind(1, Gate.NONE, passes_fence=False, passes_standby=False),
    m.DeleteRangeRequest: Kind(2, Gate.NONE, passes_fence=False, passes_standby=False),
    m.TxnRequest: Kind(3, Gate.NONE, passes_fence=False, passes_standby=False),
    m.CompactionRequest: Kind(4, Gate.NONE, passes_fence=False, passes_standby=False),
    m.LeaseGrantRequest: Kind(5, Gate.NONE, passes_fence=False, passes_standby=False),
    m.LeaseRevokeRequest: Kind(6, Gate.NONE, passes_fence=False, passes_standby=False),
    ops.LeaseExpired: Kind(11, Gate.NONE, passes_fence=False, passes_standby=False),
    ops.LeasesRemaining: Kind(12, Gate.NONE, passes_fence=True, passes_standby=True),
    ops.HistoryExpired: Kind(13, Gate.NONE, passes_fence=False, passes_standby=False),
    # Users and roles pass the fence, as in etcd, so a promotion checks that they have not changed.
    m.AuthEnableRequest: Kind(20, Gate.NONE, passes_fence=True, passes_standby=False),
    m.AuthDisableRequest: Kind(21, Gate.NONE, passes_fence=True, passes_standby=False),
    m.AuthUserAddRequest: Kind(22, Gate.NONE, passes_fence=True, passes_standby=False),
    m.AuthUserDeleteRequest: Kind(23, Gate.NONE, passes_fence=True, passes_standby=False),
    m.AuthUserChangePasswordRequest: Kind(24, Gate.NONE, passes_fence=True, passes_standby=False),
    m.AuthUserGrantRoleRequest: Kind(25, Gate.NONE, passes_fence=True, passes_standby=False),
    m.AuthUserRevokeRoleRequest: Kind(26, Gate.NONE, passes_fence=True, passes_standby=False),
    m.AuthRoleAddRequest: Kind(27, Gate.NONE, passes_fence=True, passes_standby=False),
    m.AuthRoleDeleteRequest: Kind(28, Gate.NONE, passes_fence=True, passes_standby=False),
    m.AuthRoleGrantPermissionRequest: Kind(29, Gate.NONE, passes_fence=True, passes_standby=False),
    m.AuthRoleRevokePermissionRequest: Kind(30, Gate.NONE, passes_fence=True, passes_standby=False),
    ops.TokenGranted: Kind(31, Gate.NONE, passes_fence=True, passes_standby=True),
    # The cluster's own state, which no standby copies
    m.AlarmRequest: Kind(8, Gate.NONE, passes_fence=True, passes_standby=True),
    ops.MemberAttributes: Kind(9, Gate.NONE, passes_fence=True, passes_standby=True),
    ops.ClusterVersionSet: Kind(10, Gate.NONE, passes_fence=True, passes_standby=True),
    ops.DowngradeSet: Kind(50, Gate.NONE, passes_fence=True, passes_standby=True),
    ops.AlarmRaised: Kind(51, Gate.NONE, passes_fence=True, passes_standby=True),
    ops.AlarmEnded: Kind(61, Gate.ALL_MEMBERS, passes_fence=True, passes_standby=True),
    ops.LearnerLimitSet: Kind(70, Gate.ALL_MEMBERS, passes_fence=True, passes_standby=True),
    # Only the first v2 write is gated, so that a member that is down does not block later ones.
    V2Request: Kind(60, Gate.PROPOSER, passes_fence=True, passes_standby=False),
    # Likewise, only the first one waits for every member. None is proposed while a member is known to lack it.
    V2DirectoryUpdate: Kind(73, Gate.PROPOSER, passes_fence=True, passes_standby=False),
    # Not gated, because a member that is down must not block a promotion. One that is too old to be part of a standby
    # stops at this entry, which is safer than letting it serve.
    ops.StandbyUpdated: Kind(71, Gate.PROPOSER, passes_fence=True, passes_standby=True),
    ops.StandbyReset: Kind(72, Gate.ALL_MEMBERS, passes_fence=True, passes_standby=True),
}
