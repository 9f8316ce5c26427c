"""A bounded cache of parsed request lines and headers.

h11 needs about 50 µs for a request's headers, which is as much as the rest of a read. Clients send the same headers
repeatedly, except for the value of Content-Length, so the raw bytes around that value are a good cache key. Only
keep-alive requests with a known body length are cached.
"""

import re
from typing import Final

from trioetcd.net.http11.messages import Request

HEADS_MAX: Final = 512
HEAD_BYTES_MAX: Final = 2048
HEAD_END: Final = b"\r\n\r\n"

_LENGTH: Final = re.compile(rb"\r\n[Cc]ontent-[Ll]ength: ([0-9]{1,15})(?=\r\n|\Z)")

type _Key = bytes | tuple[bytes, bytes]


class HeaderCache:
    """Maps raw header bytes to parsed requests without bodies. Shared by all connections of a listener."""

    def __init__(self) -> None:
        self._known: dict[_Key, Request] = {}

    def find(self, head: bytes) -> tuple[Request, int] | None:
        """Look up headers without the final `HEAD_END`, and return the request and the length of its body.

        The request is shared, and its own `body_bytes` is meaningless. Copy it with `Request.again`.
        """
        key, body_bytes = _split(head)
        known = self._known.get(key)
        return None if known is None else (known, body_bytes)

    def learn(self, head: bytes, request: Request) -> None:
        """Cache the request, unless it needs special handling."""
        if len(head) > HEAD_BYTES_MAX or not head.endswith(HEAD_END):
            return
        key, body_bytes = _split(head.removesuffix(HEAD_END))
        if (
            request.body_bytes == body_bytes
            and head.lower().count(b"\ncontent-length") <= 1  # a second value would have to match the first
            and request.method != "HEAD"  # responses to HEAD have no body
            and request.keep_alive
            and not request.version_1_0
            and request.headers.keys().isdisjoint((b"expect", b"upgrade"))
        ):
            if len(self._known) >= HEADS_MAX:
                self._known.clear()
            self._known[key] = request.again(0, b"")


def _split(head: bytes) -> tuple[_Key, int]:
    length = _LENGTH.search(head)
    return (head, 0) if length is None else ((head[: length.start(1)], head[length.end(1) :]), int(length[1]))
