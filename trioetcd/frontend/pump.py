"""Streaming RPCs, whichever wire they run over: requests are read as they arrive while answers leave.

A `StreamingCall` (stream_calls) is what the stream does; a `Wire` is how it reaches its client, in which
format. `Pump` joins the two with one task that reads and one that writes. A stream ends when the writer meets the end
of the answers or an ApiError, when the deadline passes, or when the reader finds that the client is gone or a request
is invalid. When a client does not read, the writer waits, and answers stay in the call's buffers.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, Protocol

import trio

from trioetcd.api.errors import ApiError, Code
from trioetcd.api.services import Rpc
from trioetcd.frontend.member import Services
from trioetcd.frontend.refusals import deadline_exceeded, unimplemented
from trioetcd.frontend.stream_calls import OpenCall, StreamingCall, find_call
from trioetcd.http11 import HttpError
from trioetcd.metrics import RpcCalls
from trioetcd.node.calls import CallContext

_GONE: Final = (HttpError, trio.BrokenResourceError)
_REQUESTS_A_TURN: Final = 16
"""Requests of one stream that are taken in one turn, as a thousand may come together, and on many streams."""


class Wire(Protocol):
    """One stream's way to its client. All methods raise HttpError or BrokenResourceError when the client is gone.

    One task reads while another sends. The wire counts messages and their bytes (`RpcCalls`), the pump counts calls.
    """

    async def next_request(self) -> Any | None:
        """The next request, decoded; None at their end. Raises ApiError for one that ends the stream: see `refuse`."""
        ...

    async def wait_departure(self) -> None:
        """Return when the client is gone."""
        ...

    async def send(self, answer: object) -> None:
        """Encode and send one answer: a response message, or the `WatchMessage` of a watch."""
        ...

    def send_nowait(self, answer: object) -> bool:
        """As `send`, if that needs no waiting; False: it was not sent."""
        ...

    async def refuse(self, error: ApiError) -> None:
        """End the stream because a request is invalid, or because the deadline passed before the first answer."""
        ...

    async def fail(self, error: ApiError) -> None:
        """End the stream with an error."""
        ...

    async def finish(self) -> None:
        """End the stream in order."""
        ...


class StreamRpc:
    """One streaming RPC of a member, to be served over wires of any format."""

    def __init__(self, *, rpc: Rpc, services: Services, calls: RpcCalls) -> None:
        self._rpc = rpc
        self._calls = calls
        self._open_call: OpenCall | None = find_call(rpc, services)

    async def serve(self, wire: Wire, context: CallContext, timeout_seconds: float | None = None) -> bool:
        """Run one call over a wire to its end; False when the client is gone."""
        if self._open_call is None:
            await wire.fail(unimplemented(self._rpc))
            return True
        ended = self._clock_in(context)
        try:
            async with self._open_call(context) as call:
                pump = Pump(rpc=self._rpc, call=call, wire=wire, calls=self._calls, ended=ended)
                return await pump.run(timeout_seconds)
        except ApiError as error:  # of the opening: a running call's errors end with its pump
            self._calls.started()
            ended(error.code)
            await wire.fail(error)
        return True

    def _clock_in(self, context: CallContext) -> Callable[[int], None]:
        """Start the clock of a stream; return the function to call with its code when it ends."""
        calls, monitor = self._calls, self._calls.monitor
        if monitor is None or not monitor.observes(self._rpc):
            return calls.handled
        started = monitor.start(context)

        def end(code: int) -> None:
            calls.handled(code)
            monitor.stream_ended(self._rpc, context, started=started, code=code)

        return end


class Pump:
    """Runs one call over one wire to its end.

    Metrics count it as etcd's gRPC server does, which sees a stream of requests when it is opened, and one request when
    it is one.
    """

    def __init__(
        self, *, rpc: Rpc, call: StreamingCall, wire: Wire, calls: RpcCalls, ended: Callable[[int], None]
    ) -> None:
        self._rpc = rpc
        self._calls = calls
        self._tell_ended = ended
        self._is_counted = False
        self._call = call
        self._wire = wire
        self._error: ApiError | None = None
        self._refused: ApiError | None = None
        self._answered = False
        self._gone = False

    async def run(self, timeout_seconds: float | None) -> bool:
        """Carry requests and answers until the stream has ended; False when the client is gone. Raises nothing."""
        if self._rpc.client_streaming:
            self._count_started()
        code = Code.CANCELED
        try:
            await self._carry(timeout_seconds)
            if self._error is not None:
                code = self._error.code
            elif not self._gone and self._refused is None:
                code = Code.OK
        finally:
            if self._is_counted:
                self._tell_ended(code)
        if self._gone:
            return False
        try:
            await self._end()
        except _GONE:
            return False
        return True

    def _count_started(self) -> None:
        if not self._is_counted:
            self._is_counted = True
            self._calls.started()

    async def _carry(self, timeout_seconds: float | None) -> None:
        with trio.move_on_after(float("inf") if timeout_seconds is None else max(timeout_seconds, 0)) as deadline:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._read, nursery.cancel_scope)
                nursery.start_soon(self._write, nursery.cancel_scope)
        if deadline.cancelled_caught:
            self._error = deadline_exceeded()
            if not self._answered and self._refused is None:
                self._refused = self._error

    async def _end(self) -> None:
        if self._refused is not None:
            await self._wire.refuse(self._refused)
        elif self._error is not None:
            await self._wire.fail(self._error)
        else:
            await self._wire.finish()

    async def _read(self, scope: trio.CancelScope) -> None:
        try:
            if self._rpc.client_streaming:  # a single request is read before the call is opened, and its time counts
                await trio.lowlevel.checkpoint_if_cancelled()
            requests = 0
            while (request := await self._wire.next_request()) is not None:
                self._count_started()
                await self._call.handle(request)
                requests += 1
                if not requests % _REQUESTS_A_TURN:
                    await trio.lowlevel.checkpoint()
            self._call.finish_requests()
            await self._wire.wait_departure()
            self._gone = True
        except _GONE:
            self._gone = True
        except ApiError as error:
            self._refused = error
            self._calls.stream_failures["receive"] += 1
        scope.cancel()

    def _send_nowait(self, answer: object) -> bool:
        if not self._wire.send_nowait(answer):
            return False
        self._answered = True
        return True

    async def _write(self, scope: trio.CancelScope) -> None:
        try:
            await trio.lowlevel.checkpoint_if_cancelled()  # no answer after a deadline that was over from the start
            self._call.allow_inline(self._send_nowait)
            while (answer := await self._call.next_answer()) is not None:
                self._answered = True
                await self._wire.send(answer)
        except ApiError as error:
            self._error = error
        except _GONE:
            self._gone = True
            self._calls.stream_failures["send"] += 1
        scope.cancel()
