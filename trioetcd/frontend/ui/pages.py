"""Serves the dashboard's static files, the cluster overview and the queries."""

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from importlib.resources import files
from typing import Any, Final, NamedTuple

from trioetcd.api.errors import ApiError
from trioetcd.api.json_codec import encode_unary_error
from trioetcd.frontend.http.response_headers import JSON, TEXT, Cors
from trioetcd.frontend.http.routes import Fixed, Route
from trioetcd.frontend.http.unary import ErrorHeaders
from trioetcd.frontend.metadata import call_context
from trioetcd.frontend.ui.queries import read_deletions, serve_query
from trioetcd.frontend.ui.recipes import read_labels, read_states, search
from trioetcd.net.http11 import HeaderList, Request, ServerConnection, prepare_head
from trioetcd.node.calls import CallContext
from trioetcd.node.monitoring.member_view import MemberView
from trioetcd.util import json_text

PATH: Final = "/ui/"
_GET: Final = frozenset({"GET"})
_POST: Final = frozenset({"POST"})
_QUERIES: Final = {"deletions": read_deletions, "search": search, "states": read_states, "labels": read_labels}
_TYPES: Final = {
    ".html": b"text/html; charset=utf-8",
    ".css": b"text/css; charset=utf-8",
    ".js": b"text/javascript; charset=utf-8",
    ".svg": b"image/svg+xml",
}
_POLICY: Final = (
    b"default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
    b"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'"
)
_SECURITY_HEADERS: Final[HeaderList] = (
    (b"Content-Security-Policy", _POLICY),
    (b"X-Content-Type-Options", b"nosniff"),
    (b"Referrer-Policy", b"no-referrer"),
    (b"Cache-Control", b"no-cache"),
)

type GetOverview = Callable[[CallContext], Awaitable[Mapping[str, Any]]]


class _File(NamedTuple):
    head: bytes
    body: bytes


class StaticFiles:
    """Serves the files under `/ui/` from memory."""

    is_stream = False

    def __init__(self) -> None:
        self._files = {PATH + name: _load(name, body) for name, body in _BODIES.items()}
        self._files[PATH] = self._files[PATH + "index.html"]
        self._not_found = prepare_head(404, TEXT)

    async def handle(self, connection: ServerConnection, request: Request, _: CallContext) -> None:
        file = self._files.get(request.path)
        if file is None:
            await connection.respond_prepared(self._not_found, b"404 page not found\n")
        else:
            await connection.respond_prepared(file.head, file.body)


class JsonPage:
    """Serves the result of `read` as JSON. That function checks the caller's permissions."""

    is_stream = False

    def __init__(self, read: Callable[[ServerConnection, CallContext], Awaitable[object]]) -> None:
        self._read = read
        self._ok = prepare_head(200, (*JSON, *_SECURITY_HEADERS))
        self._errors = ErrorHeaders(Cors(()))

    async def handle(self, connection: ServerConnection, request: Request, anonymous: CallContext) -> None:
        try:
            result = await self._read(connection, call_context(request.headers, anonymous))
        except ApiError as error:
            head = self._errors.of(error).prepared(request.headers)
            await connection.respond_prepared(head, encode_unary_error(error))
        else:
            await connection.respond_prepared(self._ok, json_text.dumps(result))


def ui_routes(*, overview: GetOverview, member: MemberView) -> dict[str, Route]:
    # The router's own redirect is absolute, so it would drop the path prefix of a reverse proxy.
    redirect = Fixed(Cors(()), 307, ((b"Location", b"ui/"),), b"")
    return {
        PATH.removesuffix("/"): Route(redirect, frozenset()),
        PATH: Route(StaticFiles(), _GET, b"GET"),
        PATH + "overview": Route(JsonPage(lambda _, context: overview(context)), _GET, b"GET"),
        **{
            PATH + name: Route(JsonPage(partial(serve_query, read, member)), _POST, b"POST")
            for name, read in _QUERIES.items()
        },
    }


def _load(name: str, body: bytes) -> _File:
    return _File(prepare_head(200, ((b"Content-Type", _TYPES[_suffix(name)]), *_SECURITY_HEADERS)), body)


def _suffix(name: str) -> str:
    return name[name.rfind(".") :]


_BODIES: Final = {
    file.name: file.read_bytes()
    for file in files(__package__).joinpath("static").iterdir()
    if _suffix(file.name) in _TYPES
}
"""Read on import, like code, because a member uses only the file system of its `Environment`."""
