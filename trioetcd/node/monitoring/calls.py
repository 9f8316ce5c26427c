"""Logs slow calls and reports completed calls to observers.

Front ends report a call only if it is slow, or if an observer (`--metrics=extensive`, `--audit-log` or tracing) wants
its RPC.
"""

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from trioetcd.api.errors import ApiError, Code
from trioetcd.api.services import Rpc
from trioetcd.log import Logger, Throttle
from trioetcd.metrics.rpcs import CallStart
from trioetcd.node.calls import CallContext
from trioetcd.node.diagnostics.slow_work import LOG_INTERVAL_SECONDS, SlowWork
from trioetcd.node.diagnostics.subjects import subject_of

_WAITING: Final = frozenset({"Lock", "Campaign"})
"""RPCs that block by design and are never logged as slow."""


class EndedCall(NamedTuple):
    """A completed call. `response` is None if it failed. For a stream, both `message` and `response` are None."""

    rpc: Rpc
    message: object
    context: CallContext
    user: str
    seconds: float
    code: Code
    response: object


def _every(_: Rpc) -> bool:
    return True


class Observer(NamedTuple):
    """A callback for completed calls. `observe` receives every RPC selected by `wants`, and possibly others."""

    observe: Callable[[EndedCall], None]
    wants: Callable[[Rpc], bool] = _every


def log_calls(log: Logger) -> Observer:
    """Return an observer that logs every call, for `--log-level=debug`."""

    def log_call(call: EndedCall) -> None:
        log.debug(
            "call",
            method=call.rpc.grpc_path,
            code=call.code.name,
            took=f"{call.seconds:.6f}s",
            remote=call.context.remote,
            user=call.user,
            request=subject_of(call.message),
        )

    return Observer(log_call)


class CallMonitor:
    """Implements `trioetcd.metrics.CallMonitor`. A `slow_seconds` of 0 disables slow request logging."""

    def __init__(
        self,
        *,
        clock: Callable[[], float],
        log: Logger,
        slow_seconds: float,
        work: SlowWork,
        user_of: Callable[[CallContext], str],
        observers: Sequence[Observer] = (),
    ) -> None:
        self.clock: Final = clock
        self._log = log
        self.slow_seconds = slow_seconds or float("inf")
        self._work = work
        self._user_of = user_of
        self._observers = tuple(observers)
        self._throttle = Throttle(interval_seconds=LOG_INTERVAL_SECONDS, clock=clock)

    def observes(self, rpc: Rpc) -> bool:
        """Return whether every call of this RPC must be reported to the monitor."""
        return any(observer.wants(rpc) for observer in self._observers)

    def start(self, context: CallContext) -> CallStart:
        """Identify the user now, because a call such as AuthDisable revokes its own token.

        If the token was issued so recently that this member does not know it yet, the lookup is repeated at the end.
        """
        return self.clock(), self.find_user(context) if self._observers else ""

    def ended(
        self, rpc: Rpc, message: object, context: CallContext, *, started: CallStart, code: int, response: object = None
    ) -> None:
        """Report a finished unary call."""
        start_time, user = started
        seconds = self.clock() - start_time
        if seconds > self.slow_seconds:
            self.note_slow(rpc, message, context, seconds)
        if self._observers:
            self._notify(
                EndedCall(rpc, message, context, user or self.find_user(context), seconds, Code(code), response)
            )

    def stream_ended(self, rpc: Rpc, context: CallContext, *, started: CallStart, code: int) -> None:
        """Report a finished stream. Streams are never logged as slow."""
        start_time, user = started
        self._notify(
            EndedCall(rpc, None, context, user or self.find_user(context), self.clock() - start_time, Code(code), None)
        )

    def _notify(self, call: EndedCall) -> None:
        for observer in self._observers:
            observer.observe(call)

    def note_slow(self, rpc: Rpc, message: object, context: CallContext, seconds: float) -> None:
        """Log a slow call, at most once per second per RPC."""
        if rpc.name in _WAITING or (held_back := self._throttle.admit(rpc.grpc_path)) is None:
            return
        self._log.warning(
            "slow request",
            method=rpc.grpc_path,
            took=f"{seconds:.3f}s",
            spent=self._work.within(seconds),
            remote=context.remote,
            user=self.find_user(context),
            request=subject_of(message),
            held_back=held_back,
        )

    def find_user(self, context: CallContext) -> str:
        """Return the caller's name, or an empty string if auth is disabled or the token is invalid."""
        try:
            return self._user_of(context)
        except ApiError:
            return ""
