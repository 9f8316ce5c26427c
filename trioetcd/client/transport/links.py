"""A client's endpoints and its preferred one. Both can change while calls are in progress."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Final

import trio

from trioetcd.client.blocks import Tasks
from trioetcd.client.transport.endpoints import Endpoint, split_credentials
from trioetcd.client.transport.link import Link

_MOVE_INTERVAL_SECONDS: Final = 5.0
"""Moving a mirror reloads it. In an overloaded cluster, doing that after every timeout would add to the load."""


class Links:
    """The links to the endpoints, shared by all channels of a client."""

    def __init__(
        self, endpoints: Sequence[Endpoint], make_link: Callable[[Endpoint], Link], tasks: Tasks | None = None
    ) -> None:
        self.tasks = tasks
        """The client's own tasks. Only simulated links have none."""
        self.given: Final = tuple(endpoints)
        """The endpoints that the client started with."""
        self._make_link = make_link
        self._known: dict[Endpoint, Link] = {}
        self._followers: dict[Callable[[], None], Link] = {}
        self._moved_at = -math.inf
        self._active = self._find(endpoints)
        self.preferred = self._active[0]
        """The link that new calls try first."""

    def __len__(self) -> int:
        return len(self._active)

    def in_order(self) -> list[Link]:
        """Return the active links, starting with the preferred one."""
        active = self._active
        first = active.index(self.preferred) if self.preferred in active else 0
        return active[first:] + active[:first]

    def at(self, url: str) -> Links:
        """Return a view with only the given endpoint. Raises ValueError if the endpoint is unknown."""
        url, _ = split_credentials(url)
        for link in self._active:
            if url.rstrip("/") in (link.endpoint.url, link.endpoint.url.partition("://")[2]):
                return Links([link.endpoint], self._known.__getitem__, self.tasks)
        known = ", ".join(link.endpoint.url for link in self._active)
        raise ValueError(f"{url!r} is not an endpoint of this client: expected one of {known}")

    def avoid(self, link: Link, started_at: float) -> None:
        """Stop preferring an endpoint that failed. Repeated failures of one endpoint cause only one failover.

        If possible, choose one that has not just failed itself. Otherwise a few short timeouts on healthy members would
        lead back to a frozen one. An endpoint that has failed before, or is the only one, gets new connections.
        """
        if link is self.preferred and started_at >= link.reconnected_at:
            self.preferred = min(self.in_order()[1:], key=lambda other: other.contact.is_suspect, default=link)
            self.preferred.reconnect_if_failed()

    def note_stall(self, link: Link, started_at: float) -> None:
        """Record that a caller gave up on a request. If the endpoint has fallen silent, its followers leave too."""
        now = trio.current_time()
        if started_at < link.reconnected_at or not link.contact.abandoned(now - started_at):
            return
        self.avoid(link, started_at)
        is_silent = link.contact.seconds_since >= (now - started_at) / 2
        if is_silent and len(self._active) > 1 and now >= self._moved_at + _MOVE_INTERVAL_SECONDS:
            for leave in [leave for leave, followed in self._followers.items() if followed is link]:
                self._moved_at = now
                leave()

    @contextmanager
    def following(self, link: Link, leave: Callable[[], None]) -> Iterator[None]:
        """During the block, call `leave` if another request shows that the endpoint may be frozen."""
        self._followers[leave] = link
        try:
            yield
        finally:
            del self._followers[leave]

    def replace(self, endpoints: Sequence[Endpoint]) -> None:
        """Send new calls to these endpoints, which must not be empty. Calls in progress are not affected."""
        self._active = self._find(endpoints)
        if self.preferred not in self._active:
            self.preferred = self._active[0]

    async def aclose(self) -> None:
        for link in self._known.values():
            await link.aclose()

    def _find(self, endpoints: Sequence[Endpoint]) -> list[Link]:
        """Return the link for each endpoint, reusing the links of previously removed endpoints."""
        for endpoint in endpoints:
            if endpoint not in self._known:
                self._known[endpoint] = self._make_link(endpoint)
        return [self._known[endpoint] for endpoint in dict.fromkeys(endpoints)]
