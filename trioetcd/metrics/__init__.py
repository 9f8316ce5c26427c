"""Prometheus metrics with etcd's names.

Most values are read from the member at each scrape (`MetricsSource`), so a counter costs no more than an integer.
Only durations are recorded as they happen (`Durations`).

Each member has its own registry, so several members can share a process.

Read `source.py` first, and then `families.py`, which gives each value its name.
"""

from collections.abc import Callable
from typing import Final

from trioetcd.metrics.durations import Durations
from trioetcd.metrics.histograms import histograms_text
from trioetcd.metrics.rpcs import CODE_NAMES, UNKNOWN_VERSION, CallMonitor, HandlingTimes, RpcCalls, RpcCounters
from trioetcd.metrics.source import (
    ROUND_TRIP_BOUNDS_SECONDS,
    MetricsSource,
    NetworkMetrics,
    PeerMetrics,
    ProcessMetrics,
    ServerMetrics,
    StoreMetrics,
)

__all__ = [
    "CODE_NAMES",
    "CONTENT_TYPE",
    "ROUND_TRIP_BOUNDS_SECONDS",
    "UNKNOWN_VERSION",
    "CallMonitor",
    "Durations",
    "Metrics",
    "MetricsSource",
    "NetworkMetrics",
    "PeerMetrics",
    "ProcessMetrics",
    "RpcCalls",
    "RpcCounters",
    "ServerMetrics",
    "StoreMetrics",
]

CONTENT_TYPE: Final = b"text/plain; version=0.0.4; charset=utf-8"


class Metrics:
    """The metrics that a member exposes at `/metrics`."""

    def __init__(self, *, source: MetricsSource, durations: Durations | None = None) -> None:
        self.durations = durations or Durations()
        self.rpcs = RpcCounters(self.durations)
        self.handling = HandlingTimes()
        self._source = source
        self._member_text: Callable[[], bytes] | None = None

    def text(self) -> bytes:
        """Return the current values, in the format of `CONTENT_TYPE`."""
        if self._member_text is None:
            # Import lazily, because prometheus_client adds 10 ms to startup.
            from trioetcd.metrics.registry import member_text  # noqa: PLC0415

            self._member_text = member_text(self._source)
        histograms = histograms_text(self.durations, self._source.network_metrics().peers)
        return self._member_text() + histograms + self.rpcs.text() + self.handling.text()
