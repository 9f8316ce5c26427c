"""Listening and dialing over TCP and Unix sockets, with optional TLS."""

import errno
import socket
from collections.abc import Sequence
from typing import Any, Final
from urllib.parse import urlsplit

import trio

from trioetcd.config import SCHEMES_OF_PATHS, SCHEMES_OF_TLS, Url, parse_url
from trioetcd.net.sockets import LeanSocketStream, connect
from trioetcd.net.tls.client import TlsClient
from trioetcd.net.tls.listener import TlsListener
from trioetcd.net.tls.server import TlsServer
from trioetcd.production.unix_socket import UnixListener
from trioetcd.util.host_names import to_dial

type Listener = trio.abc.Listener[trio.SocketStream]

_BACKLOG: Final = 65_535
"""The kernel caps this at its configured maximum."""
_IN_USE_REMEDY = "; stop the program that listens there, which `ss -lnp` shows on Linux, or choose another address"


class TcpNetwork:
    """Listens on TCP and Unix sockets. https and unixs URLs require `tls`."""

    def __init__(self, *, tls: TlsServer | None = None, shares_ports: bool = False) -> None:
        """`shares_ports` sets SO_REUSEPORT on the listening sockets."""
        self._tls = tls
        self._shares_ports = shares_ports

    async def listen(self, urls: Sequence[Url]) -> Sequence[Listener]:
        """Listen on each distinct address in `urls`. Raises `OSError`, naming the URL, if binding fails.

        As in etcd, `localhost` means only 127.0.0.1. `0.0.0.0` and `[::]` both listen on IPv4 and IPv6. An http URL and
        an https URL may share an address.
        """
        listeners: list[Listener] = []
        taken: set[tuple[str, int]] = set()
        for url in urls:
            if url.place in taken:
                continue
            if not url.has_any_port:
                taken.add(url.place)
            try:
                found = await _listen(url, shares_ports=self._shares_ports)
            except OSError as error:
                for listener in listeners:
                    await listener.aclose()
                remedy = _IN_USE_REMEDY if error.errno == errno.EADDRINUSE else ""
                raise OSError(error.errno, f"listen {url}: {error.strerror or error}{remedy}") from error
            same = [url] if url.has_any_port else [other for other in urls if other.place == url.place]
            listeners += self._secured(found, same)
        return listeners

    def _secured(self, listeners: Sequence[Listener], urls: Sequence[Url]) -> Sequence[Listener]:
        """Wrap an address's listeners in TLS if any of its URLs requires it."""
        if not any(url.is_secure for url in urls):
            return listeners
        assert self._tls is not None, "the configuration has certificates for secure URLs"
        accepts_plaintext = not all(url.is_secure for url in urls)
        return [TlsListener(listener, self._tls, accepts_plaintext=accepts_plaintext) for listener in listeners]


async def _listen(url: Url, *, shares_ports: bool) -> Sequence[Listener]:
    if url.is_path:
        if not hasattr(socket, "AF_UNIX"):
            raise OSError(errno.EAFNOSUPPORT, "Python has no Unix sockets on Windows; use a TCP address")
        return [UnixListener(url.host, backlog=_BACKLOG)]
    if (url.is_unspecified or not url.host) and socket.has_dualstack_ipv6():
        # Trio would open one socket per address family, which gives two different ports for port 0.
        return [_listen_at(("::", url.port), socket.AF_INET6, shares_ports=shares_ports, dualstack_ipv6=True)]
    host = url.comparable[1] if url.is_bindable else to_dial(url.host) or None
    if shares_ports:  # only a full socket address has a zone
        (family, *_, address), *_ = await trio.socket.getaddrinfo(host, url.port, type=socket.SOCK_STREAM)
        return [_listen_at(address, family, shares_ports=True)]
    return await trio.open_tcp_listeners(url.port, host=host)


def _listen_at(
    address: tuple[Any, ...], family: socket.AddressFamily, *, shares_ports: bool, dualstack_ipv6: bool = False
) -> trio.SocketListener:
    sock = socket.create_server(
        address, family=family, backlog=_BACKLOG, reuse_port=shares_ports, dualstack_ipv6=dualstack_ipv6
    )
    sock.setblocking(False)
    return trio.SocketListener(trio.socket.from_stdlib_socket(sock))


class TcpDialer:
    """Connects to http and unix URLs, and also to https and unixs URLs if `tls` is given."""

    def __init__(self, *, tls: TlsClient | None = None) -> None:
        self._tls = tls

    async def dial(self, url: str) -> trio.abc.Stream:
        """Connect to `url`. The caller is responsible for the timeout.

        Raises `OSError` on failure, including for an invalid URL. The error is `ConnectionRefusedError` if all of the
        host's addresses refuse the connection.
        """
        try:
            return await self._dial(url)
        except ValueError as error:  # an invalid URL or port
            raise OSError(f"{url!r:.100} cannot be dialed: {error}") from error

    async def _dial(self, url: str) -> trio.abc.Stream:
        parts = urlsplit(url)
        is_secure = parts.scheme in SCHEMES_OF_TLS
        if is_secure and self._tls is None:
            raise OSError(f"{url} needs TLS; add --peer-trusted-ca-file, and a client certificate if peers require one")
        if parts.scheme in SCHEMES_OF_PATHS:
            host = "localhost"
            stream = await trio.open_unix_socket(parse_url(url).host)
        elif parts.hostname:
            host = to_dial(parts.hostname)
            stream = await connect(host, parts.port or (443 if is_secure else 80))
        else:
            raise OSError(f"{url!r} has no host to dial")
        if is_secure and self._tls is not None:
            return await self._tls.secure(stream, host=host)
        return LeanSocketStream.take_over(stream)
