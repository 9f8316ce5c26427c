"""Handler interfaces, and a limit on concurrent JSON gateway calls.

`--max-concurrent-streams` applies to one HTTP/2 connection. etcd's JSON gateway uses a single such connection, so the
flag limits all gateway calls combined, and it does the same here. Other endpoints, such as health and metrics, are
exempt.
"""

from __future__ import annotations

from typing import Protocol

import trio

from trioetcd.net.http11 import PendingResponse, Request, ServerConnection
from trioetcd.node.calls import CallContext


class Handler(Protocol):
    """Handles HTTP requests in the connection's task."""

    @property
    def is_stream(self) -> bool:
        """True if the response streams until the client closes it."""
        ...

    async def handle(self, connection: ServerConnection, request: Request, anonymous: CallContext) -> None:
        """Send the complete response."""
        ...


class InlineHandler(Protocol):
    """Starts a request without a task, as `UnaryHandler` does. The service sends the response once it is ready."""

    def begin(
        self, connection: ServerConnection, request: Request, body: bytes, context: CallContext, /
    ) -> PendingResponse | None:
        """Start a call that has no metadata other than a token. Return None if `Handler.handle` must be used.

        The request object is shared, so the body is passed separately.
        """
        ...


class LimitedHandler:
    """A handler that waits for a free slot. The call's timeout starts once it has a slot."""

    def __init__(self, handler: Handler, *, running: trio.Semaphore) -> None:
        self.is_stream = handler.is_stream
        self._handler = handler
        self._running = running

    async def handle(self, connection: ServerConnection, request: Request, anonymous: CallContext) -> None:
        """Wait for a slot, in arrival order, then handle the request."""
        async with self._running:
            await self._handler.handle(connection, request, anonymous)
