"""The interfaces between a server's connection and a handler that takes its requests inline."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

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
