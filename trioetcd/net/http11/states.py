"""The states of a `ServerConnection`.

States and events are strings, because a request makes several transitions and enums are slow to look up and hash.
Whether the connection closes after its current request is independent of these states.
"""

from enum import Enum
from typing import Final, Literal

type State = Literal["ready", "handling", "skipping", "starting", "pending", "returned", "detached", "done"]
type Event = Literal["take", "offer", "decline", "wait", "return", "respond", "respond early", "skip", "detach", "stop"]

TRANSITIONS: Final[dict[State, dict[Event, State]]] = {
    # There is no current request. The next one is taken by the connection's task, or offered to `begin`.
    "ready": {"take": "handling", "offer": "starting", "stop": "done"},
    # The connection's task has the request.
    "handling": {"respond": "ready", "respond early": "skipping", "detach": "detached", "stop": "done"},
    # The response is complete, but the request's body is still arriving.
    "skipping": {"skip": "ready", "stop": "done"},
    # `begin` is running.
    "starting": {"decline": "ready", "wait": "pending", "respond": "ready", "return": "returned", "stop": "done"},
    # An inline call is waiting for its result.
    "pending": {"respond": "ready", "return": "returned", "stop": "done"},
    # An inline call needs the connection's task, which has not woken yet.
    "returned": {"take": "handling", "stop": "done"},
    # Another protocol, such as WebSocket, has taken over the stream.
    "detached": {"stop": "done"},
    # The connection was refused, aborted or closed.
    "done": {"stop": "done"},
}
"""An event that is missing from a state's row is a bug."""


class Phase(Enum):
    """A summary of the state, which selects the timeout."""

    IDLE = "idle"  # between requests
    HEAD = "head"  # waiting for complete headers
    BUSY = "busy"  # a handler is running
