"""Pre-encoded response headers, including the CORS headers that etcd adds to every response."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from trioetcd.net.http11 import HeaderList, Headers, prepare_head

TEXT: Final[HeaderList] = ((b"Content-Type", b"text/plain; charset=utf-8"), (b"X-Content-Type-Options", b"nosniff"))
JSON: Final[HeaderList] = ((b"Content-Type", b"application/json"),)
GRPC_JSON: Final[HeaderList] = (*JSON, (b"Grpc-Metadata-Content-Type", b"application/grpc"))


class Cors:
    """The origins allowed by `--cors`."""

    def __init__(self, origins: Collection[str] = ("*",)) -> None:
        self._origins = frozenset(origin.encode() for origin in origins)
        self.allows_all = b"*" in self._origins

    def fields(self, request_headers: Headers) -> HeaderList:
        """Return the CORS headers for a response, or no headers if the origin is not allowed."""
        origin = b"*" if self.allows_all else request_headers.get(b"origin", b"")
        if origin not in self._origins:
            return ()
        return (
            (b"Access-Control-Allow-Headers", b"accept, content-type, authorization"),
            (b"Access-Control-Allow-Methods", b"POST, GET, OPTIONS, PUT, DELETE"),
            (b"Access-Control-Allow-Origin", origin),
        )


class Head:
    """The status and headers for one kind of response. They are encoded only once if all origins are allowed."""

    __slots__ = ("_cors", "_fields", "_for_all", "_status")

    def __init__(self, cors: Cors, status: int, fields: HeaderList) -> None:
        self._cors = cors
        self._status = status
        self._fields = fields
        self._for_all = prepare_head(status, (*cors.fields({}), *fields)) if cors.allows_all else None

    def prepared(self, request_headers: Headers) -> bytes:
        """Return the encoded status line and headers for `ServerConnection.respond_prepared`."""
        if self._for_all is not None:
            return self._for_all
        return prepare_head(self._status, self.fields(request_headers))

    def fields(self, request_headers: Headers) -> HeaderList:
        """Return the response headers, including those for CORS."""
        return (*self._cors.fields(request_headers), *self._fields)
