"""Pre-encoded response headers, including the CORS headers that etcd adds to every response."""

from collections.abc import Collection
from typing import Final

from trioetcd.net.http11 import HeaderList, Headers, prepare_head

TEXT: Final[HeaderList] = ((b"Content-Type", b"text/plain; charset=utf-8"), (b"X-Content-Type-Options", b"nosniff"))
JSON: Final[HeaderList] = ((b"Content-Type", b"application/json"),)
GRPC_JSON: Final[HeaderList] = (*JSON, (b"Grpc-Metadata-Content-Type", b"application/grpc"))
UNBUFFERED: Final[HeaderList] = ((b"X-Accel-Buffering", b"no"),)
"""For streams. By default, nginx holds a response back until its buffer is full."""
_ALLOWED: Final[HeaderList] = (
    (b"Access-Control-Allow-Headers", b"accept, content-type, authorization"),
    (b"Access-Control-Allow-Methods", b"POST, GET, OPTIONS, PUT, DELETE"),
)
_FOR_ALL: Final[HeaderList] = (*_ALLOWED, (b"Access-Control-Allow-Origin", b"*"))


class Cors:
    """The origins allowed by `--cors`.

    Only an origin that is listed by name may send credentials, such as a client certificate. Without that permission,
    a browser would still send a simple request, and hide only its response.
    """

    def __init__(self, origins: Collection[str] = ("*",)) -> None:
        self.named: Final = frozenset(_as_browsers_send(origin) for origin in origins if origin != "*")
        self.allows_all: Final = "*" in origins

    def fields(self, request_headers: Headers) -> HeaderList:
        """Return the CORS headers for a response, or no headers if the origin is not allowed."""
        origin = request_headers.get(b"origin", b"")
        if origin in self.named:
            credentials = (b"Access-Control-Allow-Credentials", b"true")
            return (*_ALLOWED, (b"Access-Control-Allow-Origin", origin), credentials, (b"Vary", b"Origin"))
        return _FOR_ALL if self.allows_all else ()


def _as_browsers_send(origin: str) -> bytes:
    """Browsers use lowercase and omit the default port, which etcd's flag requires."""
    origin = origin.lower()
    return origin.removesuffix(":443" if origin.startswith("https:") else ":80").encode()


class Head:
    """The status and headers for one kind of response. They are encoded only once if no origin is named."""

    __slots__ = ("_cors", "_fields", "_for_all", "_status")

    def __init__(self, cors: Cors, status: int, fields: HeaderList) -> None:
        self._cors = cors
        self._status = status
        self._fields = fields
        self._for_all = None if cors.named else prepare_head(status, self.fields({}))

    def prepared(self, request_headers: Headers) -> bytes:
        """Return the encoded status line and headers for `ServerConnection.respond_prepared`."""
        if self._for_all is not None:
            return self._for_all
        return prepare_head(self._status, self.fields(request_headers))

    def fields(self, request_headers: Headers) -> HeaderList:
        """Return the response headers, including those for CORS."""
        return (*self._cors.fields(request_headers), *self._fields)
