"""Runs leader-only calls locally on the leader, and forwards them from other members."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, TypeVar

import trio
from outcome import Error, Outcome, Value

from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.node.leadership import Leadership
from trioetcd.node.protocols import ForwardFailed
from trioetcd.parking import cancel_at

T = TypeVar("T")

RETRY_SECONDS: Final = 0.05
"""Delay between attempts to reach the leader, as in etcd."""


class NotPrimary(Exception):
    """This member is not the leader, or could not confirm its leadership."""


class LeaderCalls:
    """Routes a call to the current leader, retrying across leader changes."""

    def __init__(self, *, leadership: Leadership, timeout_seconds: float) -> None:
        self._leadership = leadership
        self._timeout_seconds = timeout_seconds

    async def call(self, here: Callable[[], Awaitable[T]], there: Callable[[int], Awaitable[T]]) -> T:
        """Return `here()` if this member is the leader, and `there(leader_id)` otherwise.

        `NotPrimary` and `ForwardFailed` cause a retry, and other exceptions propagate. Raises `ApiError` when the
        request timeout expires.
        """
        with trio.move_on_after(self._timeout_seconds):
            while True:
                changed = self._leadership.changed
                with suppress(NotPrimary, ForwardFailed):
                    if self._leadership.is_leader:
                        return await here()
                    if self._leadership.has_leader:
                        return await _unless_leader_changes(changed, there(self._leadership.lead))
                with trio.move_on_after(RETRY_SECONDS if self._leadership.has_leader else self._timeout_seconds):
                    await changed.wait()
        raise ApiError.of(ErrorKind.TIMEOUT if self._leadership.has_leader else ErrorKind.NO_LEADER)


async def _unless_leader_changes(changed: trio.Event, response: Awaitable[T]) -> T:
    """Await a forwarded call. Raise `ForwardFailed` if forwarding fails or the leader changes first."""
    outcomes: list[Outcome[T]] = []
    async with trio.open_nursery() as nursery:
        nursery.start_soon(cancel_at, changed, nursery.cancel_scope)
        with suppress(ForwardFailed):
            try:
                outcomes.append(Value(await response))
            except ApiError as refusal:  # re-raised outside the nursery to avoid an ExceptionGroup
                outcomes.append(Error(refusal))
        nursery.cancel_scope.cancel()
    if not outcomes:
        raise ForwardFailed("the leader changed or did not respond")
    return outcomes[0].unwrap()
