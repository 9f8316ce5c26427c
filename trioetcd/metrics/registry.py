"""Collects a member's values with Prometheus' client, and writes them in its text format."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import Final

from prometheus_client import CollectorRegistry, ProcessCollector, generate_latest
from prometheus_client.core import Metric
from prometheus_client.registry import Collector

from trioetcd.metrics.families import member_families
from trioetcd.metrics.source import MetricsSource

# Counters without `_total` in their names have no type in Prometheus' client; in etcd they are counters all the same.
_UNTYPED: Final = re.compile(rb"^(# TYPE etcd_\S+) untyped$", re.MULTILINE)

# Go writes whole numbers without a fraction, and scripts compare them with `1`, or read them as integers.
_WHOLE: Final = re.compile(rb"( -?[0-9]+|le=\"[0-9]+)\.0(?=[\"\n])")


def member_text(source: MetricsSource) -> Callable[[], bytes]:
    """A function that returns the exposition of a member's values of now, and of its process."""
    registry = CollectorRegistry(auto_describe=False)
    registry.register(_MemberCollector(source))
    ProcessCollector(registry=registry)
    return lambda: _WHOLE.sub(rb"\1", _UNTYPED.sub(rb"\1 counter", generate_latest(registry)))


class _MemberCollector(Collector):
    """Reads the member when it is asked to."""

    def __init__(self, source: MetricsSource) -> None:
        self._source = source

    def collect(self) -> Iterator[Metric]:
        """Every family of this member."""
        yield from member_families(self._source)

    def describe(self) -> list[Metric]:
        """Return no families: a registry would else collect once to learn the names, before the member is there."""
        return []
