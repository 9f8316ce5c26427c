"""Cancels forwarded writes whose clients have hung up, so that the member does not repeat them (`hangups.py`)."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import trio

from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.scheduling.hangups import HELD_SECONDS, client_has_hung_up

_POLL_SECONDS: Final = 0.01


class PendingWrites:
    """Polls the clients of delayed writes from one task in `nursery`, which runs only while writes are pending."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery
        self._pending: dict[trio.CancelScope, tuple[trio.lowlevel.Task, float]] = {}  # oldest first
        self._is_polling = False

    @contextmanager
    def guard(self) -> Iterator[None]:
        """Interrupt the block with `ApiError` if it is delayed and the current task's client has hung up."""
        with trio.CancelScope() as scope:
            self._pending[scope] = trio.lowlevel.current_task(), trio.current_time()
            if not self._is_polling:
                self._is_polling = True
                self._nursery.start_soon(self._poll)
            try:
                yield
            finally:
                del self._pending[scope]
        if scope.cancelled_caught:
            raise ApiError.of(ErrorKind.CANCELED)

    async def _poll(self) -> None:
        while self._pending:
            await trio.sleep(_POLL_SECONDS)
            held_since = trio.current_time() - HELD_SECONDS
            for scope, (task, started_at) in self._pending.items():
                if started_at > held_since:
                    break
                if client_has_hung_up(task):
                    scope.cancel()
        self._is_polling = False
