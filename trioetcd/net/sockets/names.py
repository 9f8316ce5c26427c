"""Hostname resolution using the system resolver."""

import socket

from trioetcd.net.sockets.resolver import addresses_of
from trioetcd.util.host_names import to_dial, to_verify


async def resolve(host: str) -> frozenset[str]:
    """Return the IP addresses of a URL's host, without zones. Raises `OSError` if resolution fails."""
    return frozenset(to_verify(address) for address in await addresses_of(to_dial(host)))


def is_of_this_host(address: str) -> bool:
    """Return whether a socket can be bound to the IP address."""
    try:
        with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET) as probe:
            probe.bind((address, 0))
    except OSError:
        return False
    return True
