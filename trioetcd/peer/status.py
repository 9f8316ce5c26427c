"""Per-peer connection state and traffic counters.

Metrics and tests read `PeerCounters`. The node reads `node.protocols.PeerStatus`.
"""

import math
from bisect import bisect_left
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

import trio

from trioetcd.log import Logger, Throttle
from trioetcd.metrics import ROUND_TRIP_BOUNDS_SECONDS
from trioetcd.metrics.durations import Histogram
from trioetcd.net.tls.reasons import is_rejection
from trioetcd.peer.checks import CLUSTER_MISMATCH

REPEAT_SECONDS: Final = 60.0
"""How often a persistent failure is logged again."""

_NEW_REASON_SECONDS: Final = 1.0
_REFUSED_REMEDY: Final = (
    "replace this member's --peer-client-cert-file (or else its --peer-cert-file) with a certificate that the peer "
    "accepts, or change that peer's --peer-* flags"
)


class RoundTrips(NamedTuple):
    """A histogram of round-trip times. The last bucket counts values above the highest bound."""

    counts: tuple[int, ...] = (0,) * (len(ROUND_TRIP_BOUNDS_SECONDS) + 1)
    sum_seconds: float = 0.0
    sum_of_squares: float = 0.0
    last_seconds: float = 0.0
    least_seconds: float = math.inf
    most_seconds: float = 0.0

    def with_one(self, seconds: float) -> RoundTrips:
        """Return a copy with one more observation."""
        bucket = bisect_left(ROUND_TRIP_BOUNDS_SECONDS, seconds)
        counts = (*self.counts[:bucket], self.counts[bucket] + 1, *self.counts[bucket + 1 :])
        return RoundTrips(
            counts,
            self.sum_seconds + seconds,
            self.sum_of_squares + seconds**2,
            seconds,
            min(self.least_seconds, seconds),
            max(self.most_seconds, seconds),
        )


@dataclass(slots=True)
class PeerCounters:
    """Traffic totals for one peer since startup, exported as `etcd_network_*` metrics."""

    id: int
    sent_bytes: int = 0
    received_bytes: int = 0
    sent_appends: int = 0
    received_appends: int = 0
    sent_failures: int = 0
    received_failures: int = 0
    disconnections: int = 0
    inactive_since: float | None = None  # when the last stream was lost, or the first attempt failed
    dropped_messages: int = 0
    snapshots_sent: int = 0
    snapshots_failed: int = 0
    snapshots_received: int = 0
    snapshots_not_received: int = 0
    snapshot_sends: Histogram = field(default_factory=lambda: Histogram(0.1, 10), compare=False)
    snapshot_receives: Histogram = field(default_factory=lambda: Histogram(0.1, 10), compare=False)
    round_trips: RoundTrips = field(default_factory=RoundTrips)

    def copy(self) -> PeerCounters:
        """Return a copy of the counters. The snapshot histograms are shared."""
        return replace(self)


class Outage:
    """Selects the failures of one outage to log: each distinct reason, once per `REPEAT_SECONDS`.

    The first reason is often only "connection refused", and the lasting cause appears once the peer has started.
    """

    def __init__(self) -> None:
        self._reasons = Throttle(interval_seconds=REPEAT_SECONDS, clock=trio.current_time, keys_max=16)
        self._quiet_until = -math.inf  # a reason can quote the peer, which could vary it at will

    def should_log(self, reason: str) -> bool:
        now = trio.current_time()
        if now < self._quiet_until or self._reasons.admit(reason) is None:
            return False
        self._quiet_until = now + _NEW_REASON_SECONDS
        return True


class Activity:
    """Tracks whether at least one inbound stream from a peer is open, and logs each change.

    Inbound streams have heartbeats and a read timeout, so they distinguish an unresponsive peer from an idle one.
    """

    def __init__(self, *, peer_id: int, counters: PeerCounters, log: Logger) -> None:
        self._peer_id = peer_id
        self._counters = counters
        self._log = log
        self._live: set[str] = set()
        self._outage: Outage | None = None
        self.active_since: float | None = None
        self.failure: str | None = None
        """Why the last attempt failed, while no stream is open."""

    @property
    def is_active(self) -> bool:
        return self.active_since is not None

    @property
    def is_refused(self) -> bool:
        """Whether no stream is open because the peer refuses this member's certificate."""
        return self.failure is not None and is_rejection(self.failure)

    def up(self, channel: str) -> None:
        """Record that a stream was opened."""
        self._live.add(channel)
        if self.active_since is None:
            self.active_since = trio.current_time()
            self._outage = self.failure = self._counters.inactive_since = None
            self._log.info(f"the connection with peer {self._peer_id:x} became active", peer_id=f"{self._peer_id:x}")

    def down(self, channel: str, reason: str) -> None:
        """Record that a stream was lost or failed to open."""
        self._live.discard(channel)
        if self._live:
            return
        self.failure = reason
        if self._counters.inactive_since is None:
            self._counters.inactive_since = trio.current_time()
        if self.active_since is not None:
            self.active_since = None
            self._counters.disconnections += 1
            state = "became inactive"
        else:
            state = "could not be established; retrying" if self._outage is None else "is still down"
        self._outage = self._outage or Outage()
        if self._outage.should_log(reason):
            peer_id = f"{self._peer_id:x}"
            # Deployment scripts wait for this exact field, which etcd logs.
            error = {"error": CLUSTER_MISMATCH} if CLUSTER_MISMATCH in reason else {}
            remedy = {"remedy": _REFUSED_REMEDY} if self.is_refused else {}
            self._log.warning(
                f"the connection with peer {peer_id} {state}", peer_id=peer_id, reason=reason, **error, **remedy
            )
