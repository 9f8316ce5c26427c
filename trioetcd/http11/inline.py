"""The interfaces between a server's connection and a handler that takes its requests inline."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol

from trioetcd.http11.messages import Request


class PendingResponse(Protocol):
    """The response to a request that `begin` took. Its owner calls `answer_inline` once, unless it is abandoned."""

    @property
    def is_waiting(self) -> bool:
        """True if it is still to be answered."""
        ...

    def abandon(self) -> None:
        """Drop it: the client is gone, or the connection ends."""
        ...


Begin = Callable[[Request, bytes], PendingResponse | None]
"""Takes a request, or leaves it to the connection's task. It may answer before it returns.

The request is shared by all that have its head, so its body is given beside it.
"""


class Repeatable:
    """A response that can also serve the next requests of its connection, if they are alike.

    A request that differs only behind the first `front_bytes` of its body is not parsed, which saves 10 thousand
    instructions. `repeat` takes the rest of the body, and the size of all of it. It returns the body of a response with
    the same `head`; or a `PendingResponse` that waits, and ends by `answer_inline`; or None, which leaves the request
    to `Begin`.
    """

    __slots__ = ()
    front_bytes: int
    head: bytes
    repeat: Any


class Answered(Repeatable):
    """The response to a request that was answered where it began."""

    __slots__ = ("front_bytes", "head", "repeat")
    is_waiting = False

    def __init__(self, front_bytes: int, repeat: Callable[[bytes, int], bytes | None], head: bytes) -> None:
        self.front_bytes = front_bytes
        self.repeat = repeat
        self.head = head

    def abandon(self) -> None:
        """Do nothing: it has its answer."""
