"""The version, health, metrics and debug endpoints."""

import json
import re
import zlib
from collections.abc import Awaitable, Callable
from typing import Final

from trioetcd.frontend.http.handlers import Handler
from trioetcd.frontend.http.health import LIVEZ, READYZ, ChecksPage, HealthPage, HealthResult
from trioetcd.frontend.http.response_headers import JSON, TEXT, Cors, Head
from trioetcd.frontend.member import FrontendMember
from trioetcd.metrics import CONTENT_TYPE
from trioetcd.net.http11 import HeaderList, Request, ServerConnection
from trioetcd.node.calls import CallContext
from trioetcd.scheduling.slicing.runner import run_slices

_PLAIN: Final[HeaderList] = ((b"Content-Type", b"text/plain; charset=utf-8"),)
_METRICS: Final[HeaderList] = ((b"Content-Type", CONTENT_TYPE),)
_EXPVAR: Final[HeaderList] = ((b"Content-Type", b"application/json; charset=utf-8"),)
_REPORT_COST: Final = 1024
"""Generating a page about the whole member, which takes a few milliseconds (`scheduling/fairness/flows.py`)."""
_ACCEPTS_GZIP: Final = re.compile(rb"(?:^|,)[ \t]*gzip[ \t]*(?:$|,|;[ \t]*q=(?:1|0\.0*[1-9]))", re.IGNORECASE)


class _Success:
    """Sends responses with status 200. As in etcd, only metrics are compressed, which takes about a millisecond."""

    def __init__(self, cors: Cors, fields: HeaderList) -> None:
        self._plain = Head(cors, 200, fields)
        self._compressed = Head(cors, 200, (*fields, (b"Content-Encoding", b"gzip"))) if fields == _METRICS else None

    async def send(self, connection: ServerConnection, request: Request, body: bytes) -> None:
        head = self._plain
        if self._compressed is not None and _ACCEPTS_GZIP.search(request.headers.get(b"accept-encoding", b"")):
            head, body = self._compressed, zlib.compress(body, level=1, wbits=16 + zlib.MAX_WBITS)
        await connection.respond_prepared(head.prepared(request.headers), body)


class Page:
    """An endpoint whose body is generated synchronously."""

    is_stream = False

    def __init__(self, cors: Cors, fields: HeaderList, body: Callable[[Request], bytes], *, cost: int = 0) -> None:
        self._ok = _Success(cors, fields)
        self._cost = cost
        self._body = body

    async def handle(self, connection: ServerConnection, request: Request, anonymous: CallContext) -> None:
        if self._cost:
            await anonymous.flow.wait_turn(self._cost)
        await self._ok.send(connection, request, self._body(request))


class TasksPage:
    """`/debug/tasks`, which has a line for each connection and stream."""

    is_stream = False

    def __init__(self, cors: Cors, member: FrontendMember) -> None:
        self._ok = _Success(cors, _PLAIN)
        self._member = member

    async def handle(self, connection: ServerConnection, request: Request, _: CallContext) -> None:
        body = await run_slices(self._member.debug_tasks(as_json="json" in request.query))
        await self._ok.send(connection, request, body)


class HealthHandler:
    """An endpoint that responds with 200 if the member is healthy and 503 otherwise."""

    is_stream = False

    def __init__(self, cors: Cors, fields: HeaderList, check: Callable[[str], Awaitable[HealthResult]]) -> None:
        self._ok = _Success(cors, fields)
        self._failed = Head(cors, 503, TEXT)
        self._check = check

    async def handle(self, connection: ServerConnection, request: Request, _: CallContext) -> None:
        result = await self._check(request.query)
        if result.ok:
            await self._ok.send(connection, request, result.body)
        else:
            await connection.respond_prepared(self._failed.prepared(request.headers), result.body)


def version_body(member: FrontendMember) -> bytes:
    """Return the `/version` response. It reports plain etcd versions, which clients use for feature detection."""
    return json.dumps(member.version()._asdict(), separators=(",", ":")).encode()


def vars_body(member: FrontendMember) -> bytes:
    """Return the `/debug/vars` response in the format of Go's expvar."""
    values = {name: json.dumps(value, separators=(",", ":")) for name, value in member.debug_vars().items()}
    rows = ",\n".join(f"{json.dumps(name)}: {value}" for name, value in values.items())
    return f"{{\n{rows}\n}}\n".encode()


def get_pages(member: FrontendMember, cors: Cors) -> dict[str, Handler]:
    """Return the GET-only endpoints by path."""
    checks = {"/livez": LIVEZ, "/readyz": READYZ}
    pages: dict[str, Handler] = {
        "/version": Page(cors, JSON, lambda _: version_body(member)),
        "/debug/vars": Page(cors, _EXPVAR, lambda _: vars_body(member)),
        "/debug/tasks": TasksPage(cors, member),
        "/health": HealthHandler(cors, _PLAIN, HealthPage(member).check),
    }
    for path, rows in checks.items():
        pages[path] = HealthHandler(cors, TEXT, ChecksPage(member, path, rows).check)
        for row in rows:
            pages[f"{path}/{row.name}"] = HealthHandler(cors, TEXT, ChecksPage(member, path, (row,)).check)
    return pages


def metrics_page(member: FrontendMember, cors: Cors) -> Page:
    """Return the `/metrics` endpoint, which accepts any method."""
    return Page(cors, _METRICS, lambda _: member.metrics_text(), cost=_REPORT_COST)
