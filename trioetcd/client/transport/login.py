"""Logs in on behalf of all calls that need a token.

A password check can take longer than any caller's deadline, so it runs in a task of the client, and callers only wait
for it. A slow check looks like a frozen member. If a caller gives up on a login that has stalled, or the client has
left its endpoint, the next caller therefore starts another one at the next endpoint. The first token to arrive ends all
of them.
"""

from collections.abc import Awaitable, Callable

import trio

from trioetcd.api.errors import Code
from trioetcd.client.errors import Unavailable
from trioetcd.client.log import LOGGER
from trioetcd.client.transport.contact import STALL_SECONDS
from trioetcd.client.transport.link import Link
from trioetcd.client.transport.links import Links


class _Login:
    def __init__(self, link: Link) -> None:
        self.link = link
        self.started_at = trio.current_time()
        self.scope = trio.CancelScope()
        self.done = trio.Event()
        self.error: Exception | None = None
        self.waiters = 0
        self.has_stalled = False


class Logins:
    """The pending logins of a channel, at most as many as it has endpoints."""

    def __init__(self, links: Links, log_in: Callable[[], Awaitable[None]]) -> None:
        self._links = links
        self._log_in = log_in
        self._pending: list[_Login] = []

    async def join(self, deadline: float) -> None:
        """Wait for the end of a login, and raise its error unless the caller should try again before `deadline`."""
        pending = self._pending
        is_new = not pending or (self._is_abandoned(pending[-1]) and len(pending) < len(self._links))
        login = _Login(self._links.preferred) if is_new else pending[-1]
        login.waiters += 1
        try:
            if is_new:
                await self._start(login)
            if not login.done.is_set():
                await login.done.wait()
            may_retry = not is_new and isinstance(login.error, Unavailable) and trio.current_time() < deadline
            if login.error is not None and not may_retry:
                raise login.error
        except trio.Cancelled:
            if trio.current_time() - login.started_at >= STALL_SECONDS:
                login.has_stalled = True
                self._links.note_stall(login.link, login.started_at)
            raise
        finally:
            login.waiters -= 1
            if not login.waiters:
                login.error = None  # its traceback refers to this frame, and so to the callers' requests

    def _is_abandoned(self, login: _Login) -> bool:
        """A lease's renewal leaves a silent endpoint without cancelling its request."""
        is_slow = trio.current_time() - login.started_at >= STALL_SECONDS
        return login.has_stalled or (is_slow and login.link is not self._links.preferred)

    async def _start(self, login: _Login) -> None:
        tasks = self._links.tasks
        if tasks is not None and tasks.is_over:
            raise Unavailable(Code.UNAVAILABLE, "this client was closed")
        self._pending.append(login)
        if tasks is None:
            await self._run(login)
        else:
            tasks.start_soon(self._run, login)

    async def _run(self, login: _Login) -> None:
        try:
            with login.scope:
                await self._log_in()
                for other in self._pending:
                    other.scope.cancel()
        except Exception as error:  # noqa: BLE001 # raised in the waiting calls
            if login.waiters:
                login.error = error
            else:
                LOGGER.warning("cannot log in: %r", error)
        finally:
            self._pending.remove(login)
            login.done.set()
