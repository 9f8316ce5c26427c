"""Collects and renders a member's metrics using prometheus_client."""

import re
from collections.abc import Callable, Iterator
from typing import Final

from prometheus_client import CollectorRegistry, ProcessCollector, generate_latest
from prometheus_client.core import Metric
from prometheus_client.registry import Collector

from trioetcd.metrics.families import certificate_families, member_families
from trioetcd.metrics.source import MetricsSource, ProcessMetrics

# Counters without a `_total` suffix are rendered as untyped, but etcd declares them as counters.
_UNTYPED: Final = re.compile(rb"^(# TYPE etcd_\S+) untyped$", re.MULTILINE)

# Go omits ".0" from integer values, and scripts depend on that. Only a sample's value ends a line, and a quote within
# a label is escaped, so neither alternative can match label text.
_INTEGRAL: Final = re.compile(rb'( -?[0-9]+(?=\.0\n)|[{,]le="[0-9]+(?=\.0"))\.0')


def member_text(source: MetricsSource) -> Callable[[], bytes]:
    """Return a function that renders the current member and process metrics."""
    registry = CollectorRegistry(auto_describe=False)
    registry.register(_Collector(lambda: member_families(source)))
    ProcessCollector(registry=registry)
    return lambda: _INTEGRAL.sub(rb"\1", _UNTYPED.sub(rb"\1 counter", generate_latest(registry)))


def certificates_text(process: ProcessMetrics) -> bytes:
    """Render only the certificate metrics."""
    registry = CollectorRegistry(auto_describe=False)
    registry.register(_Collector(lambda: certificate_families(process)))
    return _INTEGRAL.sub(rb"\1", generate_latest(registry))


class _Collector(Collector):
    """Reads the metrics on each scrape."""

    def __init__(self, families: Callable[[], Iterator[Metric]]) -> None:
        self._families = families

    def collect(self) -> Iterator[Metric]:
        yield from self._families()

    def describe(self) -> list[Metric]:
        """Return no families, so that registration does not call `collect` before the member is ready."""
        return []
