"""A bounded cache of parsed request lines and headers.

Clients send identical headers repeatedly, so the raw bytes are a good cache key. Only keep-alive requests with a known
body length are cached.
"""

from __future__ import annotations

from typing import Final

from trioetcd.net.http11.messages import Request

HEADS_MAX: Final = 512
HEAD_BYTES_MAX: Final = 2048
HEAD_END: Final = b"\r\n\r\n"


class HeaderCache:
    """Maps raw header bytes to parsed requests without bodies. Shared by all connections of a listener."""

    def __init__(self) -> None:
        self._known: dict[bytes, Request] = {}
        self.find: Final = self._known.get
        """Looks up headers without the final `HEAD_END`. The result is shared; copy it with `Request.again`."""

    def get(self, head: bytes) -> Request | None:
        """Return a copy of the cached request, without a body, or None on a cache miss."""
        known = self.find(head.removesuffix(HEAD_END))
        return None if known is None else known.again(None)

    def learn(self, head: bytes, request: Request) -> None:
        """Cache the request, unless it needs special handling."""
        if (
            len(head) <= HEAD_BYTES_MAX
            and head.endswith(HEAD_END)
            and request.body_bytes is not None
            and request.method != "HEAD"  # responses to HEAD have no body
            and request.keep_alive
            and not request.version_1_0
            and request.headers.keys().isdisjoint((b"expect", b"upgrade"))
        ):
            if len(self._known) >= HEADS_MAX:
                self._known.clear()
            self._known[head.removesuffix(HEAD_END)] = request.again(b"")
