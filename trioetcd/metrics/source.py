"""The values that metrics read from a member at each scrape: plain and frozen, filled in by the member.

Units are in the names. "Since the start" means of the process: counters begin at 0 and only grow.
"""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import Any, Final, NamedTuple, Protocol

from trioetcd.metrics.durations import Histogram

_EMPTY: Final[Mapping[Any, int]] = MappingProxyType({})

Series = Mapping[tuple[str, ...], float]
"""A family's values by their label values. `families.py` has the label names."""

ROUND_TRIP_BOUNDS_SECONDS: Final = tuple(0.0001 * 2**power for power in range(16))
"""Upper bounds of the histogram of a peer's round trips."""


class StandbyMetrics(NamedTuple):
    lag_seconds: float | None
    """None until the standby has caught up for the first time."""
    lag_revisions: int
    verified_revision: int
    error: str


class ServerMetrics(NamedTuple):
    """The member: who it is, whom it follows, how far its log has come."""

    member_id: int
    cluster_version: str | None = None
    has_leader: bool = False
    is_leader: bool = False
    is_learner: bool = False
    leader_changes_seen: int = 0
    commit_index: int = 0
    applied_index: int = 0
    proposals_pending: int = 0
    proposals_failed: int = 0
    read_indexes_failed: int = 0
    slow_read_indexes: int = 0
    slow_applies: int = 0
    heartbeat_send_failures: int = 0
    learners_promoted: int = 0
    health_successes: int = 0
    health_failures: int = 0
    is_applying_snapshot: bool = False
    known_peers: Series = _EMPTY
    alarms: Series = _EMPTY
    features: Series = _EMPTY
    check_results: Series = _EMPTY
    check_counts: Series = _EMPTY
    promotion_failures: Series = _EMPTY
    standby: StandbyMetrics | None = None
    quota_bytes: int = 0
    """The limit for the database; 0 where there is no quota."""


class StoreMetrics(NamedTuple):
    """The key space, its watchers, its leases and the engine below it."""

    current_revision: int = 1
    compact_revision: int = -1
    keys: int = 0
    puts: int = 0
    deletes: int = 0
    ranges: int = 0
    txns: int = 0
    events: int = 0
    put_bytes: int = 0
    compacted_keys: int = 0
    watch_streams: int = 0
    watchers: int = 0
    slow_watchers: int = 0
    pending_events: int = 0
    leases_granted: int = 0
    leases_renewed: int = 0
    leases_revoked: int = 0
    leases_expired: int = 0
    auth_revision: int = 1
    size_bytes: int = 0
    size_in_use_bytes: int = 0
    last_compaction_unix_seconds: float = 0.0
    v2_counts: Mapping[str, int] = _EMPTY
    v2_watchers: int = 0
    defragmentations: int = 0
    """1 while a defragmentation runs, else 0."""


class PeerMetrics(NamedTuple):
    """The traffic with one other member since the start."""

    peer_id: int
    is_active: bool = False
    sent_bytes: int = 0
    received_bytes: int = 0
    sent_failures: int = 0
    received_failures: int = 0
    disconnections: int = 0
    snapshots_sent: int = 0
    snapshots_send_failed: int = 0
    snapshots_received: int = 0
    snapshots_receive_failed: int = 0
    snapshot_sends: Histogram | None = None
    snapshot_receives: Histogram | None = None
    round_trip_counts: tuple[int, ...] = (0,) * (len(ROUND_TRIP_BOUNDS_SECONDS) + 1)
    """Round trips by bucket of `ROUND_TRIP_BOUNDS_SECONDS`; the last count is of those above all bounds."""
    round_trip_sum_seconds: float = 0.0


class NetworkMetrics(NamedTuple):
    """The other members."""

    peers: tuple[PeerMetrics, ...] = ()


class ProcessMetrics(NamedTuple):
    """Values of the process for which etcd has metric names of its own."""

    descriptors_used: int = 0
    descriptors_limit: int = 0
    wal_written_bytes: int = 0


class MetricsSource(Protocol):
    """The member, as metrics see it. Each method is called once per scrape, in the event loop, and must be quick."""

    def server_metrics(self) -> ServerMetrics:
        """The member's own."""
        ...

    def store_metrics(self) -> StoreMetrics:
        """The store's."""
        ...

    def network_metrics(self) -> NetworkMetrics:
        """The network's."""
        ...

    def process_metrics(self) -> ProcessMetrics:
        """The process's."""
        ...
