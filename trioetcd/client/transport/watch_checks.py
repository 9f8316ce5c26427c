"""Notices watches that have stalled.

A stalled watch looks like a quiet one. Pings do not tell them apart, because a proxy answers those itself, and so does
a member whose disk has stalled. So every 10 s, the client searches for each member that has watches (`member_search`):

    verdict                   the watches
    SERVED, UNKNOWN           stay
    STALLED                   count as stale, and a `trial` moves them once another connection or endpoint passes
    REPLACEABLE, UNREACHED    are created again, so that the balancer chooses another member

Stalled watches on a connection that calls have left are created again too, because trials concern only the current one.

A needless move is not harmless: it reloads a mirror, and a quiet watch's revision may have been compacted.
"""

import math
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple

import trio

from trioetcd.client.blocks import Tasks
from trioetcd.client.log import LOGGER
from trioetcd.client.transport.contact import Contact
from trioetcd.client.transport.link_stream import LinkStream
from trioetcd.client.transport.member_search import MemberSearch, Route, Verdict

_INTERVAL_SECONDS: Final = 10.0
_ALERT_INTERVAL_SECONDS: Final = 2.0
_ALERT_SECONDS: Final = 30.0
"""For this long after a stall, checks are more frequent, because a balancer may choose the same member again."""
_STALLED: Final = "its member has stopped serving its watches: no linearizable request succeeds there"


class Owner(NamedTuple):
    """What a check needs from the channel that has opened a watch."""

    avoid: Callable[[float], None]
    """Starts a failover, for a failure of a request that started at the given time."""
    log_in: Callable[[], Awaitable[None]]


class _Watch(NamedTuple):
    route: Route
    owner: Owner
    opened_at: float


class WatchChecks:
    """Checks the watches of one endpoint. `token` returns the auth token for probes."""

    def __init__(self, *, contact: Contact, token: Callable[[], str | None], tasks: Tasks) -> None:
        self._contact = contact
        self._token = token
        self._tasks = tasks
        self._watches: dict[LinkStream, _Watch] = {}
        self._is_running = self._has_moved = False
        self._alert_until = -math.inf
        self._unreached: set[int] = set()  # a proxy may give these members watches, but no calls

    @contextmanager
    def checking(self, stream: LinkStream, route: Route, owner: Owner) -> Iterator[None]:
        self._watches[stream] = _Watch(route, owner, trio.current_time())
        if not (self._is_running or self._tasks.is_over):
            self._is_running = True
            self._tasks.start_soon(self._run)
        try:
            yield
        finally:
            del self._watches[stream]

    async def _run(self) -> None:
        try:
            while self._watches:
                is_alert = trio.current_time() < self._alert_until
                await trio.sleep(_ALERT_INTERVAL_SECONDS if is_alert else _INTERVAL_SECONDS)
                await self._check_all()
        finally:
            self._is_running = False

    async def _check_all(self) -> None:
        groups: dict[tuple[Route, int | None], list[LinkStream]] = {}
        for stream, watch in self._watches.items():
            groups.setdefault((watch.route, stream.member_id), []).append(stream)
        for shared in dict.fromkeys(stream.shared for stream in self._watches):
            if shared is not None:
                shared.nudge()
        async with trio.open_nursery() as nursery:
            for (route, member_id), streams in groups.items():
                if member_id is not None or self._has_moved:
                    nursery.start_soon(self._check, route, member_id, streams, self._watches[streams[0]].owner)

    async def _check(self, route: Route, member_id: int | None, streams: list[LinkStream], owner: Owner) -> None:
        """`member_id` is None for watches without a response, which a balancer may have given to a frozen member."""
        wanted, started_at = 0 if member_id in self._unreached else member_id or 0, trio.current_time()
        search = MemberSearch(route, wanted, token=self._token, log_in=owner.log_in)
        verdict = await search.run(self._tasks)
        if verdict is not Verdict.UNREACHED:  # or watches would circle forever if probes avoid whichever has them
            self._unreached.difference_update(search.reached)
        streams = [one for one in streams if one in self._watches and one.member_id == member_id]
        if verdict is Verdict.UNKNOWN or not streams:
            return
        if member_id is None:
            overdue = [one for one in streams if self._watches[one].opened_at <= started_at - _ALERT_INTERVAL_SECONDS]
            if search.reached:
                self._move([one for one in overdue if one.shared is None or one.shared.is_silent])
        elif verdict is Verdict.SERVED:
            self._note_served(streams, started_at)
        elif verdict is Verdict.STALLED and not route.is_replaced:
            self._note_stalled(streams)
        else:
            if verdict is Verdict.UNREACHED:
                self._unreached.add(member_id)
            LOGGER.warning("watches are leaving the member %x, because no probe has passed there", member_id)
            await route.avoid_member(member_id)
            self._move([one for one in streams if one in self._watches])

    def _note_served(self, streams: list[LinkStream], started_at: float) -> None:
        if any(stream.is_stalled for stream in streams):
            self._contact.served()
        for stream in streams:
            stream.confirm(started_at)

    def _note_stalled(self, streams: list[LinkStream]) -> None:
        self._alert_until = trio.current_time() + _ALERT_SECONDS
        self._contact.failed(_STALLED, needs_trial=True)
        for stream in streams:
            stream.is_stalled = True
            self._watches[stream].owner.avoid(trio.current_time())

    def _move(self, streams: list[LinkStream]) -> None:
        for stream in streams:
            self._alert_until, self._has_moved = trio.current_time() + _ALERT_SECONDS, True
            stream.leave(with_siblings=True)
