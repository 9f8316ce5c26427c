"""The calls behind streaming RPCs, independent of the wire format: requests in, answers out.

There are three shapes of RPC:

Watch              `watch.open(context)` gives a session; requests go to it, answers are its `WatchMessage`s
LeaseKeepAlive     every request has one answer; the end of the requests ends the stream
Snapshot, Observe  one request; an async iterator of answers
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
"""Requests of a keep-alive stream that may wait for their answers; at this number, reading pauses."""


class StreamingCall(Protocol):
    """One stream, from its opening to its end."""

    def allow_inline(self, send_nowait: Callable[[Any], bool]) -> None:
        """Answers may be given to `send_nowait` while a task waits in `next_answer`, which saves waking it.

        It returns False for what it cannot send now: `next_answer` returns that.
        """

    async def handle(self, request: Any) -> None:
        """Take a request."""
        ...

    def finish_requests(self) -> None:
        """No more requests come."""
        ...

    async def next_answer(self) -> object | None:
        """Wait for the next answer, which the wire encodes; None at the end. Raises ApiError."""
        ...


@runtime_checkable
class OpensCalls(Protocol):
    """A service method that provides its own calls, as the proxy does to pipeline keep-alives."""

    def open_call(self, context: CallContext) -> AbstractAsyncContextManager[StreamingCall]: ...


OpenCall = Callable[[CallContext], AbstractAsyncContextManager[StreamingCall]]
_Following = Callable[[CallContext, Callable[[], None]], AbstractContextManager[None]]
AnswerMethod = Callable[[Any, CallContext], Awaitable[object]]
_ManyAnswersMethod = Callable[[Any, CallContext], AsyncGenerator[object, None]]


def find_call(rpc: Rpc, services: Services) -> OpenCall | None:
    """Find the function that opens calls of a streaming RPC; None when no service serves it."""
    method: Any = services.method(rpc)
    if method is None:
        return None
    if isinstance(method, OpensCalls):
        return method.open_call
    if rpc.name == "Watch":
        return _watch_opener(method)
    opener = _answer_opener(method) if rpc.client_streaming else _many_answers_opener(method)
    return _following_opener(opener, services.lease.following)


def _following_opener(open_call: OpenCall, following: _Following) -> OpenCall:
    """Open calls that end when they require a leader and there has been none for too long (etcd's stream interceptor).

    A watch does that itself, because it first delivers the events that it already has.
    """

    @asynccontextmanager
    async def open_following(context: CallContext) -> AsyncIterator[StreamingCall]:
        async with open_call(context) as call:
            if not context.require_leader:
                yield call
                return
            guarded = _FollowingCall(call)
            with following(context, guarded.end_leaderless):
                yield guarded

    return open_following


class _FollowingCall:
    def __init__(self, call: StreamingCall) -> None:
        self.handle = call.handle
        self.allow_inline = call.allow_inline
        self.finish_requests = call.finish_requests
        self._call = call
        self._waiting = trio.CancelScope()
        self._is_leaderless = False

    def end_leaderless(self) -> None:
        """End the call: it requires a leader, and there is none."""
        self._is_leaderless = True
        self._waiting.cancel()

    async def next_answer(self) -> object | None:
        if not self._is_leaderless:
            with trio.CancelScope() as self._waiting:
                return await self._call.next_answer()
        raise ApiError.of(ErrorKind.NO_LEADER)


def is_answered_singly(rpc: Rpc) -> bool:
    """True if each request of a streaming RPC has one answer, so that `UnaryRpc` can serve a stream of one request."""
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
        # The queue of answers has no bound of its own: reading stops for a client that sends and does not read.
        while not self._session.takes_more:
            self._received = trio.Event()
            await self._received.wait()
        self._session.handle(request)

    def finish_requests(self) -> None:
        """The end of the requests does not end a watch."""

    async def next_answer(self) -> object | None:
        message = await self._session.receive()
        self._received.set()
        return message


def _answer_opener(method: AnswerMethod) -> OpenCall:
    @asynccontextmanager
    async def open_call(context: CallContext) -> AsyncIterator[StreamingCall]:
        yield _AnswerCall(method, context)

    return open_call


class _TaskCall:
    """A call whose answers are made by the task that waits for them."""

    def allow_inline(self, _: Callable[[Any], bool]) -> None:
        return


class _AnswerCall(_TaskCall):
    def __init__(self, method: AnswerMethod, context: CallContext) -> None:
        self._method = method
        self._context = context
        self._sender, self._receiver = trio.open_memory_channel[Any](_REQUESTS_AHEAD_MAX)

    async def handle(self, request: Any) -> None:
        await self._sender.send(request)

    def finish_requests(self) -> None:
        self._sender.close()

    async def next_answer(self) -> object | None:
        try:
            request = await self._receiver.receive()
        except trio.EndOfChannel:
            return None
        return await self._method(request, self._context)


def _many_answers_opener(method: _ManyAnswersMethod) -> OpenCall:
    @asynccontextmanager
    async def open_call(context: CallContext) -> AsyncIterator[StreamingCall]:
        call = _ManyAnswersCall(method, context)
        try:
            yield call
        finally:
            await call.aclose()

    return open_call


class _ManyAnswersCall(_TaskCall):
    def __init__(self, method: _ManyAnswersMethod, context: CallContext) -> None:
        self._method = method
        self._context = context
        self._asked = trio.Event()
        self._answers: AsyncGenerator[object, None] | None = None

    async def handle(self, request: Any) -> None:
        if self._answers is None:  # whatever follows the one request is ignored, as by the gateway
            self._answers = self._method(request, self._context)
            self._asked.set()

    def finish_requests(self) -> None:
        """The request has come before its end."""

    async def next_answer(self) -> object | None:
        await self._asked.wait()
        assert self._answers is not None
        return await anext(self._answers, None)

    async def aclose(self) -> None:
        if self._answers is not None:
            async with aclosing(self._answers):
                return
