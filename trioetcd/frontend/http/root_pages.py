"""JSON pages that only root may read once authentication is on, such as the table of a member's clients."""

from collections.abc import Awaitable, Callable

from trioetcd.api.errors import ApiError
from trioetcd.api.json_codec import encode_unary_error
from trioetcd.frontend.http.response_headers import JSON, Cors
from trioetcd.frontend.http.routes import Route
from trioetcd.frontend.http.unary import ErrorHeaders
from trioetcd.frontend.metadata import call_context
from trioetcd.net.http11 import Request, ServerConnection, prepare_head
from trioetcd.node.auth.authenticator import Authenticator
from trioetcd.node.calls import CallContext
from trioetcd.util import json_text


class _RootPage:
    is_stream = False

    def __init__(self, authenticator: Authenticator, read: Callable[[], Awaitable[object]]) -> None:
        self._authenticator = authenticator
        self._read = read
        self._ok = prepare_head(200, (*JSON, (b"Cache-Control", b"no-store"), (b"X-Content-Type-Options", b"nosniff")))
        self._errors = ErrorHeaders(Cors(()))

    async def handle(self, connection: ServerConnection, request: Request, anonymous: CallContext) -> None:
        # Root may have only a certificate. In a browser, `--ui-cert-auth` decides whether that counts (`browsers.py`).
        if b"sec-fetch-site" not in request.headers:
            anonymous = anonymous._replace(certificate_user=anonymous.http_certificate_user)
        try:
            context = call_context(request.headers, anonymous)
            await self._authenticator.wait_known(context)
            self._authenticator.check_root(context)
        except ApiError as error:
            head = self._errors.of(error).prepared(request.headers)
            await connection.respond_prepared(head, encode_unary_error(error))
        else:
            await connection.respond_prepared(self._ok, json_text.dumps(await self._read()))


def root_route(authenticator: Authenticator, read: Callable[[], Awaitable[object]]) -> Route:
    return Route(_RootPage(authenticator, read), frozenset({"GET"}), b"GET")
