"""An overview of one member, and of all members as one of them sees them: what the status page shows.

Each member tells its own overview to the others (`GET /members/overview` on the peer listener), so that a browser needs
to reach only one of them. Counters come with the clock that they belong to, so that two overviews make a rate. IDs are
text, since JSON's numbers are doubles to a browser.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, Protocol

import trio

from trioetcd import __version__
from trioetcd.api import messages as m
from trioetcd.config.version import SERVER_VERSION
from trioetcd.metrics import Metrics
from trioetcd.node.calls import CallContext
from trioetcd.node.monitoring.measures import MemberMeasures
from trioetcd.node.parts import Parts
from trioetcd.storage.members import Member

FRESH_SECONDS: Final = 0.5
"""The age up to which answers are shared by all who ask."""

ASK_SECONDS: Final = 1.0
"""The time that another member has to answer; it is shown as not reached after that."""

Overview = Mapping[str, Any]


class NotReached(Exception):
    """Another member did not tell its overview; the text says why."""


class HasNoOverview(Exception):
    """Another member is up, and of a version that tells no overview."""


class OverviewSource(Protocol):
    """Asks other members for their overviews."""

    async def fetch(self, urls: Sequence[str]) -> Overview:
        """The overview of the member behind these peer URLs. Raises `NotReached` and `HasNoOverview`."""
        ...


class MemberOverview:
    """The overview of this member."""

    def __init__(self, *, parts: Parts, measures: MemberMeasures, metrics: Metrics) -> None:
        self._parts = parts
        self._measures = measures
        self._metrics = metrics
        self._started_at = trio.current_time()

    def get(self) -> Overview:
        """The values of now."""
        server, store = self._measures.server_metrics(), self._measures.store_metrics()
        clock = trio.current_time()
        leadership = self._parts.leadership
        return {
            "id": f"{server.member_id:x}",
            "version": SERVER_VERSION,
            "program": f"trioetcd {__version__}",
            "clock_seconds": clock,
            "up_seconds": clock - self._started_at,
            "leader": f"{leadership.lead:x}" if server.has_leader else None,
            "is_learner": server.is_learner,
            "term": leadership.term,
            "commit_index": server.commit_index,
            "applied_index": server.applied_index,
            "proposals_pending": server.proposals_pending,
            "revision": store.current_revision,
            "compact_revision": max(store.compact_revision, 0),
            "keys": store.keys,
            "watchers": store.watchers,
            "slow_watchers": store.slow_watchers,
            "database_bytes": store.size_bytes,
            "database_in_use_bytes": store.size_in_use_bytes,
            "quota_bytes": server.quota_bytes,
            "standby": None if server.standby is None else server.standby._asdict(),
            "counts": {
                "requests": self._metrics.rpcs.started_count,
                "writes": store.puts + store.deletes,
                "events": store.events,
                "elections": server.leader_changes_seen,
            },
            "durations": {
                "write": self._parts.proposals.durations.totals(),
                "log_sync": self._metrics.durations.wal_fsync.totals(),
                "commit": self._metrics.durations.backend_commit.totals(),
            },
            "round_trips": self._round_trips(),
            "behind": self._behind(),
        }

    def _behind(self) -> Mapping[str, int]:
        """Count the entries that each other member has not confirmed yet; only a leader knows."""
        progress = self._parts.raw_node.status().progress
        own = progress.get(self._parts.leadership.member_id)
        return {} if own is None else {f"{member:x}": max(own.match - one.match, 0) for member, one in progress.items()}

    def _round_trips(self) -> Mapping[str, Any]:
        return {
            f"{peer.peer_id:x}": {"count": sum(peer.round_trip_counts), "sum_seconds": peer.round_trip_sum_seconds}
            for peer in self._measures.network_metrics().peers
        }


class ClusterOverview:
    """The overviews of all members, asked for when somebody looks, and not otherwise."""

    def __init__(self, *, parts: Parts, own: Callable[[], Overview], source: OverviewSource, cluster_id: int) -> None:
        self._parts = parts
        self._cluster_id = cluster_id
        self._own = own
        self._source = source
        self._asking = trio.Lock()
        self._asked_at = float("-inf")
        self._members: list[Mapping[str, Any]] = []

    async def get(self, context: CallContext) -> Mapping[str, Any]:
        """Members, each with its overview or the reason why there is none; alarms, and who asks while auth is on.

        Raises `ApiError` for a caller that is no user while auth is on, as the Status call does.
        """
        authenticator = self._parts.authenticator
        await authenticator.wait_known(context)
        authenticator.check_user(context)
        async with self._asking:
            if trio.current_time() - self._asked_at >= FRESH_SECONDS:
                self._members = await self._ask_all()
                self._asked_at = trio.current_time()
        machine = self._parts.machine
        return {
            "id": f"{self._parts.leadership.member_id:x}",
            "cluster_id": f"{self._cluster_id:x}",
            "auth": machine.auth.enabled,
            "user": authenticator.identify(context).username,
            "alarms": [
                {"member": f"{one.memberID:x}", "alarm": m.AlarmType(one.alarm).name} for one in machine.alarms.get()
            ],
            "members": self._members,
        }

    async def _ask_all(self) -> list[Mapping[str, Any]]:
        members = sorted(self._parts.machine.members.members(), key=lambda one: (one.name, one.id))
        answers: dict[int, Mapping[str, Any]] = {}

        async def ask(member: Member) -> None:
            answers[member.id] = await self._ask(member)

        async with trio.open_nursery() as nursery:
            for member in members:
                nursery.start_soon(ask, member)
        return [
            {
                "id": f"{member.id:x}",
                "name": member.name,
                "client_urls": member.client_urls,
                "is_learner": member.is_learner,
                **answers[member.id],
            }
            for member in members
        ]

    async def _ask(self, member: Member) -> Mapping[str, Any]:
        if member.id == self._parts.leadership.member_id:
            return {"overview": self._own()}
        with trio.move_on_after(ASK_SECONDS):
            try:
                return {"overview": await self._source.fetch(member.peer_urls)}
            except NotReached as error:
                return {"error": str(error)}
            except HasNoOverview:
                return {"is_silent": True}
        return {"error": f"no response within {ASK_SECONDS:g} s"}
