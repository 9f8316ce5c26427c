"""Runs unary RPCs and records their metrics, independently of the transport.

Most calls are inline: they start as soon as the request arrives, and the code that produces the result sends the
response, without a task (`node/calls.py`). If `InlineCall.begin` returns False, the transport must await
`UnaryRpc.call` in a task instead.
"""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Final

import trio

from trioetcd.api.errors import ApiError, Code
from trioetcd.api.services import Rpc
from trioetcd.frontend.errors import deadline_exceeded, unimplemented
from trioetcd.frontend.member import Services
from trioetcd.metrics import CallMonitor, RpcCalls
from trioetcd.metrics.rpcs import CallStart
from trioetcd.node.calls import CallContext, Deferred, WouldBlock
from trioetcd.node.methods import Batched, ServerStreaming, Unary, Watching
from trioetcd.parking import Waiter

_OK: Final = int(Code.OK)


class UnaryRpc:
    """A unary RPC bound to its service method.

    As in etcd, metrics count only calls that reach the service. The transport records byte counts.
    """

    __slots__ = ("_latencies", "_method", "_monitor", "_rpc", "calls", "clock", "steps")

    def __init__(self, *, rpc: Rpc, services: Services, calls: RpcCalls) -> None:
        self._rpc = rpc
        method = services.method(rpc)
        assert not isinstance(method, ServerStreaming | Watching), f"{rpc.name} has no single response"
        self._method = method
        self.calls = calls
        self.clock = calls.durations.clock
        self._latencies = calls.durations.request
        self._monitor = calls.monitor
        self.steps = services.two_steps(rpc)

    @property
    def is_observed(self) -> bool:
        """True if every call is reported to the monitor."""
        return self._monitor is not None and self._monitor.observes(self._rpc)

    def start_observing(self, context: CallContext) -> CallStart:
        """Return the `started` argument for reporting the call."""
        assert self._monitor is not None, "observed calls require a monitor"
        return self._monitor.start(context)

    def report_ended(
        self, message: object, context: CallContext, *, started: CallStart, code: int, response: object = None
    ) -> None:
        """Report the outcome of a call to the monitor."""
        assert self._monitor is not None, "observed calls require a monitor"
        self._monitor.ended(self._rpc, message, context, started=started, code=code, response=response)

    async def call(self, message: object, context: CallContext, timeout_seconds: float | None = None) -> object:
        """Call the service method and return its response. Raises ApiError."""
        method, calls = self._method, self.calls
        if method is None:
            raise unimplemented(self._rpc)
        calls.started()
        if timeout_seconds is None:
            call = method(message, context)
        else:
            call = _call_with_timeout(method, message, context, timeout_seconds)
        if self._monitor is not None:
            call = self._timed(self._monitor, call, message, context)
        return await self._end(call, self.clock())

    async def _timed(
        self, monitor: CallMonitor, call: Awaitable[object], message: object, context: CallContext
    ) -> object:
        """Await a call and report it to the monitor."""
        started = monitor.start(context)
        code, response = int(Code.CANCELED), None
        try:
            response = await call
            code = Code.OK
        except ApiError as error:
            code = error.code
            raise
        finally:
            monitor.ended(self._rpc, message, context, started=started, code=code, response=response)
        return response

    def timed(self, deferred: Deferred, message: object, context: CallContext, began_at: float) -> Deferred:
        """Wrap the rest of an inline call, so that its outcome is counted and reported to the monitor."""
        monitor = self._monitor
        if monitor is None:
            return Deferred(lambda: self._end(deferred.resume(), began_at))
        return Deferred(lambda: self._end(self._timed(monitor, deferred.resume(), message, context), began_at))

    def handled(self, code: int, began_at: float) -> None:
        """Record a call's outcome and latency."""
        self.calls.handled_counts[code] += 1
        self._latencies[code == _OK][self._rpc.name].observe(self.clock() - began_at)

    def slow(self, message: object, context: CallContext, seconds: float) -> None:
        """Report a slow inline call to the monitor."""
        if self._monitor is not None:
            self._monitor.note_slow(self._rpc, message, context, seconds)

    async def _end(self, call: Awaitable[object], began_at: float) -> object:
        """Await a call whose start is already in the metrics, and record its outcome."""
        try:
            response = await call
        except ApiError as error:
            self.handled(error.code, began_at)
            raise
        except trio.Cancelled:
            self.handled(Code.CANCELED, began_at)
            raise
        self.handled(Code.OK, began_at)
        return response


class InlineCall(Waiter):
    """A call without a task of its own. Its transport subclasses it, in `grpc/unary.py` or `v3_http.py`.

    `wake`, `fail` and `note_slow` run in whichever task has the outcome, usually `Applier.run` or
    `LinearizableReads.run`. So they never raise: unexpected errors are passed to `abort`.
    """

    __slots__ = ("_began_at", "_context", "_message", "_rpc", "is_waiting")

    def __init__(self, rpc: UnaryRpc, message: object, context: CallContext) -> None:
        self._rpc = rpc
        self._message = message
        self._context = context
        self._began_at = rpc.clock()
        self.is_waiting = True

    @property
    def concurrent_calls(self) -> int:
        return 1

    def has_hung_up(self) -> bool:
        return False

    def respond(self, response: object) -> None:
        """Send the response. May be called before `begin` has returned."""
        raise NotImplementedError

    def refuse(self, error: ApiError) -> None:
        """Send the error. May be called before `begin` has returned."""
        raise NotImplementedError

    def respond_later(self, deferred: Deferred) -> None:
        """Finish the call in a task, by awaiting `deferred.resume()`. May be called before `begin` has returned."""
        raise NotImplementedError

    def abort(self, error: Exception) -> None:
        """Close the connection, and raise an unexpected error in the connection's own task."""
        raise NotImplementedError

    def begin(self) -> bool:
        """Start the call. Return False, without starting it, if it needs a task."""
        rpc = self._rpc
        if rpc.steps is None:
            return False
        try:
            waits = rpc.steps.begin(self._message, self._context, self)
        except WouldBlock:
            return False
        except ApiError as error:
            rpc.calls.started()
            self.fail(error)
            return True
        rpc.calls.started_count += 1
        if not waits:
            self.wake(None)
        return True

    def wake(self, value: object) -> None:
        """Pass the result to the call's second step, and send the response."""
        if not self.is_waiting:
            return
        self.is_waiting = False
        rpc = self._rpc
        try:
            try:
                assert rpc.steps is not None, "the call has begun"
                response = rpc.steps.finish(self._message, self._context, value)
            except ApiError as error:
                rpc.handled(error.code, self._began_at)
                self.refuse(error)
                return
            if type(response) is Deferred:
                self.respond_later(rpc.timed(response, self._message, self._context, self._began_at))
            else:
                rpc.handled(_OK, self._began_at)
                self.respond(response)
        except Exception as error:  # noqa: BLE001 # raised again in the connection's task
            self.abort(error)

    def fail(self, error: Exception) -> None:
        """Respond with an `ApiError`. Any other error aborts the connection."""
        if not self.is_waiting:
            return
        self.is_waiting = False
        if not isinstance(error, ApiError):
            self.abort(error)
            return
        self._rpc.handled(error.code, self._began_at)
        try:
            self.refuse(error)
        except Exception as unexpected:  # noqa: BLE001 # raised again in the connection's task
            self.abort(unexpected)

    def note_slow(self, seconds: float) -> None:
        try:
            self._rpc.slow(self._message, self._context, seconds)
        except Exception as error:  # noqa: BLE001 # raised again in the connection's task
            self.is_waiting = False
            self.abort(error)

    def abandon(self) -> None:
        """Abandon the call because its client is gone. A write may still be applied."""
        if self.is_waiting:
            self.is_waiting = False
            self._rpc.handled(Code.CANCELED, self._began_at)


class ObservedCall(InlineCall):
    """A mixin that reports each inline call to the monitor, for extensive metrics, the audit log or tracing."""

    _started = (0.0, "")

    def find_traceparent(self) -> bytes | None:
        """Return the request's `traceparent` header, if any."""
        raise NotImplementedError

    def begin(self) -> bool:
        """Start and time the call. Pre-encoded responses are disabled, because the monitor reads their fields."""
        self._context = self._context._replace(encoding=None)
        self._started = self._rpc.start_observing(self._context)
        return super().begin()

    def respond(self, response: object) -> None:
        super().respond(response)
        self._report(Code.OK, response)

    def refuse(self, error: ApiError) -> None:
        super().refuse(error)
        self._report(error.code)

    def abandon(self) -> None:
        if self.is_waiting:
            self._report(Code.CANCELED)
        super().abandon()

    def note_slow(self, seconds: float) -> None:
        """Do nothing, because the monitor already times this call."""

    def _report(self, code: int, response: object = None) -> None:
        context = self._context
        if (traceparent := self.find_traceparent()) is not None:
            context = context._replace(traceparent=traceparent.decode("latin-1"))
        self._rpc.report_ended(self._message, context, started=self._started, code=code, response=response)


async def _call_with_timeout(method: Unary | Batched, message: object, context: CallContext, seconds: float) -> object:
    with trio.move_on_at(trio.current_time() + seconds):
        await trio.lowlevel.checkpoint()  # an expired deadline also fails calls that never block
        return await method(message, context)
    raise deadline_exceeded()
