"""Hostname resolution using the system resolver."""

from __future__ import annotations

import socket

import trio


async def resolve(host: str) -> frozenset[str]:
    """Return a host's IPv4 and IPv6 addresses. Raises `OSError` if resolution fails."""
    try:
        found = await trio.socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except UnicodeError as error:  # for example, a DNS label longer than 63 bytes
        raise OSError(f"{host!r:.100} is not a valid hostname: {error}") from error
    return frozenset(str(address[0]).partition("%")[0] for *_, address in found)
