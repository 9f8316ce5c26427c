"""Addresses of a cluster, and the opening of connections to its members."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple
from urllib.parse import urlsplit

import trio

from trioetcd.client.tls import Tls
from trioetcd.sockets import LeanSocketStream, take_socket

if TYPE_CHECKING:
    from trioetcd.client.secure import SecureConnector


class Endpoint(NamedTuple):
    """The client URL of a member. That of a socket in the file system has its path as the host, and the port 0."""

    url: str
    host: str
    port: int
    tls: bool

    @property
    def authority(self) -> str:
        """The value of the Host header."""
        if self.is_path:
            return "localhost"
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{host}:{self.port}"

    @property
    def is_path(self) -> bool:
        """True if it is a socket in the file system."""
        return self.port == 0


OpenStream = Callable[[Endpoint], Awaitable[trio.abc.Stream]]
"""Opens a connection; raises OSError or trio.BrokenResourceError when it cannot. A simulation passes its own."""

_PORT: Final = 2379
_SCHEMES_OF_PATHS: Final = {"unix": False, "unixs": True}  # whether TLS is spoken there
_KEEPALIVE: Final = (("TCP_KEEPIDLE", 10), ("TCP_KEEPINTVL", 5), ("TCP_KEEPCNT", 3))


def parse_endpoint(text: str, *, scheme: str = "http") -> Endpoint:
    """`http://host:2379`, `https://...` or `host:2379`; port and `scheme` may be left out. Or `unix://path`, `unixs://`."""
    url = text if "://" in text else f"{scheme}://{text}"
    kind, _, path = url.partition("://")
    if kind in _SCHEMES_OF_PATHS and path:
        return Endpoint(url, path, 0, _SCHEMES_OF_PATHS[kind])
    expected = "expected http://HOST:PORT, https://HOST:PORT or HOST:PORT"
    try:
        parts = urlsplit(url)
        port = parts.port or _PORT
        host = parts.hostname or ("localhost" if parts.netloc.startswith(":") else "")  # as Go reads `:2379`
    except ValueError as error:
        raise ValueError(f"{text!r} is not an endpoint: {error}; {expected}") from error
    if parts.scheme not in ("http", "https") or not host or parts.path not in ("", "/"):
        raise ValueError(f"{text!r} is not an endpoint: {expected}")
    return Endpoint(url.rstrip("/"), host, port, parts.scheme == "https")


def parse_endpoints(texts: Sequence[str], *, scheme: str = "http") -> tuple[Endpoint, ...]:
    """Parse endpoints, of which there must be one at least."""
    if isinstance(texts, str) or not texts:
        raise ValueError(f"expected a list of endpoints such as ['http://127.0.0.1:2379'], not {texts!r}")
    return tuple(parse_endpoint(text, scheme=scheme) for text in texts)


def network(tls: Tls | ssl.SSLContext | None, *, has_grpc: bool) -> OpenStream:
    """Connections over TCP or to a path, with TLS where the endpoint says so. Raises ValueError for unusable files.

    With `has_grpc` they are for HTTP/2 alone: servers that are offered both may prefer HTTP/1.1. Opening one raises
    NoGrpc where the server refuses that.
    """

    def make_connector() -> SecureConnector:
        from trioetcd.client.secure import SecureConnector  # noqa: PLC0415 # most clients speak clear text

        return SecureConnector(tls, has_grpc=has_grpc)

    connector = None if tls is None else make_connector()

    async def open_stream(endpoint: Endpoint) -> trio.abc.Stream:
        if endpoint.is_path:
            sock = take_socket(await trio.open_unix_socket(endpoint.host))
        else:
            sock = take_socket(await trio.open_tcp_stream(endpoint.host, endpoint.port))
            _keep_alive(sock)
        if not endpoint.tls:
            return LeanSocketStream(sock)
        nonlocal connector
        connector = connector or make_connector()  # to load whom the system trusts takes a while
        return await connector.secure(sock, "localhost" if endpoint.is_path else endpoint.host)

    return open_stream


def _keep_alive(sock: socket.socket) -> None:
    """A watch may be silent for hours: let the kernel find out (in 25 s) when its server is gone."""
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in _KEEPALIVE:
        if hasattr(socket, name):  # they are not there on every system
            sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
