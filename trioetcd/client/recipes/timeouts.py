"""The `timeout` of locks and queues. It limits the wait for other clients, and an outage raises a different error."""

import math
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import trio

from trioetcd.api.errors import Code
from trioetcd.client.errors import Unavailable
from trioetcd.client.transport.channel import Caller

_RESPONSE_SECONDS: Final = 5.0
"""How long requests may outlast a timeout. Even a single attempt needs responses, perhaps across an election."""


def check_timeout(timeout: float | None) -> None:
    if timeout is not None and not timeout >= 0:
        raise ValueError(f"timeout must be None or a non-negative number of seconds, not {timeout!r}")


def deadline_after(timeout: float | None) -> float:
    check_timeout(timeout)
    return math.inf if timeout is None else trio.current_time() + timeout


@contextmanager
def expecting_responses(channel: Caller, deadline: float, purpose: str) -> Iterator[trio.CancelScope]:
    """Cancel the block and raise Unavailable if its requests outlast `deadline` by too much."""
    with trio.move_on_at(deadline + _RESPONSE_SECONDS) as scope:
        yield scope
    if scope.cancelled_caught:
        message = f"the cluster did not respond in time for {purpose}; {channel.describe_endpoints()}"
        raise Unavailable(Code.UNAVAILABLE, message)
