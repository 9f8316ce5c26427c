"""Decides, from the injected faults alone, whether a request had to succeed and how fast."""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

import trio

from tests.simulation.system import SLOW_LINK_SECONDS
from tests.simulation.world import HARMLESS, OUTAGES, World
from trioetcd.testing.cluster import MemoryCluster

RECOVERY_SECONDS = 6.5
"""The time allowed after a fault starts or ends. It covers an election with two split votes."""


@dataclass
class _Span:
    kind: str
    url: str
    start: float
    end: float = math.inf


class Health:
    def __init__(self, world: World, cluster: MemoryCluster) -> None:
        self._cluster = cluster
        self.bound_seconds = 0.25 + 20 * (world.disk_seconds + 2 * world.network_seconds)
        self._calls = 3 if world.has_auth else 1  # a request may be refused for its token, log in, and be sent again
        self._spans: list[_Span] = []

    @contextmanager
    def during(self, kind: str, url: str) -> Iterator[None]:
        span = _Span(kind, url, trio.current_time())
        if kind not in HARMLESS:
            self._spans.append(span)
        yield
        span.end = trio.current_time()

    def deadline(self, url: str, started: float) -> float | None:
        """Return the time by which a request that ends now had to succeed, or None if faults excuse it."""
        urls = [member.client_url for member in self._cluster.members]
        recent = [span for span in self._spans if span.end > started - RECOVERY_SECONDS]
        deadline = started + self._calls * self.bound_seconds
        if any(span.kind == "slow_link" for span in recent):
            deadline += self._calls * 7 * SLOW_LINK_SECONDS
        end = min(deadline, trio.current_time())
        spans = [span for span in recent if span.start <= end]
        if [span.kind for span in spans] in ([], ["slow_link"]):
            return deadline
        is_steady = all(
            one.kind in OUTAGES and one.start < started - RECOVERY_SECONDS and one.end > end for one in spans
        )
        healthy = set(urls) - {span.url for span in spans}
        return deadline if is_steady and url in healthy and len(healthy) > len(urls) // 2 else None
