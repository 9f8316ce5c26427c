"""Accepts connections at the peer URLs, and passes each request to its route. `listener.py` has the routes."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Final, NamedTuple

import trio

from trioetcd.log import Logger, Throttle
from trioetcd.net.http11 import (
    BadRequest,
    BodyTooLarge,
    HeaderList,
    HttpError,
    Limits,
    Phase,
    Request,
    ServerConnection,
)
from trioetcd.net.http11.rebinding import may_be_rebound
from trioetcd.net.sockets import accept
from trioetcd.net.sockets.connection_limit import ConnectionLimit, Slot
from trioetcd.net.tls.listener import TlsListener, open_accepted
from trioetcd.node.errors import is_fatal
from trioetcd.peer.checks import PeerRefusal
from trioetcd.peer.guarded import GuardedStream
from trioetcd.peer.timeouts import PeerTimeouts

IDLE_SECONDS: Final = 30.0
"""Idle connection timeout. Probes arrive every 4 seconds."""

CONNECTIONS_MAX: Final = 1024
"""Connection limit, far above a cluster's needs."""

TEXT: Final = (b"Content-Type", b"text/plain; charset=utf-8")


class Exchange(NamedTuple):
    """A request and the connection it arrived on."""

    request: Request
    connection: ServerConnection
    guard: GuardedStream  # the connection's underlying stream
    rest: str  # the path segment after the route's prefix


class Reply(NamedTuple):
    """An HTTP response. A handler returns None instead if it took over the connection."""

    status: int
    body: bytes = b""
    headers: tuple[tuple[bytes, bytes], ...] = ()


type Serve = Callable[[Exchange], Awaitable[Reply | None]]


class PeerRoute(NamedTuple):
    """A path, its methods as in an Allow header, and its handler. With `has_rest`, one variable segment follows."""

    path: str
    method: str
    serve: Serve
    has_rest: bool = False


class PeerServer:
    """Adds `headers` to every response.

    With `isolates_errors`, an unexpected exception is logged and closes only the affected connection.
    """

    def __init__(
        self,
        *,
        listeners: Sequence[trio.abc.Listener[trio.abc.Stream]],
        routes: Sequence[PeerRoute],
        headers: HeaderList,
        timeouts: PeerTimeouts,
        throttle: Throttle,
        log: Logger,
        isolates_errors: bool,
    ) -> None:
        self._listeners = listeners
        self._routes = {route.path: route for route in routes}
        self._own_headers = headers
        self._timeouts = timeouts
        self._throttle = throttle
        self._log = log
        self._isolates_errors = isolates_errors
        self._limits = Limits(idle_seconds=max(IDLE_SECONDS, timeouts.response_seconds))
        self._limit = ConnectionLimit(CONNECTIONS_MAX, listener="peer", log=log)
        self.refused_requests = 0

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Accept connections until cancelled, then close them all immediately."""
        async with trio.open_nursery() as nursery:
            for listener in self._listeners:
                nursery.start_soon(self._accept, listener, nursery)
            task_status.started()

    async def _accept(self, listener: trio.abc.Listener[trio.abc.Stream], connections: trio.Nursery) -> None:
        tls = listener if isinstance(listener, TlsListener) else None
        async with listener:
            while True:
                stream = await accept(listener, report=self._note_not_accepted)
                connections.start_soon(self._serve_connection, stream, tls, await self._limit.acquire(stream))

    def _note_not_accepted(self, error: OSError) -> None:
        if (held_back := self._throttle.admit(("not accepted", error.errno))) is not None:
            self._log.warning("failed to accept a peer connection; retrying", error=str(error), held_back=held_back)

    async def _serve_connection(self, raw: trio.abc.Stream, tls: TlsListener | None, slot: Slot) -> None:
        """Serve one connection. A misbehaving peer affects only this connection."""
        try:
            with slot.scope:
                await self._serve_until_closed(await open_accepted(raw, listener=tls), slot)
        except OSError as error:
            self._log.debug("peer connection failed during setup", reason=str(error))
        except Exception as error:
            if not self._isolates_errors or is_fatal(error):
                raise
            self._log.error("closed a peer connection after an unexpected error", exc_info=error)
            await trio.aclose_forcefully(raw)
        finally:
            self._limit.release(slot)

    async def _serve_until_closed(self, stream: trio.abc.Stream, slot: Slot) -> None:
        guard = GuardedStream(stream, receive_seconds=self._limits.idle_seconds, send_seconds=self._timeouts.io_seconds)
        try:
            await self._serve_requests(guard, slot)
        except (trio.BrokenResourceError, trio.ClosedResourceError, HttpError, OSError) as error:
            self._log.debug("a connection from a peer closed", reason=guard.failure or str(error))
        finally:
            await trio.aclose_forcefully(stream)

    async def _serve_requests(self, guard: GuardedStream, slot: Slot) -> None:
        connection = ServerConnection(guard, limits=self._limits)
        slot.activity = lambda: None if connection.phase is Phase.BUSY else connection.requests_served
        try:
            while (request := await connection.next_request()) is not None:
                reply = await self._serve(request, connection, guard)
                if reply is None:
                    return
                await connection.respond(reply.status, (*reply.headers, *self._own_headers), reply.body)
        except BadRequest as error:
            await connection.refuse(error)
        await connection.aclose()  # a graceful close lets a peer that is still sending read the response

    async def _serve(self, request: Request, connection: ServerConnection, guard: GuardedStream) -> Reply | None:
        route, rest = self._find(request.path)
        if route is None:
            return self._unknown(request)
        if request.method not in route.method.split(", "):
            return Reply(405, b"Method Not Allowed\n", (TEXT, (b"Allow", route.method.encode())))
        if b"origin" in request.headers or may_be_rebound(request):  # browsers send an origin with every POST
            return self._refused(request, PeerRefusal(403, "web pages may not send requests to a peer URL"), 0)
        try:
            return await route.serve(Exchange(request, connection, guard, rest))
        except BodyTooLarge as error:
            return text_reply(413, str(error))

    def _unknown(self, request: Request) -> Reply:
        reason = b"invalid path\n" if request.path.startswith("/raft/stream/") else b"404 page not found\n"
        return Reply(404, reason, (TEXT, (b"X-Content-Type-Options", b"nosniff")))

    def _find(self, path: str) -> tuple[PeerRoute | None, str]:
        if (route := self._routes.get(path)) is not None and not route.has_rest:
            return route, ""
        parent, _, rest = path.rpartition("/")
        route = self._routes.get(parent)
        return (route, rest) if route is not None and route.has_rest and rest else (None, "")

    def _refused(self, request: Request, refusal: PeerRefusal, sender: int) -> Reply:
        self._log_refusal(request.path, refusal, sender)
        return text_reply(refusal.status, refusal.reason)

    def _log_refusal(self, path: str, refusal: PeerRefusal, sender: int) -> None:
        self.refused_requests += 1
        key = ("refused", sender, refusal.status, refusal.reason)
        if (held_back := self._throttle.admit(key)) is not None:
            self._log.warning(
                "rejected a peer request",
                peer_id=f"{sender:x}",
                path=path,
                status=refusal.status,
                reason=refusal.reason,
                detail=refusal.detail,
                held_back=held_back,
            )


def text_reply(status: int, text: str) -> Reply:
    return Reply(status, text.encode() + b"\n", (TEXT,))
