"""The table of RPCs, keyed by request class."""

import math
from typing import Any, Final, NamedTuple

import trio

from trioetcd.api import messages as m
from trioetcd.api.services import RPCS

_TIMEOUT_MAX: Final = 10**8  # the header has at most eight digits


class Method(NamedTuple):
    """Describes one RPC.

    `is_streamed` means that the server sends a stream of responses. `has_one_request` means that the client must
    half-close the stream after its request, because the server may wait for that. Otherwise it must not do so before it
    has the response.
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
    poll: object = None
    """A request that follows the first one on a stream. gRPC repeats it while waiting, and JSON sends it only once."""

    def timeout(self) -> bytes | None:
        """Return the `grpc-timeout` for the current task's deadline, if this is a unary RPC.

        It ends a little later than the deadline, even if the clocks drift. See `cancel_if_late`.
        """
        if self.is_streamed or (deadline := trio.current_effective_deadline()) == math.inf:
            return None
        milliseconds = max(deadline - trio.current_time(), 0) * 1001 + 2
        return b"%dm" % milliseconds if milliseconds < _TIMEOUT_MAX else None


async def cancel_if_late() -> None:
    """Call this before raising a call's error. On a busy loop, the server's timeout can arrive before Trio's own."""
    if trio.current_time() >= trio.current_effective_deadline():
        await trio.lowlevel.checkpoint()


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
        requires_leader=False if rpc.request is m.SnapshotRequest else None,  # recovery begins with a snapshot
    )
    for rpc in reversed(RPCS)  # if two RPCs share a request type, the first wins (Range, Leader)
    if rpc.http_paths
}
