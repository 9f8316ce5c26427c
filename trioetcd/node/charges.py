"""The interface through which front ends charge each call to its client, once and before any other check."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Protocol

import trio

from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.fairness.flows import Client, OpenStream
from trioetcd.node.calls import CallContext


class Refused(ApiError):
    """A client is blocked or over a limit. If `pause` is set, await it before responding, to slow down a retry loop."""

    def __init__(
        self, pause: Callable[[], Awaitable[None]] | None = None, kind: ErrorKind = ErrorKind.REQUEST_TOO_MANY_REQUESTS
    ) -> None:
        super().__init__(*kind.value)
        self.pause = pause
        self.kind = kind


class Charges(Protocol):
    """A member's is `node.limiter.Limiter`. `name` is the RPC's, and `size_bytes` is the size of its request."""

    def charge(self, name: str, context: CallContext, size_bytes: int, /) -> Client:
        """Count a call and return its client, or raise `Refused`.

        Raises `WouldBlock`, without counting, if the caller cannot be identified until `settle` has returned.
        """

    async def settle(self, name: str, context: CallContext, /) -> CallContext:
        """Wait until the caller can be identified, and return the context with which to charge and serve the call."""


class NoCharges(Charges):
    """For a server that leaves counting and limiting to the members behind it."""

    def charge(self, _: str, context: CallContext, __: int, /) -> Client:
        return context.flow.client

    async def settle(self, _: str, context: CallContext, /) -> CallContext:
        return context


@contextmanager
def until_blocked(client: Client) -> Iterator[None]:
    """Cancel the block and raise `Refused` if the client becomes blocked."""
    with trio.CancelScope() as scope, client.streaming(OpenStream(scope.cancel)):
        yield
    if scope.cancelled_caught:
        raise Refused
