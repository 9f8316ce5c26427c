"""Keeps websites from using a listener through their visitors' browsers.

Any page can make a browser send a request to an address that only the browser can reach, such as 127.0.0.1. CORS only
hides the response: a form or a `no-cors` fetch still writes, and a WebSocket also reads. So a request that another
origin caused is refused, unless `--cors` allows that origin. A page under a rebound name counts as another origin.

Browsers name the cause in headers that scripts cannot set. `Sec-Fetch-Site` survives a reverse proxy that replaces
`Host`, but is sent only to https and loopback URLs, and not with every WebSocket. `Origin` is sent with everything
except a GET or HEAD whose response another origin cannot read.

`browsers.py` has the stricter rules for connections with a client certificate.
"""

from __future__ import annotations

import re
from typing import Final
from urllib.parse import urlsplit

from trioetcd.frontend.http.browsers import BrowserPolicy
from trioetcd.frontend.http.handlers import Handler, InlineHandler
from trioetcd.frontend.http.hosts import Table
from trioetcd.frontend.http.response_headers import TEXT, Cors
from trioetcd.frontend.http.routes import Fixed
from trioetcd.net.http11 import Request
from trioetcd.net.http11.rebinding import may_be_browser, may_be_rebound
from trioetcd.util.host_names import to_dial

_HEALTH_PATHS: Final = ("/health", "/livez", "/readyz", "/proxy/health")
"""These change nothing and reveal no data, and some monitoring services pose as browsers."""
_LISTABLE: Final = re.compile(rb"https?://([\w.-]+|\[[0-9a-f:]+\])(:\d+)?")
_FOREIGN: Final = "a web page of another origin cannot use this server"
_REBOUND: Final = "a browser cannot use this server under an unknown host name without TLS, so use its IP address"


class OriginGuard:
    """Wraps the routing table of connections that have no client certificate."""

    def __init__(self, table: Table, policy: BrowserPolicy | None, *, is_secure: bool) -> None:
        """`policy` is None if the program has no `--cors`."""
        origins, hosts = (policy.origins, policy.hosts) if policy else ((), ())
        self._table = table
        self._has_flag = policy is not None
        self._cors = Cors(origins)
        self._hosts = frozenset(to_dial(host) for host in (*hosts, *(urlsplit(one).hostname or "" for one in origins)))
        self._is_secure = is_secure

    def find(self, request: Request) -> Handler:
        objection = self._objection(request)
        return self._table.find(request) if objection is None else self._refusal(request, objection)

    def find_inline_handler(self, request: Request) -> InlineHandler | None:
        return self._table.find_inline_handler(request) if self._objection(request) is None else None

    def _objection(self, request: Request) -> str | None:
        headers = request.headers
        origin, site = headers.get(b"origin"), headers.get(b"sec-fetch-site")
        if self._cors.allows_all or origin in self._cors.named or request.path.startswith(_HEALTH_PATHS):
            return None
        if site is not None:
            is_unreadable = origin is None and request.method in ("GET", "HEAD")  # such as a link
            return None if is_unreadable or site in (b"same-origin", b"none") else _FOREIGN
        if request.upgrade and not may_be_browser(request):
            return None  # WebSocket libraries invent an origin, and a page cannot change a handshake's headers
        host = headers.get(b"host", b"").lower()
        if origin == b"https://" + host:  # the name had a certificate, here or at a reverse proxy
            return None
        if origin is not None and (self._is_secure or origin != b"http://" + host):
            return _FOREIGN
        return _REBOUND if not self._is_secure and may_be_rebound(request, self._hosts) else None

    def _refusal(self, request: Request, text: str) -> Handler:
        if self._has_flag:
            own = b"http://" + request.headers.get(b"host", b"") if text is _REBOUND else b""
            origin = request.headers.get(b"origin", own).lower()
            if _LISTABLE.fullmatch(origin):
                text += f"; if you trust {origin.decode()}, start the server with --cors={origin.decode()}"
            else:
                text += "; this one cannot be listed, but every website is allowed with --cors='*'"
        return Fixed(Cors(()), 403, TEXT, f"{text}\n".encode())
