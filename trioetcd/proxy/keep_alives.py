"""Coalesces lease keep-alives.

Each pair of lease and credentials has at most one renewal in flight. Requests that arrive meanwhile share the next
renewal. A response therefore always proves that the lease existed, and the client was authorized, after the request.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any, Final

import trio

from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError
from trioetcd.node.calls import CallContext
from trioetcd.proxy.upstream import RPC_BY_NAME, Upstream

_IN_FLIGHT_MAX: Final = 1024
"""The proxy stops reading a stream that has this many unanswered requests."""

_Key = tuple[int, CallContext]


class _Renewal:
    result: m.LeaseKeepAliveResponse | ApiError

    def __init__(self) -> None:
        self.done = trio.Event()

    async def wait(self) -> m.LeaseKeepAliveResponse:
        await self.done.wait()
        if isinstance(self.result, ApiError):
            raise ApiError(self.result.code, self.result.message)
        return self.result


class KeepAlives:
    """Serves LeaseKeepAlive. Renewals run in `nursery`, so a client that disconnects does not cancel a shared one."""

    def __init__(self, *, upstream: Upstream, nursery: trio.Nursery) -> None:
        self._upstream = upstream
        self._nursery = nursery
        self._unsent: dict[_Key, _Renewal] = {}
        self._running: set[_Key] = set()

    async def __call__(self, request: m.LeaseKeepAliveRequest, context: CallContext) -> m.LeaseKeepAliveResponse:
        """Renew one lease. Raises `ApiError`."""
        return await self._start(request.ID, context).wait()

    @asynccontextmanager
    async def open_call(self, context: CallContext) -> AsyncIterator[_KeepAliveCall]:
        """Open a stream that forwards its requests concurrently and responds in order."""
        yield _KeepAliveCall(lambda lease_id: self._start(lease_id, context))

    def _start(self, lease_id: int, context: CallContext) -> _Renewal:
        key = lease_id, CallContext(context.token, context.require_leader)
        if key not in self._running:
            self._running.add(key)
            self._nursery.start_soon(self._renew, key)
        return self._unsent.setdefault(key, _Renewal())

    async def _renew(self, key: _Key) -> None:
        lease_id, context = key
        request = m.LeaseKeepAliveRequest(ID=lease_id)
        while (renewal := self._unsent.pop(key, None)) is not None:
            try:
                renewal.result = await self._upstream.call(RPC_BY_NAME["LeaseKeepAlive"], request, context)
            except ApiError as error:
                renewal.result = error
            renewal.done.set()
        self._running.remove(key)


class _KeepAliveCall:
    def __init__(self, start: Callable[[int], _Renewal]) -> None:
        self._start = start
        self._sender, self._receiver = trio.open_memory_channel[_Renewal](_IN_FLIGHT_MAX)

    def allow_inline(self, _: Callable[[Any], bool]) -> None:
        """Do nothing: every response is sent by the stream's task."""

    async def handle(self, request: m.LeaseKeepAliveRequest) -> None:
        await self._sender.send(self._start(request.ID))

    def finish_requests(self) -> None:
        self._sender.close()

    async def next_response(self) -> m.LeaseKeepAliveResponse | None:
        renewal = await anext(self._receiver, None)
        return None if renewal is None else await renewal.wait()
