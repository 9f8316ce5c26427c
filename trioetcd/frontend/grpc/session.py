"""Serves one client's HTTP/2 connection.

Input is parsed as soon as it arrives, and each request is dispatched by path. Inline calls have no task: the code that
produces the result sends the response. Other calls run in the connection's nursery. The connection is read
continuously, so resets and disconnects are detected immediately. Reading pauses while the client is not reading our
output, or while too many canceled calls are still running.

A graceful shutdown starts with GOAWAY. Once the client acknowledges it, or after a timeout, new calls are refused and
pending calls run to completion.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable
from functools import cached_property, partial
from itertools import takewhile
from typing import Final, Protocol

import trio

from trioetcd.api.errors import ApiError, Code
from trioetcd.frontend.connection import Session
from trioetcd.frontend.errors import deadline_exceeded
from trioetcd.frontend.grpc.keepalive import Keepalive, PingGuard, SilenceWatch
from trioetcd.frontend.grpc.metadata import is_expired, timeout_seconds
from trioetcd.frontend.grpc.output import make_output
from trioetcd.frontend.grpc.status import trailers_only
from trioetcd.net.http2 import (
    DataReceived,
    Drained,
    ErrorCode,
    Event,
    HeaderBlockCache,
    PingAcked,
    Pinged,
    RequestHeaders,
    ServerConnection,
    Stream,
    StreamReset,
)
from trioetcd.net.sockets import InlineCalls, InlineStream, pace, wait_paced
from trioetcd.node.calls import ANYONE, CallContext
from trioetcd.node.errors import is_fatal

_RECEIVE_BYTES: Final = 65_536
_PREFACE_SECONDS: Final = 120.0
"""The timeout for receiving the connection preface, as in grpc-go."""
_CLOSE_SECONDS: Final = 1.0
"""The time allowed for flushing and closing a connection, even after cancellation."""
_GOAWAY_SECONDS: Final = 1.0
"""How long a client has to acknowledge GOAWAY. Later calls are refused and can be retried on another member.

Unresponsive clients delay shutdown by at least this long.
"""
_PING: Final = b"are you?"
UNREAD_BYTES_MAX: Final = 256 << 20
"""The per-connection limit on output blocked by flow control. Above it, new requests and large responses wait."""
_POSTPONED_BYTES_MAX: Final = 64 << 20
"""The limit on memory used by postponed requests. Further requests are rejected."""
_POSTPONED_BYTES: Final = 1_000
"""The approximate memory use of a postponed request, excluding its body."""
_OUTGOING_BYTES_MAX: Final = 1 << 20
"""New requests are postponed while this much output is queued, so that a burst of large reads cannot starve other
connections.
"""
_CANCELED_TASKS_MAX: Final = 256
"""Reading pauses while a connection has this many more tasks than open streams. This bounds the work that a client can
leave behind by resetting streams, without limiting how often it cancels calls."""

MakeSession = Callable[[trio.abc.Stream], Session]


class StreamOwner:
    """Base class of calls in progress. `Stream.owner` receives the events of its stream."""

    __slots__ = ()

    has_deadline = False
    """True if `tick` must be called."""

    def data_received(self, data: bytes, *, ended: bool) -> None:
        """Handle more of the request body."""

    def drained(self) -> None:
        """Resume sending, because all buffered data has been sent."""

    def tick(self, now: float) -> None:
        """Check the deadline. Called a few times per second."""

    def abandon(self) -> None:
        """Cancel the call because the client reset the stream or disconnected."""

    def stop(self) -> None:
        """Finish a long-lived call because the member is shutting down."""


class Sessions:
    """The connections of a listener, grouped by when their timers must be checked."""

    def __init__(self) -> None:
        self.busy: Final[set[GrpcSession]] = set()  # checked on every tick
        self.idle: Final[dict[GrpcSession, float]] = {}  # time of the next keepalive ping, roughly ascending
        self.is_memory_short = False
        """True while all clients together have too much unread output. Only clients with none are served then."""

    def __contains__(self, session: GrpcSession) -> bool:
        return session in self.busy or session in self.idle

    def due(self, now: float) -> list[GrpcSession]:
        return [*self.busy, *takewhile(lambda session: self.idle[session] <= now, self.idle)]


class _Postponed(StreamOwner):
    """A request that waits until the connection's output has drained."""

    __slots__ = ("_bytes", "_session", "_stream")

    def __init__(self, session: GrpcSession, stream: Stream) -> None:
        self._session = session
        self._stream = stream
        self._bytes = 0
        self._hold(_POSTPONED_BYTES + len(stream.body))

    def _hold(self, size: int) -> None:
        self._session.postponed_bytes += size - self._bytes
        self._bytes = size

    def data_received(self, data: bytes, *, ended: bool) -> None:  # noqa: ARG002 # `Stream.ended` records it
        self._stream.body += data
        self._hold(self._bytes + len(data))

    def abandon(self) -> None:
        """Release the body. The entry stays queued until `begin` discards it."""
        self._stream.body = b""
        self._hold(_POSTPONED_BYTES)

    def begin(self) -> None:
        """Serve the request, unless it has been canceled."""
        self._hold(0)
        if not self._stream.is_closed:
            self._stream.owner = None
            self._session.begin(self._stream)


class Method(Protocol):
    """Serves the requests of one path."""

    def begin(self, session: GrpcSession, stream: Stream, context: CallContext) -> None:
        """Send a response, or set `stream.owner` to respond later."""
        ...


class Route:
    """The method and call context for a set of request headers, cached with those headers."""

    __slots__ = ("context", "method")

    def __init__(self, method: Method, context: CallContext = ANYONE) -> None:
        self.method = method
        self.context = context


class GrpcSession:
    """Serves one HTTP/2 connection."""

    def __init__(
        self,
        *,
        stream: trio.abc.Stream,
        caller: CallContext,
        find_route: Callable[[RequestHeaders], Route],
        heads: HeaderBlockCache,
        keepalive: Keepalive,
        streams_max: int,
        sessions: Sessions,
        make_http1: MakeSession,
    ) -> None:
        """While running, the session registers itself in `sessions`, whose owner calls `tick`."""
        self.connection = ServerConnection(heads=heads, clock=trio.current_time, streams_max=streams_max)
        self.partial_bytes = 0  # buffered for incomplete requests
        self.uploads: dict[Stream, None] = {}  # incomplete requests that need flow-control credit, oldest first
        self.postponed_bytes = 0
        self.make_http1 = make_http1
        self._stream = stream
        self._inline_stream = stream if isinstance(stream, InlineStream) and stream.is_shared else None
        self.inline_calls = InlineCalls() if self._inline_stream is None else self._inline_stream.calls
        self._find_route = find_route
        self._caller = caller
        self._sessions = sessions
        self._is_watched = False  # registered in `Sessions.busy`
        self.unsent_bytes = 0  # large responses that are encoded but not yet queued on the connection
        self._output = make_output(self.connection, stream)
        self._pings = PingGuard(keepalive)
        self._silence = SilenceWatch(keepalive, trio.current_time())
        self._opened = trio.current_time()
        self._postponed: deque[Callable[[], None]] = deque()
        self._is_catching_up = False  # a task is serving postponed requests
        self._capacity: trio.Event | None = None  # present while a large response is waiting
        self._received = 0  # number of reads
        self._has_eof = False
        self._is_serving = False  # defers flushing so that responses are batched
        self._receiving = trio.CancelScope()
        self._calls: trio.Nursery | None = None
        self._tasks = 0  # running, or scheduled to start
        self._task_ended: trio.Event | None = None  # present while reading is paused
        self._error: Exception | None = None
        self._ends_at: float | None = None  # deadline for acknowledging GOAWAY
        self._is_last = False  # new calls are refused
        self._is_over = False  # no more tasks are started

    @property
    def is_busy(self) -> bool:
        """True if any calls are in progress."""
        return bool(self.connection.streams)

    @property
    def is_idle(self) -> bool:
        """True if the session needs no ticks before its next keepalive ping."""
        connection = self.connection
        return (
            connection.is_open
            and not connection.has_pings
            and not self.unread_bytes
            and not self._postponed
            and self._ends_at is None
            and not self._silence.is_pinged
            and not any(
                stream.owner is not None and stream.owner.has_deadline for stream in connection.streams.values()
            )
        )

    @property
    def unread_bytes(self) -> int:
        """The size of the responses waiting for the client to read them."""
        return self.connection.unsent_bytes + self.unsent_bytes

    @property
    def _has_capacity(self) -> bool:
        """True if the output limits allow another response."""
        if self.connection.outgoing_bytes > _OUTGOING_BYTES_MAX:
            return False
        unread = self.unread_bytes
        return not unread or (unread <= UNREAD_BYTES_MAX and not self._sessions.is_memory_short)

    async def run(self) -> None:
        """Serve until a disconnect, a protocol error or a graceful shutdown, then close the connection."""
        self.note_busy()
        try:
            async with trio.open_nursery() as self._calls:
                try:
                    await self._serve()
                finally:
                    self._is_over = True
                self._calls.cancel_scope.cancel()
        finally:
            self._sessions.busy.discard(self)
            self._sessions.idle.pop(self, None)
            self._abandon_all()
            self.connection.drop()
            with trio.move_on_after(_CLOSE_SECONDS, shield=True):
                await self._close()
            if self._error is not None:
                raise self._error

    async def _serve(self) -> None:
        self.start_task(self._output.run)
        self._output.flush_soon()
        with self._receiving:
            await self._receive()
        has_calls = self.is_busy
        self._abandon_all()
        with trio.move_on_after(_CLOSE_SECONDS):
            self._output.flush_soon()
            await self._output.wait_sent()
        if has_calls:
            await wait_paced()  # the calls are canceled a few at a time

    def finish(self) -> None:
        """Start a graceful shutdown."""
        if self._ends_at is None:
            self._ends_at = trio.current_time() + _GOAWAY_SECONDS
            self.note_busy()
            self.connection.announce_end()
            for stream in list(self.connection.streams.values()):
                if stream.owner is not None:
                    stream.owner.stop()
            self.flush()

    def activity(self) -> int | None:
        return None if self.is_busy or self.unread_bytes or self.is_blocked else self._received

    def close_idle(self) -> None:
        """Close after a GOAWAY, which tells the client that it can retry any call that is already on its way."""
        self.connection.refuse_more()
        self.close()

    def close(self) -> None:
        """Stop reading, and close the connection after flushing its output."""
        self._receiving.cancel()

    def abort(self, error: Exception) -> None:
        """Close the connection and raise `error` from `run`. Used by calls that fail in another task."""
        self._error = error if self._error is None or is_fatal(error) else self._error
        self.close()

    def tick(self, now: float) -> None:
        """Check deadlines and send keepalive pings. Called several times per second."""
        self.connection.ack_pings()
        self._notify_capacity()
        if self._postponed:
            self._serve_postponed_soon()
        if self._silence.should_ping(now, self._received):
            self.connection.ping(_PING)
            self.note_busy()  # keep ticking to enforce the ping timeout
        has_begun = self.connection.is_open or now - self._opened < _PREFACE_SECONDS
        if self._silence.is_gone(now) or not has_begun:
            pace(self.close)  # thousands of connections may time out together
        if self._ends_at is not None and now >= self._ends_at:
            self._refuse_more()
        for stream in list(self.connection.streams.values()):
            if stream.owner is not None:
                stream.owner.tick(now)
        if self.connection.output:
            self.flush()
        if self._is_watched and self.is_idle:
            self._is_watched = False
            self._sessions.busy.discard(self)
            self._sessions.idle[self] = self._silence.ping_at

    def note_busy(self) -> None:
        """Request regular `tick` calls until the session is idle again."""
        if not self._is_watched:
            self._is_watched = True
            self._sessions.busy.add(self)
            self._sessions.idle.pop(self, None)

    # -- used by methods

    def start_task(self, function: Callable[[], Awaitable[None]], *, paced: bool = False) -> None:
        """Start a task that is canceled when the connection closes. `paced` tasks are started a few at a time."""
        self._tasks += 1
        if paced:
            pace(partial(self._spawn, function))
        else:
            self._spawn(function)

    def _spawn(self, function: Callable[[], Awaitable[None]]) -> None:
        assert self._calls is not None
        if not self._is_over:
            self._calls.start_soon(self._run_task, function, name=function)

    async def _run_task(self, function: Callable[[], Awaitable[None]]) -> None:
        await function()
        self._tasks -= 1
        if self._task_ended is not None:
            self._task_ended.set()
            self._task_ended = None

    @property
    def _has_backlog(self) -> bool:
        return self._tasks - len(self.connection.streams) > _CANCELED_TASKS_MAX

    def flush(self) -> None:
        """Schedule a flush. All output produced in this event loop iteration shares one write."""
        if self._is_serving:
            return
        if self.connection.streams:
            self._output.flush_next_iteration()
        else:
            self._output.flush_soon()
            if self._is_last:
                self.close()

    @property
    def is_blocked(self) -> bool:
        """True if the client is not reading fast enough."""
        return self._output.is_blocked

    async def wait_sent(self) -> None:
        """Wait until the output is no longer blocked."""
        if self._output.is_blocked:
            await self._output.wait_sent()

    @cached_property
    def large_responses(self) -> trio.Lock:
        """Held while encoding a large response, so that concurrent responses cannot exceed the output limit."""
        return trio.Lock()

    async def wait_capacity(self) -> None:
        """Wait until the output limits allow another large response. The caller must hold `large_responses`."""
        while not self._has_capacity:
            self._capacity = trio.Event()
            await self._capacity.wait()
        await self.wait_sent()

    def postpones(self, serve: Callable[[], None]) -> bool:
        """If too much output is queued, schedule `serve` for later and return True."""
        if self.connection.outgoing_bytes <= _OUTGOING_BYTES_MAX:
            return False
        self._postponed.append(serve)
        self._serve_postponed_soon()
        return True

    def refuse(self, stream: Stream, error: ApiError, http_status: int = 200) -> None:
        """Reject a call with a trailers-only response."""
        self.connection.refuse(stream, trailers_only(error, http_status))
        self.flush()

    # -- input

    async def _receive(self) -> None:
        while not self._has_eof and self.connection.fault is None:
            try:
                if self._inline_stream is not None:
                    await self._inline_stream.receive_inline(self)
                else:
                    self.data_received(bytes(await self._stream.receive_some(_RECEIVE_BYTES)))
            except trio.BrokenResourceError:
                return
            await self.wait_sent()
            while self._has_backlog:
                self._task_ended = trio.Event()
                await self._task_ended.wait()

    def data_received(self, data: bytes) -> bool:
        """Process `data`, which is empty at EOF. Return True to pause reading."""
        if not data:
            self._has_eof = True
            return True
        self._received += 1
        if not self._is_watched:
            self.note_busy()
        connection = self.connection
        self._is_serving = True
        for event in connection.receive(data):
            if type(event) is Stream:
                if event.is_closed:  # reset by a later frame of the same read
                    continue
                if (connection.unsent_bytes or connection.outgoing_bytes) and not self._has_capacity:
                    self._postpone(event)
                else:
                    self.begin(event)
            else:
                self._handle(event)
        if self._postponed:
            self._serve_postponed_soon()
        if self._capacity is not None:
            self._notify_capacity()
        self._is_serving = False
        if connection.output:
            self.flush()
        return self._output.is_blocked or connection.fault is not None or self._has_backlog

    def _postpone(self, stream: Stream) -> None:
        if self.postponed_bytes > _POSTPONED_BYTES_MAX:
            self.refuse(stream, ApiError(Code.RESOURCE_EXHAUSTED, "too many requests with unread responses"))
            return
        postponed = _Postponed(self, stream)
        stream.owner = postponed
        self._postponed.append(postponed.begin)

    def _serve_postponed_soon(self) -> None:
        if not self._is_catching_up:
            self._is_catching_up = True
            self.start_task(self._serve_postponed)

    async def _serve_postponed(self) -> None:
        """Serve postponed requests in batches until the output limits are reached."""
        await self._output.wait_sent()
        while self._postponed and self._has_capacity:
            self._is_serving = True
            while self._postponed and self._has_capacity:
                self._postponed.popleft()()
            self._is_serving = False
            self.flush()
            await trio.lowlevel.checkpoint()
            await self._output.wait_sent()
        self._is_catching_up = False

    def _notify_capacity(self) -> None:
        if self._capacity is not None and self._has_capacity:
            self._capacity.set()
            self._capacity = None

    def begin(self, stream: Stream) -> None:
        """Dispatch a request to its method."""
        route = stream.head.memo
        if route is None:
            route = stream.head.memo = self._find_route(stream.head)
        context = self._caller if route.context is ANYONE else self._caller.with_metadata(route.context)
        if stream.encoded_varying is not None:
            try:
                if is_expired(timeout_seconds(stream)):
                    raise deadline_exceeded()
            except ApiError as error:
                self.refuse(stream, error)
                return
        route.method.begin(self, stream, context)

    def _handle(self, event: Event) -> None:
        if isinstance(event, DataReceived):
            if event.stream.owner is not None:
                event.stream.owner.data_received(event.data, ended=event.ended)
        elif isinstance(event, StreamReset):
            _abandon(event.stream)
        elif isinstance(event, Drained):
            if event.stream.owner is not None:
                event.stream.owner.drained()
        elif isinstance(event, Pinged):
            if not self._pings.allows(trio.current_time(), event.number, has_calls=bool(self.connection.streams)):
                self.connection.fail(ErrorCode.ENHANCE_YOUR_CALM, "too_many_pings")
        elif isinstance(event, PingAcked) and event.payload != _PING:
            self._refuse_more()

    def _refuse_more(self) -> None:
        """Refuse new requests if a graceful shutdown is in progress."""
        if self._ends_at is not None and not self._is_last:
            self._is_last = True
            self.connection.refuse_more()
            self.flush()

    def _abandon_all(self) -> None:
        for stream in list(self.connection.streams.values()):
            _abandon(stream)

    async def _close(self) -> None:
        try:
            await self._stream.aclose()
        except trio.BrokenResourceError:
            return  # already disconnected


def _abandon(stream: Stream) -> None:
    owner, stream.owner = stream.owner, None
    if owner is not None:
        owner.abandon()
