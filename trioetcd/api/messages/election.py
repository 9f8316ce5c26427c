"""Messages of the Election service."""

from trioetcd.api.messages.common import KeyValue, ResponseHeader
from trioetcd.api.schema import MaybeNone, bytes_, int64, message, nested


@message("v3electionpb.CampaignRequest")
class CampaignRequest:
    """Waits to win the election `name`, then publishes `value`. Leadership is lost when `lease` expires."""

    name: bytes = bytes_(1)
    lease: int = int64(2)
    value: bytes = bytes_(3)


@message("v3electionpb.CampaignResponse")
class CampaignResponse:
    """The result of a successful campaign."""

    header: ResponseHeader | MaybeNone = nested(1, lambda: ResponseHeader)
    leader: LeaderKey | MaybeNone = nested(2, lambda: LeaderKey)


@message("v3electionpb.LeaderKey")
class LeaderKey:
    """Proof of leadership, required to proclaim or resign. `rev` is the creation revision of `key`."""

    name: bytes = bytes_(1)
    key: bytes = bytes_(2)
    rev: int = int64(3)
    lease: int = int64(4)


@message("v3electionpb.LeaderRequest")
class LeaderRequest:
    """Gets or observes the leader of the election `name`."""

    name: bytes = bytes_(1)


@message("v3electionpb.LeaderResponse")
class LeaderResponse:
    """The current leader's key and published value."""

    header: ResponseHeader | MaybeNone = nested(1, lambda: ResponseHeader)
    kv: KeyValue | MaybeNone = nested(2, lambda: KeyValue)


@message("v3electionpb.ResignRequest")
class ResignRequest:
    """Gives up leadership so that the next candidate can take over."""

    leader: LeaderKey | None = nested(1, lambda: LeaderKey)


@message("v3electionpb.ResignResponse")
class ResignResponse:
    """Confirms the resignation."""

    header: ResponseHeader | MaybeNone = nested(1, lambda: ResponseHeader)


@message("v3electionpb.ProclaimRequest")
class ProclaimRequest:
    """Updates the leader's published value without a new election."""

    leader: LeaderKey | None = nested(1, lambda: LeaderKey)
    value: bytes = bytes_(2)


@message("v3electionpb.ProclaimResponse")
class ProclaimResponse:
    """Confirms that the value was updated."""

    header: ResponseHeader | MaybeNone = nested(1, lambda: ResponseHeader)
