"""Hostname resolution using the system resolver."""

from __future__ import annotations

from trioetcd.net.sockets.resolver import addresses_of


async def resolve(host: str) -> frozenset[str]:
    """Return a host's IPv4 and IPv6 addresses. Raises `OSError` if resolution fails."""
    return frozenset(address.partition("%")[0] for address in await addresses_of(host))
