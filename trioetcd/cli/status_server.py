"""The `/metrics` and `/health` endpoints of `backup run`, `standby follow` and `snapshot save --every`."""

import json
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager
from typing import Protocol

from prometheus_client import CollectorRegistry, ProcessCollector, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from trioetcd.client.blocks import beside
from trioetcd.config import Url
from trioetcd.frontend.clients import METRICS_CONNECTIONS_MAX
from trioetcd.frontend.http.health import HealthResult
from trioetcd.frontend.http.pages import HealthHandler, Page
from trioetcd.frontend.http.response_headers import JSON, Cors
from trioetcd.frontend.http.routes import Route, Routes
from trioetcd.frontend.listener import ClientListener
from trioetcd.log import Logger
from trioetcd.metrics import CONTENT_TYPE
from trioetcd.metrics.families import Row
from trioetcd.production.tcp import TcpNetwork


class Status(Protocol):
    @property
    def problem(self) -> str:
        """Why the process is unhealthy, or an empty string."""
        ...


@asynccontextmanager
async def serving_status(
    urls: Sequence[Url], *, status: Callable[[], Status], rows: Sequence[Row], log: Logger
) -> AsyncIterator[None]:
    """Serve the result of `status` during the block. Raises `OSError` if a URL cannot be bound.

    Each row reads one metric from the status. It is a counter if its name ends with `_total`, and otherwise a gauge.
    """
    if not urls:
        yield
        return
    registry = CollectorRegistry(auto_describe=False)
    registry.register(_StatusCollector(status, rows))
    ProcessCollector(registry=registry)

    async def health(_: str) -> HealthResult:
        problem = status().problem
        body = {"health": "false" if problem else "true", "reason": problem}
        return HealthResult(not problem, json.dumps(body, separators=(",", ":")).encode())

    cors, get = Cors(()), frozenset({"GET"})
    metrics = Page(cors, ((b"Content-Type", CONTENT_TYPE),), lambda _: generate_latest(registry))
    pages = {"/metrics": Route(metrics, get, b"GET"), "/health": Route(HealthHandler(cors, JSON, health), get, b"GET")}
    listener = ClientListener(
        listeners=await TcpNetwork().listen(urls),
        routes=Routes(pages, cors=cors, has_gateway=False),
        log=log,
        connections_max=METRICS_CONNECTIONS_MAX,
        isolates_errors=True,
    )
    async with beside(listener.run):
        yield


class _StatusCollector(Collector):
    def __init__(self, status: Callable[[], Status], rows: Sequence[Row]) -> None:
        self._status = status
        self._rows = rows

    def collect(self) -> Iterator[Metric]:
        status = self._status()
        for row in self._rows:
            family = CounterMetricFamily if row.name.endswith("_total") else GaugeMetricFamily
            yield family(row.name, row.help, value=float(row.value(status)))
