"""Converts per-peer counters into metrics and v2 statistics."""

from trioetcd.metrics import PeerMetrics
from trioetcd.node.v2.stats import FollowerStats
from trioetcd.peer.transport import Transport


def peer_metrics(transport: Transport) -> tuple[PeerMetrics, ...]:
    """Return each peer's traffic totals since startup."""
    active = {peer.id for peer in transport.status().peers if peer.active}
    return tuple(
        PeerMetrics(
            peer_id=one.id,
            is_active=one.id in active,
            inactive_since=one.inactive_since,
            sent_bytes=one.sent_bytes,
            received_bytes=one.received_bytes,
            sent_failures=one.sent_failures,
            received_failures=one.received_failures,
            disconnections=one.disconnections,
            snapshots_sent=one.snapshots_sent,
            snapshots_send_failed=one.snapshots_failed,
            snapshots_received=one.snapshots_received,
            snapshots_receive_failed=one.snapshots_not_received,
            snapshot_sends=one.snapshot_sends,
            snapshot_receives=one.snapshot_receives,
            round_trip_counts=one.round_trips.counts,
            round_trip_sum_seconds=one.round_trips.sum_seconds,
        )
        for one in transport.counters()
    )


def follower_stats(transport: Transport) -> dict[int, FollowerStats]:
    """Return each peer's statistics for the v2 API."""
    return {
        one.id: FollowerStats(
            round_trips=sum(one.round_trips.counts),
            sum_seconds=one.round_trips.sum_seconds,
            sum_of_squares=one.round_trips.sum_of_squares,
            last_seconds=one.round_trips.last_seconds,
            least_seconds=one.round_trips.least_seconds,
            most_seconds=one.round_trips.most_seconds,
            sent_appends=one.sent_appends,
            received_appends=one.received_appends,
            failures=one.sent_failures,
        )
        for one in transport.counters()
    }
