"""A call as services and front ends see it: its context, and the two synchronous steps of a unary call.

The most frequent calls wait at one point at most: for a batch to be applied, or for a ReadIndex round. The first step
runs before that wait, the second after it, called by the code that has the result; so such a call needs no task. A
front end that runs the first step inline, in the turn in which the request arrived, saves two steps of the scheduler
and a dozen awaiting frames: 5 of the 28 microseconds of a range, 15 of the 55 of a put. `whole` is the same two steps
as a coroutine function.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple, TypeVar

from trioetcd.api import messages as m
from trioetcd.api.encoding import Encoding
from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.api.go_url import BadPeerUrls, normalise_peer_urls
from trioetcd.node.parking import Parked, Waiter


class CallContext(NamedTuple):
    """`token` is the raw authentication token; `require_leader` is the `hasleader` metadata; `remote` is for logs.

    `user` is set by services only, in calls that wait for long: the user found by the token when the call started.
    `certificate_user` is the name in the client's certificate (`--client-cert-auth`), the user of a call without a
    token. Front ends set it for gRPC only, as etcd does; `http_certificate_user` is that of a client over HTTP/1.1, and
    counts for the v2 API alone.
    `traceparent` is the trace that the call is a part of; it is looked for only where traces are recorded.
    `encoding` is that of the wire which answers: the second step of a range may give versions that are encoded already.
    """

    token: str | None = None
    require_leader: bool = False
    remote: str = ""
    user: str | None = None
    certificate_user: str | None = None
    encoding: Encoding | None = None
    traceparent: str | None = None
    http_certificate_user: str | None = None

    def with_metadata(self, metadata: CallContext) -> CallContext:
        """This context of a connection, with `token` and `require_leader` of a call; a third of `_replace`'s cost."""
        return tuple.__new__(CallContext, metadata[:2] + self[2:])

    def __repr__(self) -> str:
        """Without the token, which opens what its user may do."""
        has_token = self.token is not None
        return f"CallContext(token={has_token}, require_leader={self.require_leader}, remote={self.remote!r})"


ANYONE = CallContext()

Request = TypeVar("Request")
Response = TypeVar("Response")


class WouldBlock(Exception):
    """The call cannot start inline at the moment: use the coroutine function instead. Nothing was done yet."""


class Later(NamedTuple):
    """Returned when making the response takes more than one turn: a task awaits `make()`, which returns it."""

    make: Callable[[], Awaitable[Any]]


class TwoSteps(NamedTuple):
    """The two steps of an RPC.

    `begin` takes request, context and a waiter. It returns True if the waiter will get a result later, and False if
    `finish` may be called at once, with None. It raises `ApiError` for a refusal, and `WouldBlock`. `finish` takes
    request, context and result, and returns the response or `Later`, or raises `ApiError`.
    """

    begin: Callable[[Any, CallContext, Waiter], bool]
    finish: Callable[[Any, CallContext, Any], object]


async def whole(
    begin: Callable[[Request, CallContext, Waiter], bool],
    finish: Callable[[Request, CallContext, Any], Response | Later],
    request: Request,
    context: CallContext,
) -> Response:
    """Run both steps, and the wait between them. Cancelling it abandons the call; a write may still be applied."""
    parked = Parked()
    result = await parked.wait() if begin(request, context, parked) else None
    response = finish(request, context, result)
    if isinstance(response, Later):
        made: Response = await response.make()
        return made
    return response


def peer_urls_of(request: m.MemberAddRequest) -> tuple[str, ...]:
    """The URLs of the member that joins, as they will be told; raises MEMBER_BAD_URLS."""
    try:
        return normalise_peer_urls(request.peerURLs)
    except BadPeerUrls as error:
        raise ApiError.of(ErrorKind.MEMBER_BAD_URLS) from error
