"""Tunnels connections through the proxy in `HTTPS_PROXY`, with HTTP's CONNECT method.

The rules are those of Go's gRPC client, and so of etcdctl. `HTTPS_PROXY` also applies to endpoints without TLS, the
connection to the proxy is plaintext, and its default port is 443. Loopback is never proxied. `NO_PROXY` lists:

    *                           every host
    10.0.0.7, 10.0.0.0/8        endpoints that are given as such an address; names are not resolved
    example.com                 that name and its subdomains
    .example.com, *.example.com only the subdomains
    HOST:PORT                   only that port
"""

import re
from base64 import b64encode
from collections.abc import Awaitable, Callable
from ipaddress import IPv4Address, IPv6Address, ip_network
from typing import Final
from urllib.parse import unquote_to_bytes, urlsplit

import trio

from trioetcd.util.host_names import address_of, canonical, to_dial, with_port, without_zone

_PORT: Final = 443
_HEAD_BYTES_MAX: Final = 16_384
_WITH_PORT: Final = re.compile(r"(?:\[(.*)\]|([^:]*)):(\d*)")


class HttpProxy:
    def __init__(self, url: str, no_proxy: str) -> None:
        self._url = url if "://" in url else f"http://{url}"
        self._exceptions = [entry.strip().lower() for entry in no_proxy.split(",") if entry.strip()]

    def applies_to(self, host: str, port: int) -> bool:
        address = address_of(host)
        if canonical(host) == "localhost" or (address is not None and address.is_loopback):
            return False
        return not any(_matches(entry, address or host, port) for entry in self._exceptions)

    async def tunnel(
        self, host: str, port: int, connect: Callable[[str, int], Awaitable[trio.SocketStream]]
    ) -> trio.SocketStream:
        """Raises a plain OSError, because `ConnectionRefusedError` would prove that the member is down."""
        proxy_host, proxy_port, login = self._parse()
        target = with_port(without_zone(host), port)
        try:
            stream = await connect(proxy_host, proxy_port)
            try:
                await stream.send_all(f"CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n{login}\r\n".encode())
                await _expect_tunnel(stream)
            except BaseException:
                stream.socket.close()
                raise
        except (OSError, trio.BrokenResourceError) as error:
            reason = str(error)
        else:
            return stream
        raise OSError(f"the proxy {proxy_host}:{proxy_port} (HTTPS_PROXY) failed: {reason}")

    def _parse(self) -> tuple[str, int, str]:
        """A bad URL is no error until an endpoint needs it. The message omits it, because it may hold a password."""
        expected = "HTTPS_PROXY is not usable: expected http://[USER:PASSWORD@]HOST:PORT"
        try:
            parts = urlsplit(self._url)
            port = parts.port or _PORT
        except ValueError:
            raise OSError(expected) from None
        # Go also speaks plaintext to an https URL. That is harmless, unless it exposes a password.
        if not parts.hostname or parts.scheme not in (("http",) if parts.username else ("http", "https")):
            raise OSError(expected)
        if not parts.username:
            return to_dial(parts.hostname), port, ""
        credentials = b64encode(unquote_to_bytes(f"{parts.username}:{parts.password or ''}")).decode()
        return to_dial(parts.hostname), port, f"Proxy-Authorization: Basic {credentials}\r\n"


async def _expect_tunnel(stream: trio.SocketStream) -> None:
    """Read byte by byte, because the member's first bytes may directly follow the response."""
    head = bytearray()
    while not head.endswith((b"\r\n\r\n", b"\n\n")):
        if len(head) == _HEAD_BYTES_MAX or not (byte := await stream.receive_some(1)):
            raise OSError("it sent no HTTP response")
        head += byte
    status = head.splitlines()[0].decode("latin-1")
    if not re.match(r"HTTP/1\.[01] 2\d\d\b", status):
        raise OSError(f"it responded with {status[:200]!r}")


def _matches(entry: str, host: IPv4Address | IPv6Address | str, port: int) -> bool:
    if entry == "*":
        return True
    if found := _WITH_PORT.fullmatch(entry):
        if found[3] not in ("", str(port)):
            return False
        entry = found[1] or found[2] or ""
    if isinstance(host, str):
        domain = entry[1:] if entry.startswith("*.") else entry
        domain = ".".join(map(to_dial, domain.split(".")))  # IDNA rejects a leading dot
        return bool(domain) and (host == domain or host.endswith(f".{domain.removeprefix('.')}"))
    try:
        return host in ip_network(entry, strict=False)
    except ValueError:  # the entry is a name
        return False
