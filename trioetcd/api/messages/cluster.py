"""Messages of the Cluster service, which manages membership."""

from trioetcd.api.messages.common import ResponseHeader
from trioetcd.api.schema import MaybeNone, boolean, message, nested, string, uint64


@message("etcdserverpb.Member")
class Member:
    """A cluster member. `name` and `clientURLs` are empty until the member has started."""

    ID: int = uint64(1)
    name: str = string(2)
    peerURLs: list[str] = string(3, repeated=True)
    clientURLs: list[str] = string(4, repeated=True)
    isLearner: bool = boolean(5)


@message("etcdserverpb.MemberAddRequest")
class MemberAddRequest:
    """Adds a voting member, or a non-voting learner if `isLearner` is true."""

    peerURLs: list[str] = string(1, repeated=True)
    isLearner: bool = boolean(2)


@message("etcdserverpb.MemberAddResponse")
class MemberAddResponse:
    """The new member and the updated member list."""

    header: ResponseHeader | MaybeNone = nested(1, lambda: ResponseHeader)
    member: Member | MaybeNone = nested(2, lambda: Member)
    members: list[Member] = nested(3, lambda: Member, repeated=True)


@message("etcdserverpb.MemberRemoveRequest")
class MemberRemoveRequest:
    """Removes a member from the cluster."""

    ID: int = uint64(1)


@message("etcdserverpb.MemberRemoveResponse")
class MemberRemoveResponse:
    """The member list after the removal."""

    header: ResponseHeader | MaybeNone = nested(1, lambda: ResponseHeader)
    members: list[Member] = nested(2, lambda: Member, repeated=True)


@message("etcdserverpb.MemberUpdateRequest")
class MemberUpdateRequest:
    """Replaces a member's peer URLs."""

    ID: int = uint64(1)
    peerURLs: list[str] = string(2, repeated=True)


@message("etcdserverpb.MemberUpdateResponse")
class MemberUpdateResponse:
    """The member list after the update."""

    header: ResponseHeader | MaybeNone = nested(1, lambda: ResponseHeader)
    members: list[Member] = nested(2, lambda: Member, repeated=True)


@message("etcdserverpb.MemberListRequest")
class MemberListRequest:
    """Lists the members. The result may be stale unless `linearizable` is true."""

    linearizable: bool = boolean(1)


@message("etcdserverpb.MemberListResponse")
class MemberListResponse:
    """All members of the cluster, including learners."""

    header: ResponseHeader | MaybeNone = nested(1, lambda: ResponseHeader)
    members: list[Member] = nested(2, lambda: Member, repeated=True)


@message("etcdserverpb.MemberPromoteRequest")
class MemberPromoteRequest:
    """Promotes a learner to a voting member. The learner must have caught up with the leader."""

    ID: int = uint64(1)


@message("etcdserverpb.MemberPromoteResponse")
class MemberPromoteResponse:
    """The member list after the promotion."""

    header: ResponseHeader | MaybeNone = nested(1, lambda: ResponseHeader)
    members: list[Member] = nested(2, lambda: Member, repeated=True)
