"""Names of hosts, as the machine resolves them."""

from __future__ import annotations

import socket

import trio


async def resolve(host: str) -> frozenset[str]:
    """The addresses of a host, of either family. Raises `OSError` where there are none."""
    try:
        found = await trio.socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except UnicodeError as error:  # a label above 63 bytes
        raise OSError(f"{host!r:.100} is no name of a host: {error}") from error
    return frozenset(str(address[0]).partition("%")[0] for *_, address in found)
