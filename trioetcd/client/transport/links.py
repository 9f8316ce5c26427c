"""A client's endpoints and its preferred one. Both can change while calls are in progress."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

import trio

from trioetcd.client.blocks import Tasks
from trioetcd.client.transport.endpoints import Endpoint, split_credentials
from trioetcd.client.transport.link import Link
from trioetcd.client.transport.spare import Spare
from trioetcd.client.transport.trial import Trials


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
        self._active = self._find(endpoints)
        self.preferred = self._active[0]
        """The link that new calls try first."""
        self.spare: Final = Spare(self.in_order, tasks)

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

    def avoid(self, link: Link, started_at: float, *, has_stalled: bool = False, is_write: bool = False) -> None:
        """Stop preferring an endpoint that failed. Repeated failures of one endpoint cause only one failover.

        If possible, choose one that has not just failed itself. Otherwise a few short timeouts on healthy members would
        lead back to a frozen one. Among those, choose the one with the spare connection.

        Calls can move for any reason, but connections and watches only after a trial.
        """
        if started_at < link.reconnected_at:
            return
        if link is self.preferred:
            others = self.in_order()[1:]
            self.preferred = min(
                others, key=lambda other: (other.contact.is_suspect, not other.has_spare), default=link
            )
        if link.contact.needs_trial or (has_stalled and link is not self.preferred and link.trials.has_movables):
            was_delayed = has_stalled and link.trials.has_delayed(started_at, is_write=is_write)
            link.suspect(partial(self._alternatives_to, link), holds_writes=not was_delayed)

    def note_stall(self, link: Link, started_at: float, *, is_write: bool = False) -> None:
        """Record that a caller gave up on a request."""
        if started_at >= link.reconnected_at and link.contact.abandoned(trio.current_time() - started_at):
            self.avoid(link, started_at, has_stalled=True, is_write=is_write)

    def _alternatives_to(self, link: Link) -> list[Trials]:
        return [] if link is self.preferred else [other.trials for other in self.in_order() if other is not link]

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
