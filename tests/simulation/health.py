"""Decides, from the injected faults and failed elections, whether a request had to succeed and how fast."""

import math
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

import trio

from tests.simulation.model import Model
from tests.simulation.monitor import Monitor
from tests.simulation.system import SLOW_LINK_SECONDS
from tests.simulation.world import COMPACTION_SLICE, HARMLESS, OUTAGES, REPLAY_BYTES, World
from tests.tools.proxy.rig import PROXY_URL
from trioetcd.node.compaction.compactor import PAUSE_SECONDS
from trioetcd.testing.cluster import MemoryCluster

RECOVERY_SECONDS = 6.5
"""The time allowed after a fault starts or ends. It covers an election with two split votes."""
_FAILOVER_SECONDS = 3.0
"""The extra time for a request during a single fault that spares its member and a quorum. It must not fail."""
_ELECTION_SECONDS = 3.0
"""The time allowed after each repeated election. Timeouts are random, so no fixed number of rounds always suffices."""


def compaction_seconds(world: World, model: Model, *, backlog: int = 0) -> float:
    """Return the time allowed for a compaction. It pauses after each slice, and waits for watchers that keep up.

    `backlog` counts the earlier compactions that are still to be hashed. Each hash scans the whole history.
    """
    is_sliced = world.settings["slice_size"].keys < 10 or COMPACTION_SLICE in world.limits
    slices = 10 + ((8 + backlog) * len(model.events) if is_sliced else 0)
    is_replayed_singly = REPLAY_BYTES in world.limits or world.watch_queue == 1
    replays = 40 + (len(model.events) if is_replayed_singly else 0)
    return slices * PAUSE_SECONDS + replays * world.catch_up_seconds


@dataclass
class _Span:
    kind: str
    url: str
    start: float
    end: float = math.inf


class Health:
    def __init__(self, world: World, cluster: MemoryCluster, monitor: Monitor) -> None:
        self._monitor = monitor
        self._cluster = cluster
        self.bound_seconds = 0.25 + 20 * (world.disk_seconds + 2 * world.network_seconds)
        self._calls = 3 if world.has_auth else 1  # a request may be refused for its token, log in, and be sent again
        self._spans: list[_Span] = []
        self.learner_urls: set[str] = set()

    @contextmanager
    def during(self, kind: str, url: str) -> Iterator[None]:
        span = _Span(kind, url, trio.current_time())
        if kind not in HARMLESS:
            self._spans.append(span)
        yield
        span.end = trio.current_time()

    async def wait_recovered(self) -> None:
        """Call this after the last fault. If elections never succeed, the run fails as stuck."""
        await trio.sleep(RECOVERY_SECONDS + 0.01)
        while self._is_electing(trio.current_time()):  # noqa: ASYNC110 # each round extends the wait
            await trio.sleep(0.5)

    def is_unpromoted(self, url: str) -> bool:
        """Return whether `url` belongs to a learner whose promotion is not committed."""
        running = [member for member in self._cluster.running if member.client_url == url]
        return any(member.id in self._monitor.unpromoted for member in running)

    def _is_electing(self, since: float) -> bool:
        return self._monitor.election_repeated_at > since - _ELECTION_SECONDS

    def deadline(self, url: str, started: float, extra_seconds: float = 0, *, forwardings: int = 1) -> float | None:
        """Return the time by which a request that ends now had to succeed, or None if faults excuse it.

        `forwardings` is how often a follower has to send the request to the leader, possibly over a slow link.
        """
        if self._is_electing(started) or url in self.learner_urls:
            return None
        recent = [span for span in self._spans if span.end > started - RECOVERY_SECONDS]
        deadline = started + self._calls * self.bound_seconds + extra_seconds
        has_slow_link = any(span.kind == "slow_link" for span in recent)
        link_seconds = has_slow_link * self._calls * forwardings * 7 * SLOW_LINK_SECONDS
        steady = self._steady_deadline(url, started, deadline + link_seconds, recent)
        return steady or self._failover_deadline(url, started, deadline + _FAILOVER_SECONDS, recent)

    def _is_in_quorum(self, url: str, failed: set[str]) -> bool:
        voters = {member.client_url for member in self._cluster.members} - self.learner_urls
        return url in voters - failed and len(voters - failed) > len(voters) // 2

    def _failover_deadline(self, url: str, started: float, deadline: float, recent: list[_Span]) -> float | None:
        match [span for span in recent if span.start <= min(deadline, trio.current_time())]:
            case [span] if span.kind in (*OUTAGES, "fail_over"):
                failed = {span.url}
            case [span] if span.kind in ("lose_forwards", "move_leader", "drop"):
                failed = set()
            case _:
                return None
        # A snapshot hides whether a write was applied, so the member must report an error.
        return deadline if self._is_in_quorum(url, failed) and not self.has_received_snapshot(url, started) else None

    def has_received_snapshot(self, url: str, started: float) -> bool:
        """Return whether a member that may have served a request to `url` was installing a snapshot meanwhile."""
        members = [one for one in self._cluster.running if url in (one.client_url, PROXY_URL)]
        return any(self._monitor.snapshot_received_at[one.id] >= started - self.bound_seconds for one in members)

    def has_kept_tokens(self, url: str, started: float) -> bool:
        """Return whether `url` belongs to a member that has run without a restart since the given time."""
        members = [one for one in self._cluster.running if one.client_url == url]
        return any(self._monitor.restarted_at[one.id] < started for one in members)

    def _steady_deadline(self, url: str, started: float, deadline: float, recent: list[_Span]) -> float | None:
        end = min(deadline, trio.current_time())
        spans = [span for span in recent if span.start <= end]
        if [span.kind for span in spans] in ([], ["slow_link"]):
            return deadline
        is_steady = all(
            one.kind in OUTAGES and one.start < started - RECOVERY_SECONDS and one.end > end for one in spans
        )
        return deadline if is_steady and self._is_in_quorum(url, {span.url for span in spans}) else None
