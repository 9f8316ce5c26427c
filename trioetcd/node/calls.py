"""The call context, and the two-step form of a unary call.

The most frequent calls wait at most once, for a batch to be applied or for a ReadIndex round. Splitting such a call
into synchronous steps before and after the wait lets a front end run it inline, without a task. This avoids two event
loop iterations and a deep await chain. `run_two_steps` runs the same two steps as a coroutine.
"""

from collections.abc import Awaitable, Callable
from typing import NamedTuple, Never, Protocol, cast

from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.api.go_compat.url import BadPeerUrls, normalize_peer_urls
from trioetcd.api.schema import Encoding
from trioetcd.scheduling.fairness.flows import OWN, Flow
from trioetcd.scheduling.waiters import Parked, Waiter
from trioetcd.util.tuples import new_tuple


class CallContext(NamedTuple):
    """Per-call metadata.

    Attributes:
        token: The raw authentication token.
        require_leader: Whether the call has `hasleader` metadata.
        traceparent: The W3C trace context.
        remote: The client's address, for logging.
        user: The user resolved at the start of a long-running call. Set only by services.
        certificate_user: The client certificate's name, used if there is no token. For JSON, only if a flag allows it.
        encoding: The response's wire encoding, which lets a range return pre-encoded key-values.
        http_certificate_user: The certificate name of an HTTP/1.1 client. Used by the v2 API and the dashboard.
        flow: The connection, whose client is charged for the call's work.
    """

    token: str | None = None
    require_leader: bool = False
    traceparent: str | None = None
    remote: str = ""
    user: str | None = None
    certificate_user: str | None = None
    encoding: Encoding | None = None
    http_certificate_user: str | None = None
    flow: Flow = OWN

    def with_metadata(self, metadata: CallContext) -> CallContext:
        """Return a copy with the `token`, `require_leader` and `traceparent` of `metadata`. Faster than `_replace`."""
        return new_tuple(CallContext, metadata[:3] + self[3:])

    def __repr__(self) -> str:
        """Omit the token, which is a credential."""
        has_token = self.token is not None
        return f"CallContext(token={has_token}, require_leader={self.require_leader}, remote={self.remote!r})"


ANYONE = CallContext()


class WouldBlock(Exception):
    """The call cannot run inline and has had no effect. Use the async method instead."""


class Deferred(NamedTuple):
    """A response that is too large to build inline. A task must await `resume()` to get it."""

    resume: Callable[[], Awaitable[object]]


class Begin[Request](Protocol):
    """The step before the wait, such as `KvService.begin_txn`. `node/service/registry.py` lists them all."""

    def __call__(self, request: Request, context: CallContext, waiter: Waiter, /) -> bool:
        """Return True if `waiter` will receive a result, or False if the call can finish now, with None as its result.

        May raise `ApiError` or `WouldBlock`.
        """


class Finish[Request, Result, Response](Protocol):
    """The step after the wait, such as `KvService.finish_txn`."""

    def __call__(self, request: Request, context: CallContext, result: Result, /) -> Response | Deferred:
        """Build the response from the result that the waiter received. May raise `ApiError`."""


class TwoSteps(NamedTuple):
    """The two synchronous steps of an RPC. A front end gets them wrapped by `Admission.protect_steps`."""

    begin: Begin[object]
    finish: Finish[object, object, object]

    @classmethod
    def of(cls, begin: Begin[Never], finish: Finish[Never, Never, object]) -> TwoSteps:
        """Erase the message types. This is safe because front ends decode each request as its RPC's class."""
        return cls(cast("Begin[object]", begin), cast("Finish[object, object, object]", finish))


async def run_two_steps[Request, Result, Response](
    begin: Begin[Request],
    finish: Finish[Request, Result, Response],
    request: Request,
    context: CallContext,
) -> Response:
    """Run both steps, waiting in between. A write may still be applied after cancellation."""
    parked = Parked()
    result = await parked.wait() if begin(request, context, parked) else None
    response = finish(request, context, result)  # type: ignore[arg-type] # `begin` determines the type
    return cast("Response", await response.resume()) if isinstance(response, Deferred) else response


def peer_urls_of(request: m.MemberAddRequest) -> tuple[str, ...]:
    """Return the new member's normalized peer URLs, or raise MEMBER_BAD_URLS."""
    try:
        return normalize_peer_urls(request.peerURLs)
    except BadPeerUrls as error:
        raise ApiError.of(ErrorKind.MEMBER_BAD_URLS) from error
