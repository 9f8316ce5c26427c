"""`GET /clients`: the table of this member's clients as JSON. With authentication, only root may read it."""

from __future__ import annotations

from typing import Final

from trioetcd.api.errors import ApiError
from trioetcd.api.json_codec import encode_unary_error
from trioetcd.frontend.http.response_headers import JSON, Cors
from trioetcd.frontend.http.routes import Route
from trioetcd.frontend.http.unary import ErrorHeaders
from trioetcd.frontend.metadata import call_context
from trioetcd.net.http11 import Request, ServerConnection, prepare_head
from trioetcd.node.calls import CallContext
from trioetcd.node.monitoring.client_table import ClientTable
from trioetcd.util import json_text

_PATH: Final = "/clients"


class _ClientPage:
    is_stream = False

    def __init__(self, table: ClientTable) -> None:
        self._table = table
        self._ok = prepare_head(200, (*JSON, (b"Cache-Control", b"no-store"), (b"X-Content-Type-Options", b"nosniff")))
        self._errors = ErrorHeaders(Cors(()))

    async def handle(self, connection: ServerConnection, request: Request, anonymous: CallContext) -> None:
        # Root may have only a certificate. In a browser, `--ui-cert-auth` decides whether that counts (`browsers.py`).
        if b"sec-fetch-site" not in request.headers:
            anonymous = anonymous._replace(certificate_user=anonymous.http_certificate_user)
        try:
            table = await self._table.get(call_context(request.headers, anonymous))
        except ApiError as error:
            head = self._errors.of(error).prepared(request.headers)
            await connection.respond_prepared(head, encode_unary_error(error))
        else:
            await connection.respond_prepared(self._ok, json_text.dumps(table))


def client_routes(table: ClientTable) -> dict[str, Route]:
    return {_PATH: Route(_ClientPage(table), frozenset({"GET"}), b"GET")}
