"""Messages of the Lease service. All TTLs are in seconds."""

from trioetcd.api.messages.common import ResponseHeader
from trioetcd.api.schema import MaybeNone, boolean, bytes_, int64, message, nested, string


@message("etcdserverpb.LeaseGrantRequest")
class LeaseGrantRequest:
    """Creates a lease that lasts `TTL` seconds. If `ID` is 0, the server chooses the ID."""

    TTL: int = int64(1)
    ID: int = int64(2)


@message("etcdserverpb.LeaseGrantResponse")
class LeaseGrantResponse:
    """The new lease's ID and TTL. A TTL below the server's minimum is raised to that minimum."""

    header: ResponseHeader | MaybeNone = nested(1, lambda: ResponseHeader)
    ID: int = int64(2)
    TTL: int = int64(3)
    error: str = string(4)


@message("etcdserverpb.LeaseRevokeRequest")
class LeaseRevokeRequest:
    """Revokes a lease and deletes all keys attached to it."""

    ID: int = int64(1)


@message("etcdserverpb.LeaseRevokeResponse")
class LeaseRevokeResponse:
    """Confirms that the lease was revoked."""

    header: ResponseHeader | MaybeNone = nested(1, lambda: ResponseHeader)


@message("etcdserverpb.LeaseCheckpoint")
class LeaseCheckpoint:
    """A lease's remaining TTL in seconds."""

    ID: int = int64(1)
    remaining_TTL: int = int64(2)


@message("etcdserverpb.LeaseCheckpointRequest")
class LeaseCheckpointRequest:
    """Replicates the remaining TTLs of leases. Used internally by the server."""

    checkpoints: list[LeaseCheckpoint] = nested(1, lambda: LeaseCheckpoint, repeated=True)


@message("etcdserverpb.LeaseCheckpointResponse")
class LeaseCheckpointResponse:
    """Confirms a lease checkpoint."""

    header: ResponseHeader | MaybeNone = nested(1, lambda: ResponseHeader)


@message("etcdserverpb.LeaseKeepAliveRequest")
class LeaseKeepAliveRequest:
    """Renews a lease."""

    ID: int = int64(1)


@message("etcdserverpb.LeaseKeepAliveResponse")
class LeaseKeepAliveResponse:
    """The renewed TTL in seconds, or 0 if the lease no longer exists."""

    header: ResponseHeader | MaybeNone = nested(1, lambda: ResponseHeader)
    ID: int = int64(2)
    TTL: int = int64(3)


@message("etcdserverpb.LeaseTimeToLiveRequest")
class LeaseTimeToLiveRequest:
    """Gets a lease's remaining TTL and, if `keys` is true, its attached keys."""

    ID: int = int64(1)
    keys: bool = boolean(2)


@message("etcdserverpb.LeaseTimeToLiveResponse")
class LeaseTimeToLiveResponse:
    """A lease's remaining and original TTL in seconds. `TTL` is -1 if the lease does not exist."""

    header: ResponseHeader | MaybeNone = nested(1, lambda: ResponseHeader)
    ID: int = int64(2)
    TTL: int = int64(3)
    grantedTTL: int = int64(4)
    keys: list[bytes] = bytes_(5, repeated=True)


@message("etcdserverpb.LeaseLeasesRequest")
class LeaseLeasesRequest:
    """Lists all leases."""


@message("etcdserverpb.LeaseStatus")
class LeaseStatus:
    """An entry in `LeaseLeasesResponse`."""

    ID: int = int64(1)


@message("etcdserverpb.LeaseLeasesResponse")
class LeaseLeasesResponse:
    """The IDs of all leases."""

    header: ResponseHeader | MaybeNone = nested(1, lambda: ResponseHeader)
    leases: list[LeaseStatus] = nested(2, lambda: LeaseStatus, repeated=True)
