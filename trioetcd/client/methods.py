"""The table of RPCs, by the class of their request."""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from trioetcd.api import messages as m
from trioetcd.api.services import RPCS


class Method(NamedTuple):
    """One call. `is_streamed`: its answers are a stream, of which a request that ends has one at least.

    `has_one_request`: no more can follow in the same stream, and a server may wait to see that none does.
    """

    response: type[Any]
    json_path: str
    grpc_path: str
    is_streamed: bool
    has_one_request: bool
    repeatable: bool
    requires_leader: bool | None = None
    """Whether gRPC calls send the `hasleader` metadata. By default, only streams do."""
    shares_stream: bool = True
    """False gives a Watch call its own gRPC stream, on which the caller can `send` further requests."""


_READS: Final = (
    m.RangeRequest,
    m.LeaseKeepAliveRequest,
    m.LeaseTimeToLiveRequest,
    m.LeaseLeasesRequest,
    m.MemberListRequest,
    m.StatusRequest,
    m.HashRequest,
    m.HashKVRequest,
    m.AuthStatusRequest,
    m.AuthenticateRequest,
    m.AuthUserGetRequest,
    m.AuthUserListRequest,
    m.AuthRoleGetRequest,
    m.AuthRoleListRequest,
    m.LeaderRequest,
)

METHODS: Final[dict[type[Any], Method]] = {
    rpc.request: Method(
        response=rpc.response,
        json_path=rpc.http_paths[0],
        grpc_path=rpc.grpc_path,
        is_streamed=rpc.server_streaming,
        has_one_request=not rpc.client_streaming,
        repeatable=rpc.request in _READS,
    )
    for rpc in reversed(RPCS)  # of two calls with one request, the first is meant: Range, and Leader
    if rpc.http_paths
}
