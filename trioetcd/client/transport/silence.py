"""Fails HTTP/1.1 calls whose server is frozen or partitioned.

HTTP/1.1 has no ping, so a slow call triggers a greeting on another connection. If that also times out, the pending
calls fail as if their connections had broken. A stream is pending from a read until its next message, even if that read
is cancelled, so that short deadlines do not hide a frozen server.
"""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Final

import trio

from trioetcd.client.blocks import Tasks
from trioetcd.client.transport import ServerSilent
from trioetcd.client.transport.contact import Contact
from trioetcd.util.stored_errors import detached

_SILENCE_SECONDS: Final = 5.0
_SLOWEST_BYTES_PER_SECOND: Final = 4096
_QUEUED_BYTES_MAX: Final = 256 * 1024
"""How much of a transfer can be ahead of another connection's packets. It bounds the wait for a frozen server."""


def transfer_seconds(size_bytes: float) -> float:
    """Return the whole seconds by which transfers of this size can delay a request on the slowest link."""
    return min(size_bytes, _QUEUED_BYTES_MAX) // _SLOWEST_BYTES_PER_SECOND


class Expectation:
    """A response that a server owes."""

    def __init__(self) -> None:
        self.since = trio.current_time()
        self._error: Exception | None = None
        self._scope = trio.CancelScope()

    @contextmanager
    def waiting(self) -> Iterator[None]:
        """Cancel the block and raise the error of `give_up`, once that is called."""
        with trio.CancelScope() as self._scope:
            if self._error is not None:
                self._scope.cancel()
            yield
        if self._scope.cancelled_caught and self._error is not None:
            raise detached(self._error)

    def give_up(self, error: Exception) -> None:
        self._error = error
        self._scope.cancel()


class SilenceWatch:
    """Tracks the pending calls to one server, and checks it with `is_alive` when it falls silent."""

    def __init__(self, is_alive: Callable[[], Awaitable[bool]], contact: Contact, tasks: Tasks) -> None:
        self._is_alive = is_alive
        self._contact = contact
        self._tasks = tasks
        self._pending: dict[Expectation, None] = {}
        self._is_running = False

    def expect(self) -> Expectation:
        """Start to wait for a response, until `forget`."""
        expectation = Expectation()
        self._pending[expectation] = None
        if not self._is_running and not self._tasks.is_over:
            self._is_running = True
            self._tasks.start_soon(self._run)
        return expectation

    def forget(self, expectation: Expectation) -> None:
        self._pending.pop(expectation, None)

    @contextmanager
    def wait(self) -> Iterator[None]:
        """Expect a response for the duration of the block."""
        expectation = self.expect()
        try:
            with expectation.waiting():
                yield
        finally:
            self.forget(expectation)

    async def _run(self) -> None:
        """Check the pending calls periodically until none remain."""
        try:
            while self._pending:
                await trio.sleep(_SILENCE_SECONDS)
                begun = trio.current_time() - _SILENCE_SECONDS
                waiting = [one for one in self._pending if one.since <= begun]
                if waiting and self._contact.seconds_since >= _SILENCE_SECONDS / 2 and not await self._is_alive():
                    for expectation in waiting:
                        self.forget(expectation)
                        expectation.give_up(ServerSilent("the server accepts connections but does not respond"))
        finally:
            self._is_running = False
