"""Reports another history with a quorum at a listed peer URL, whatever the rules have made of it. This stops nobody.

    gauge and log       The other cluster had a quorum when this member last dialed the URL.
    `endpoint status`   The two have also met, and both have kept their quorums, for `SPLIT_SECONDS`.

Orchestrators replace a member whose status has an error, so a stale name or a rolling restore must not cause one.
"""

from collections.abc import Collection
from typing import Final, NamedTuple

import trio

from trioetcd.log import Logger
from trioetcd.node.identity.conflicts import how_to_resolve
from trioetcd.node.identity.sides import difference
from trioetcd.node.identity.statement import Meeting, Program, Statement

FOUND: Final = "another cluster serves at the peer URL of a member"

SPLIT_SECONDS: Final = 10.0
HOLD_SECONDS: Final = 15.0
"""A URL stays foreign for this long, so that an election in the other cluster does not restart the alert's wait."""


class _Sighting(NamedTuple):
    reason: str
    seen_at: float
    split_since: float | None
    """Since when every exchange has been a mutual meeting of two quorums."""


def foreign_reason(own: Statement, other: Statement | None) -> str | None:
    """Explain why `other` serves another history, or return None if it does not."""
    if other is not None and other.program is Program.ETCD:  # it does not state whether it has a quorum
        return "it runs etcd"
    return difference(own, other) if other is not None and other.has_quorum else None


class ForeignPeers:
    """The URLs at which this member has found another cluster. The survey keeps dialing them."""

    def __init__(self, log: Logger) -> None:
        self._log = log
        self._sightings: dict[str, _Sighting] = {}

    def note(self, url: str, own: Statement, other: Statement | None, *, is_conflict: bool = False) -> None:
        """Record the response from `url`, or None if there was none. A conflict has its own error."""
        now, last = trio.current_time(), self._sightings.get(url)
        if other is not None and (reason := foreign_reason(own, other)) is not None:
            if last is None:
                remedy = f"check that the URL leads to the right machine; if it does, {how_to_resolve(reason)}"
                self._log.warning(FOUND, url=url, reason=reason, remedy=remedy)
            since = now if last is None or last.split_since is None else last.split_since
            is_split = other.meeting is Meeting.MUTUAL and own.has_quorum and not is_conflict
            self._sightings[url] = _Sighting(reason, now, since if is_split else None)
        elif last is not None and now - last.seen_at < HOLD_SECONDS:
            self._sightings[url] = last._replace(split_since=None)
        elif last is not None:
            self._log.info("the other cluster no longer serves at the peer URL of a member", url=url)
            del self._sightings[url]

    def keep(self, listed: Collection[str]) -> None:
        """Forget the URLs that have left the member list."""
        self._sightings = {url: one for url, one in self._sightings.items() if url in listed}

    def urls(self) -> list[str]:
        return sorted(self._sightings)

    def errors(self) -> list[str]:
        return [
            f"split cluster: another cluster serves at {url}, which is in this member's list: {one.reason}"
            for url, one in sorted(self._sightings.items())
            if one.split_since is not None and one.seen_at - one.split_since >= SPLIT_SECONDS
        ]
