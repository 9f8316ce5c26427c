"""Keeps other websites from using a client certificate that is installed in a browser.

A browser presents its certificate for every request to this listener, whichever page caused the request. CORS does not
prevent that: it hides responses, but a form or a `no-cors` fetch still writes, and a WebSocket also reads. So on a
connection with a client certificate, a request that another origin caused is refused. That includes preflights, which
keeps scripts from making gRPC calls.

Browsers name the cause in headers that scripts cannot set: `Sec-Fetch-Site`, or only `Origin` for some WebSockets and
in old browsers. Other clients send neither header, and are not affected.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final, NamedTuple

from trioetcd.frontend.handlers import Handler, InlineHandler
from trioetcd.frontend.hosts import Table
from trioetcd.frontend.response_headers import TEXT, Cors
from trioetcd.frontend.routes import Fixed
from trioetcd.net.http11 import Request, ServerConnection
from trioetcd.node.calls import CallContext

_REFUSAL: Final = "a page of another origin cannot use a client certificate, unless --cors lists that origin\n"


class BrowserPolicy(NamedTuple):
    """What browsers may do with a client certificate.

    Attributes:
        origins: The other origins that may send requests. `*` matches none, because it is the default of `--cors`.
        identifies_users: Whether the certificate identifies the user in requests from this listener's own pages.
    """

    origins: Collection[str] = ()
    identifies_users: bool = False


class BrowserGuard:
    """Wraps the routing table of connections that have a client certificate."""

    def __init__(self, table: Table, policy: BrowserPolicy) -> None:
        self._table = table
        self._origins = Cors(policy.origins).named
        self._identifies_users = policy.identifies_users
        self._refusal = Fixed(Cors(()), 403, TEXT, _REFUSAL.encode())

    def find(self, request: Request) -> Handler:
        if not self._admits(request):
            return self._refusal
        handler = self._table.find(request)
        return _AsCertificateUser(handler) if self._identifies_user(request) else handler

    def find_inline_handler(self, request: Request) -> InlineHandler | None:
        is_ordinary = self._admits(request) and not self._identifies_user(request)
        return self._table.find_inline_handler(request) if is_ordinary else None

    def _admits(self, request: Request) -> bool:
        headers = request.headers
        site, origin = headers.get(b"sec-fetch-site"), headers.get(b"origin")
        if origin in self._origins:
            return True
        if site is None:
            return origin is None or origin == b"https://" + headers.get(b"host", b"")
        is_link = request.method == "GET" and headers.get(b"sec-fetch-dest") == b"document"
        return site in (b"same-origin", b"none") or is_link

    def _identifies_user(self, request: Request) -> bool:
        return self._identifies_users and request.headers.get(b"sec-fetch-site") == b"same-origin"


class _AsCertificateUser:
    """Serves a request as the certificate's user, unless it has a token."""

    def __init__(self, handler: Handler) -> None:
        self._handler = handler
        self.is_stream = handler.is_stream

    async def handle(self, connection: ServerConnection, request: Request, anonymous: CallContext) -> None:
        caller = anonymous._replace(certificate_user=anonymous.http_certificate_user)
        await self._handler.handle(connection, request, caller)
