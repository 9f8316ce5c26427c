"""Answers health probes while a member waits to be replaced, so that its supervisor does not kill it."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from typing import Final

import trio

from trioetcd.client.blocks import beside
from trioetcd.config import MemberConfig
from trioetcd.frontend.clients import METRICS_CONNECTIONS_MAX
from trioetcd.frontend.http.health import HealthResult
from trioetcd.frontend.http.pages import HealthHandler
from trioetcd.frontend.http.response_headers import TEXT, Cors
from trioetcd.frontend.http.routes import Route, Routes
from trioetcd.frontend.listener import ClientListener
from trioetcd.node.environment import Environment, listening

_RESULTS: Final = {
    "/livez": HealthResult(ok=True, body=b"ok\n"),
    "/readyz": HealthResult(ok=False, body=b"[-]data failed: this member is waiting to be replaced\n\n"),
    "/health": HealthResult(ok=False, body=b'{"health":"false","reason":"WAITING TO BE REPLACED"}\n'),
}


@asynccontextmanager
async def answering_probes(config: MemberConfig, environment: Environment) -> AsyncIterator[None]:
    """Report at `--listen-metrics-urls` that the member is alive but not ready, for the duration of the block."""
    cors, get = Cors(()), frozenset({"GET"})
    pages = {path: Route(HealthHandler(cors, TEXT, partial(_check, path)), get, b"GET") for path in _RESULTS}
    async with listening(environment.network, config.listen_metrics_urls) as listeners:
        listener = ClientListener(
            listeners=listeners,
            routes=Routes(pages, cors=cors, has_gateway=False),
            log=environment.log,
            connections_max=METRICS_CONNECTIONS_MAX,
            name="metrics",
            isolates_errors=environment.contains_defects,
        )
        async with beside(listener.run):
            yield


async def _check(path: str, _query: str) -> HealthResult:
    await trio.lowlevel.checkpoint()
    return _RESULTS[path]
