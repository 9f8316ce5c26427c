"""How the standby commands work with members of earlier releases, and with the fences that those raised."""

from __future__ import annotations

from random import Random
from typing import Final

from trioetcd.api import messages as m
from trioetcd.api.standby import StandbyResponse
from trioetcd.client import EtcdError, InvalidArgument

NO_STANDBY_SERVICE: Final = (
    "etcd cannot be a standby, nor can trioetcd before 0.3.0, and etcd's gRPC proxy does not forward standby calls"
)

_HALF_BITS: Final = 32


def draw_cluster_fence_id(cluster_id: int, source: Random) -> int:
    """Return a fence ID of the kind that releases up to 0.5.0 used: half of the cluster ID, and a random number.

    A standby still needs this kind while it has no origin, because a member runs 0.4.0 or earlier.
    """
    return cluster_id >> _HALF_BITS << _HALF_BITS | source.getrandbits(_HALF_BITS) | 1


def is_cluster_fence(fence_id: int, cluster_id: int) -> bool:
    """Standbys that were created with the same flags share a cluster ID, so the fence may be that of a twin."""
    return fence_id >> _HALF_BITS == cluster_id >> _HALF_BITS


def is_unknown_action(error: EtcdError) -> bool:
    """0.4.0 does not have CHECK."""
    return isinstance(error, InvalidArgument)


def is_unready_member(error: EtcdError) -> bool:
    """Return whether 0.4.0 refused a resync because of a member. Its status code does not tell that from an outage."""
    return error.message.startswith("etcdserver: member ")


def is_full(own: StandbyResponse, status: m.StatusResponse) -> bool:
    """0.3.0 does not set `is_full`, and reports only the compressed size."""
    return own.is_full or 0 < status.dbSizeQuota <= status.dbSizeInUse
