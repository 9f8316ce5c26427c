"""Adapts streaming service methods to one transport-independent interface.

There are three kinds of streaming RPC:

    Watch              a session that accepts requests and produces `WatchMessage`s
    LeaseKeepAlive     one response per request, until the client stops sending
    Snapshot, Observe  one request and an async iterator of responses
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager, aclosing, asynccontextmanager
from typing import Any, Final, Protocol, runtime_checkable

import trio

from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.api.services import Rpc
from trioetcd.frontend.member import Services
from trioetcd.node.calls import CallContext
from trioetcd.node.service.watch import WatchMessage, WatchSession

_REQUESTS_AHEAD_MAX: Final = 16
"""Reading pauses when a keep-alive stream has this many pending requests."""


class StreamingCall(Protocol):
    """The service side of an open stream."""

    def allow_inline(self, send_nowait: Callable[[Any], bool]) -> None:
        """Allow the call to send responses directly instead of waking the task blocked in `next_response`.

        If `send_nowait` returns False, the response must be delivered through `next_response`.
        """

    async def handle(self, request: Any) -> None: ...

    def finish_requests(self) -> None:
        """Signal that the client has finished sending."""
        ...

    async def next_response(self) -> object | None:
        """Wait for the next response, or return None after the last. Raises ApiError."""
        ...


@runtime_checkable
class OpensCalls(Protocol):
    """A service method that creates its own `StreamingCall` objects. The proxy uses this to pipeline keep-alives."""

    def open_call(self, context: CallContext) -> AbstractAsyncContextManager[StreamingCall]: ...


OpenCall = Callable[[CallContext], AbstractAsyncContextManager[StreamingCall]]
_Following = Callable[[CallContext, Callable[[], None]], AbstractContextManager[None]]
ResponseMethod = Callable[[Any, CallContext], Awaitable[object]]
_ServerStreamingMethod = Callable[[Any, CallContext], AsyncGenerator[object, None]]


def find_call(rpc: Rpc, services: Services) -> OpenCall | None:
    """Return the function that opens calls to a streaming RPC, or None if the RPC is not implemented."""
    method: Any = services.method(rpc)
    if method is None:
        return None
    if isinstance(method, OpensCalls):
        return method.open_call
    if rpc.name == "Watch":
        return _watch_opener(method)
    opener = _request_response_opener(method) if rpc.client_streaming else _server_streaming_opener(method)
    return _require_leader_opener(opener, services.lease.following)


def _require_leader_opener(open_call: OpenCall, following: _Following) -> OpenCall:
    """Wrap `open_call` so that require-leader calls fail after a long time without a leader, as in etcd.

    Watches handle this themselves, because they first deliver their buffered events.
    """

    @asynccontextmanager
    async def open_following(context: CallContext) -> AsyncIterator[StreamingCall]:
        async with open_call(context) as call:
            if not context.require_leader:
                yield call
                return
            guarded = _RequireLeaderCall(call)
            with following(context, guarded.end_leaderless):
                yield guarded

    return open_following


class _RequireLeaderCall:
    def __init__(self, call: StreamingCall) -> None:
        self.handle = call.handle
        self.allow_inline = call.allow_inline
        self.finish_requests = call.finish_requests
        self._call = call
        self._waiting = trio.CancelScope()
        self._is_leaderless = False

    def end_leaderless(self) -> None:
        """Fail the call with a "no leader" error."""
        self._is_leaderless = True
        self._waiting.cancel()

    async def next_response(self) -> object | None:
        if not self._is_leaderless:
            with trio.CancelScope() as self._waiting:
                return await self._call.next_response()
        raise ApiError.of(ErrorKind.NO_LEADER)


def has_one_response_per_request(rpc: Rpc) -> bool:
    """Return True if the RPC sends one response per request, so `UnaryRpc` can serve a single-request stream."""
    return rpc.name == "LeaseKeepAlive"


def _watch_opener(open_session: Callable[[CallContext], AbstractAsyncContextManager[WatchSession]]) -> OpenCall:
    @asynccontextmanager
    async def open_call(context: CallContext) -> AsyncIterator[StreamingCall]:
        async with open_session(context) as session:
            yield _WatchCall(session)

    return open_call


class _WatchCall:
    def __init__(self, session: WatchSession) -> None:
        self._session = session
        self._received = trio.Event()

    def allow_inline(self, send_nowait: Callable[[Any], bool]) -> None:
        def send(message: WatchMessage) -> bool:
            self._received.set()
            return send_nowait(message)

        self._session.send_nowait = send

    async def handle(self, request: Any) -> None:
        # The response queue is unbounded, so stop reading from a client that does not consume its responses.
        while not self._session.accepts_more:
            self._received = trio.Event()
            await self._received.wait()
        self._session.handle(request)

    def finish_requests(self) -> None:
        """Do nothing, because a watch continues after the client stops sending."""

    async def next_response(self) -> object | None:
        message = await self._session.receive()
        self._received.set()
        return message


def _request_response_opener(method: ResponseMethod) -> OpenCall:
    @asynccontextmanager
    async def open_call(context: CallContext) -> AsyncIterator[StreamingCall]:
        yield _RequestResponseCall(method, context)

    return open_call


class _TaskCall:
    """A call whose responses are produced in `next_response` and never sent inline."""

    def allow_inline(self, _: Callable[[Any], bool]) -> None:
        return


class _RequestResponseCall(_TaskCall):
    def __init__(self, method: ResponseMethod, context: CallContext) -> None:
        self._method = method
        self._context = context
        self._sender, self._receiver = trio.open_memory_channel[Any](_REQUESTS_AHEAD_MAX)

    async def handle(self, request: Any) -> None:
        await self._sender.send(request)

    def finish_requests(self) -> None:
        self._sender.close()

    async def next_response(self) -> object | None:
        try:
            request = await self._receiver.receive()
        except trio.EndOfChannel:
            return None
        return await self._method(request, self._context)


def _server_streaming_opener(method: _ServerStreamingMethod) -> OpenCall:
    @asynccontextmanager
    async def open_call(context: CallContext) -> AsyncIterator[StreamingCall]:
        call = _ServerStreamingCall(method, context)
        try:
            yield call
        finally:
            await call.aclose()

    return open_call


class _ServerStreamingCall(_TaskCall):
    def __init__(self, method: _ServerStreamingMethod, context: CallContext) -> None:
        self._method = method
        self._context = context
        self._requested = trio.Event()
        self._responses: AsyncGenerator[object, None] | None = None

    async def handle(self, request: Any) -> None:
        if self._responses is None:  # extra requests are ignored, as in etcd's gateway
            self._responses = self._method(request, self._context)
            self._requested.set()

    def finish_requests(self) -> None:
        """Do nothing, because the only request has already been handled."""

    async def next_response(self) -> object | None:
        await self._requested.wait()
        assert self._responses is not None
        return await anext(self._responses, None)

    async def aclose(self) -> None:
        if self._responses is not None:
            async with aclosing(self._responses):
                return
