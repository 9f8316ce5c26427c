"""The states of a gRPC connection, from its first request to its close."""

from enum import Enum, auto
from typing import Final


class SessionState(Enum):
    SERVING = auto()
    ANNOUNCED = auto()  # GOAWAY was sent, but calls that were already on their way are accepted
    DRAINING = auto()  # new calls are refused, and pending calls run to completion
    CLOSING = auto()  # nothing more is read, calls are canceled, and the remaining output is flushed


class Trigger(Enum):
    SHUTDOWN = auto()  # the member is stopping
    GOAWAY_ACKED = auto()  # or the client took too long to acknowledge it
    CLOSE = auto()  # a disconnect, an error, a keepalive timeout, or the end of the last call while draining


TRANSITIONS: Final[dict[SessionState, dict[Trigger, SessionState]]] = {
    SessionState.SERVING: {Trigger.SHUTDOWN: SessionState.ANNOUNCED, Trigger.CLOSE: SessionState.CLOSING},
    SessionState.ANNOUNCED: {Trigger.GOAWAY_ACKED: SessionState.DRAINING, Trigger.CLOSE: SessionState.CLOSING},
    SessionState.DRAINING: {Trigger.CLOSE: SessionState.CLOSING},
    SessionState.CLOSING: {},
}
"""A trigger that is missing from a state's row is ignored, because the client, timers and shutdown race."""
