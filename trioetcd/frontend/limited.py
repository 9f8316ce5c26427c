"""A limit on concurrent calls; further calls wait for their turn.

`--max-concurrent-streams` limits the streams of one HTTP/2 connection, one call each. etcd's JSON gateway reaches its
server over a single such connection, so in etcd the flag limits all calls of the gateway together. It does the same
here. Pages beside the API (health, metrics) do not count.
"""

from __future__ import annotations

from typing import Final, Protocol

import trio

from trioetcd.http11 import PendingResponse, Request, ServerConnection
from trioetcd.node.calls import CallContext


class Handler(Protocol):
    """Answers requests."""

    @property
    def is_stream(self) -> bool:
        """True if the answer is a stream that lasts until the client ends it."""
        ...

    async def handle(self, connection: ServerConnection, request: Request, anonymous: CallContext) -> None:
        """Send the complete answer."""
        ...


class InlineHandler(Protocol):
    """Starts a request inline, without a task; the service sends the answer when it has the result."""

    def begin(
        self, connection: ServerConnection, request: Request, body: bytes, context: CallContext, /
    ) -> PendingResponse | None:
        """Start a call whose metadata is a token at most. None: nothing was started, use `Handler.handle`.

        The request itself has no body, as it is shared.
        """
        ...


class _NeverInline:
    def begin(self, _: ServerConnection, __: Request, ___: bytes, ____: CallContext) -> None:
        return None


NEVER_INLINE: Final = _NeverInline()
"""Leaves every request to `Handler.handle`."""


class LimitedHandler:
    """A handler that waits for a free slot. The call's own deadline starts when it has one."""

    def __init__(self, handler: Handler, *, running: trio.Semaphore) -> None:
        self.is_stream = handler.is_stream
        self._handler = handler
        self._running = running

    async def handle(self, connection: ServerConnection, request: Request, anonymous: CallContext) -> None:
        """Answer once there is a free slot; requests get one in the order of their arrival."""
        async with self._running:
            await self._handler.handle(connection, request, anonymous)
