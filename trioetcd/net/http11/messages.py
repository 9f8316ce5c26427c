"""HTTP/1.1 request and response types, limits and errors."""

from collections.abc import Awaitable, Sequence
from http import HTTPStatus
from typing import Final, NamedTuple, Protocol

from trioetcd.util.buffer_memory import BufferMemory

type HeaderList = Sequence[tuple[bytes, bytes]]
type Headers = dict[bytes, bytes]
"""Headers by lowercase name. Repeated headers are joined with `, ` (RFC 9110 section 5.3)."""

RECEIVE_BYTES: Final = 65_536
"""The maximum size of one read."""

REASONS: Final[dict[int, bytes]] = {status.value: status.phrase.encode("ascii") for status in HTTPStatus}


class Limits(NamedTuple):
    """The limits of one connection. Times are in seconds, sizes in bytes."""

    head_bytes_max: int = 1_052_672  # request line and headers; same as Go
    head_seconds: float = 10.0  # header timeout, from the first byte (or from accept, for the first request)
    idle_seconds: float = 300.0  # between requests
    body_bytes_per_second_min: int = 1_024  # slower uploads are rejected
    unread_bytes_max: int = 262_144  # a larger unread body closes the connection
    buffers: BufferMemory = BufferMemory()  # limits the bodies that all connections are receiving


class HttpError(Exception):
    """The remote side violated HTTP/1.1 or disconnected in the middle of a message."""


class BadRequest(HttpError):
    """The client violated the protocol. The server responds with `status` and closes the connection.

    `body` defaults to the status text followed by `reason`.
    """

    def __init__(self, status: int, reason: str = "", *, body: str | None = None) -> None:
        self.status = status
        self.reason = reason
        phrase = REASONS[status].decode()
        self.text = f"{status} {phrase}: {reason}" if reason else f"{status} {phrase}"
        self.body = self.text if body is None else body
        super().__init__(self.text)


class BodyDiscarded(BadRequest):
    """A body of `size` bytes did not fit into the memory. It has been read, so the connection can be reused."""

    def __init__(self, size: int) -> None:
        super().__init__(429)
        self.size = size


class NotHttp(HttpError):
    """The client does not speak HTTP/1. The connection is closed without a response."""


class BadBody(HttpError):
    """A request body is malformed or truncated. The connection cannot be reused."""


class BodyTooLarge(HttpError):
    """A body exceeds the size limit. `size` is the declared length, or the number of bytes received so far."""

    def __init__(self, *, size: int, limit: int) -> None:
        self.size = size
        self.limit = limit
        super().__init__(f"a request body of {size} bytes exceeds the limit of {limit} bytes")


class ClientGone(HttpError):
    """The client closed its side in the middle of a request."""


class BadResponse(HttpError):
    """The server violated the protocol, or its response exceeds the size limit."""


class ServerGone(HttpError):
    """The server closed the connection before completing its response."""


class StartedCall(Protocol):
    """A call that started inline, and whose response takes long to produce."""

    def resume(self) -> Awaitable[object]: ...

    def abandon(self) -> None:
        """Discard the call, unless it was resumed, because the connection is closing."""


class Request:
    """A request, with as much of its body as has arrived.

    `body` is set if the entire body arrived with the headers, as it usually does. Otherwise it is None; use
    `ServerConnection.read_body` or `read_chunk`.
    """

    __slots__ = (
        "body",
        "body_bytes",
        "complete",
        "continue_sent",
        "headers",
        "keep_alive",
        "method",
        "parts",
        "route",
        "started_call",
        "target",
        "upgrade",
        "version_1_0",
    )

    def __init__(
        self,
        *,
        method: str,
        target: str,
        headers: Headers,
        keep_alive: bool,
        version_1_0: bool = False,
        upgrade: bool = False,
        body_bytes: int | None = 0,
    ) -> None:
        self.method = method
        self.target = target
        self.headers = headers
        self.keep_alive = keep_alive
        self.version_1_0 = version_1_0
        self.upgrade = upgrade  # a WebSocket handshake, which is the connection's last request
        self.body_bytes = body_bytes  # Content-Length, or None for a chunked body
        self.body: bytes | None = None
        self.parts: list[bytes] = []  # unconsumed body data, from at most one read
        self.complete = False  # the last byte of the body has arrived
        self.continue_sent = False
        self.started_call: StartedCall | None = None  # for the connection's task to finish
        self.route: object = None  # the application's, derived only from the request line and headers

    def again(self, body_bytes: int, body: bytes | None = None) -> Request:
        """Return a copy with a different body, if it has arrived. The headers are shared and must not be modified."""
        request = Request.__new__(Request)
        request.method = self.method
        request.target = self.target
        request.headers = self.headers
        request.keep_alive = self.keep_alive
        request.version_1_0 = self.version_1_0
        request.upgrade = self.upgrade
        request.body_bytes = body_bytes
        request.body = body
        request.parts = []
        request.complete = body is not None
        request.continue_sent = False
        request.started_call = None
        request.route = None
        return request

    def take_parts(self) -> bytes:
        """Remove and return the buffered body data."""
        data = b"".join(self.parts)
        self.parts.clear()
        return data

    @property
    def path(self) -> str:
        """The path component of the target, still percent-encoded."""
        path = self.target.partition("?")[0]
        if path.startswith("/"):
            return path
        _, scheme, rest = path.partition("://")
        return "/" + rest.partition("/")[2] if scheme else path

    @property
    def query(self) -> str:
        """The query string, which may be empty."""
        return self.target.partition("?")[2]

    @property
    def expects_continue(self) -> bool:
        """True if the client waits for `100 Continue` before it sends its body."""
        expected = self.headers.get(b"expect", b"").lower()
        return b"100-continue" in expected and self.body_bytes != 0 and not self.version_1_0

    def head_bytes(self) -> bytes:
        """Serialize the request line and headers for the WebSocket library, which parses them itself."""
        fields = b"".join(b"%b: %b\r\n" % item for item in self.headers.items())
        return b"%b %b HTTP/1.1\r\n%b\r\n" % (self.method.encode(), self.target.encode("latin-1"), fields)

    def __repr__(self) -> str:
        return f"<Request {self.method} {self.target}>"


class Response(NamedTuple):
    """A complete response received by a client."""

    status: int
    headers: Headers
    body: bytes


def join_headers(pairs: HeaderList) -> Headers:
    """Index headers by lowercase name, joining repeated values."""
    headers: Headers = {}
    for name, value in pairs:
        name = name.lower()
        headers[name] = headers[name] + b", " + value if name in headers else value
    return headers
