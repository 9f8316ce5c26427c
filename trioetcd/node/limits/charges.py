"""The interface through which front ends charge each call to its client, once and before any other check."""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Final, Protocol

import trio

from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.node.calls import CallContext
from trioetcd.node.limits.waiting_calls import Ticket
from trioetcd.scheduling.fairness.flows import Client, OpenStream

WAIT_SECONDS_MAX: Final = 5.0
"""The longest wait of a unary call for its turn. Without a bound, writes are applied after their callers gave up.

A call with a deadline waits for at most half of it. Our client sends its `timeout` or Trio's deadline at the time of
the request, but not that of asyncio or `within`. Under those, a waiting call can raise `TimeoutError` instead.
"""


def wait_seconds(timeout_seconds: float | None) -> float:
    """Return how long a unary call may wait. Half of its time is left, so that the outcome reaches its caller."""
    return WAIT_SECONDS_MAX if timeout_seconds is None else min(WAIT_SECONDS_MAX, timeout_seconds / 2)


def seconds_left() -> float:
    """Return the time until the current task's deadline."""
    return max(trio.current_effective_deadline() - trio.current_time(), 0)


class Refused(ApiError):
    """A client is blocked or over a limit. Await `delay` before responding, to slow down a retry loop."""

    def __init__(
        self, pause: Callable[[], Awaitable[None]] | None = None, kind: ErrorKind = ErrorKind.REQUEST_TOO_MANY_REQUESTS
    ) -> None:
        super().__init__(*kind.value)
        self.pause = pause
        self.kind = kind

    async def delay(self) -> None:
        if self.pause is not None:
            await self.pause()


class CallLimiter(Protocol):
    """A member's is `node.limits.limiter.Limiter`. `name` is the RPC's, and `size_bytes` is the size of its request."""

    def charge(self, name: str, context: CallContext, size_bytes: int, /) -> Client:
        """Count a call and return its client, or raise `Refused`.

        Raises `WouldBlock`, without counting, if the caller cannot be identified until `settle` has returned.
        """

    def queue(
        self, client: Client, name: str, request: object, context: CallContext, size_bytes: int, seconds_max: float, /
    ) -> Ticket | None:
        """Return the ticket with which a charged call must wait, or None if it may start. Raises `Refused`.

        This is needed only if `client.is_paced`.
        """

    async def settle(self, name: str, context: CallContext, /) -> CallContext:
        """Wait until the caller can be identified, and return the context with which to charge and serve the call."""


class NoLimiter(CallLimiter):
    """For a server that leaves counting and limiting to the members behind it."""

    def charge(self, _: str, context: CallContext, __: int, /) -> Client:
        return context.flow.client

    def queue(self, *_: object) -> None:
        return None

    async def settle(self, _: str, context: CallContext, /) -> CallContext:
        return context


@contextmanager
def until_blocked(client: Client, size_bytes: int = 0) -> Iterator[None]:
    """Cancel the block and raise `Refused` if the client becomes blocked, or the call does not fit into the memory."""
    with trio.CancelScope() as scope, client.streaming(OpenStream(scope.cancel, size_bytes=size_bytes)):
        yield
    if scope.cancelled_caught:
        raise Refused
