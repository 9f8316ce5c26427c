"""A limit on concurrent JSON gateway calls.

`--max-concurrent-streams` applies to one HTTP/2 connection. etcd's JSON gateway uses a single such connection, so the
flag limits all gateway calls combined, and it does the same here. Other endpoints, such as health and metrics, are
exempt.
"""

from trioetcd.frontend.http.handlers import Handler
from trioetcd.net.http11 import Request, ServerConnection
from trioetcd.node.calls import CallContext
from trioetcd.scheduling.fairness.lock import FairLock


class LimitedHandler:
    """A handler that waits for a free slot. The call's timeout starts once it has a slot."""

    def __init__(self, handler: Handler, *, running: FairLock) -> None:
        self.is_stream = handler.is_stream
        self._handler = handler
        self._running = running

    async def handle(self, connection: ServerConnection, request: Request, anonymous: CallContext) -> None:
        """Wait for a slot, which clients get in turn, then handle the request."""
        async with self._running:
            await self._handler.handle(connection, request, anonymous)
