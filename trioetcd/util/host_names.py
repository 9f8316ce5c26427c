"""Converts between the spellings of a host.

    in a URL            dialed              in a header or certificate
    [FE80::A%25eth0]    fe80::a%eth0        fe80::a
    b%C3%BCcher.test    xn--bcher-kva.test  xn--bcher-kva.test

A member's URLs keep their spelling, because member IDs are derived from it. Convert a host where it is used.
"""

import re
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Final
from urllib.parse import unquote

_ESCAPED_ZONE_MARK: Final = re.compile(r"%25(?=.)")
_ESCAPED_NON_ASCII: Final = re.compile(r"(?:%[89a-fA-F][0-9a-fA-F])+")


def to_dial(host: str) -> str:
    """Convert the host of a URL, without its brackets, for the resolver. An invalid name is left for it to reject.

    A zone may follow `%25` (RFC 6874), which etcd requires, or a bare `%`. `%251` is therefore the zone 1.
    """
    if ":" in host:
        address, mark, zone = _ESCAPED_ZONE_MARK.sub("%", host, count=1).partition("%")
        return address.lower() + mark + zone  # the name of an interface is case-sensitive
    name = _ESCAPED_NON_ASCII.sub(lambda escaped: unquote(escaped[0]), host)
    if name.isascii():
        return name.lower()
    import idna  # noqa: PLC0415 # rarely needed

    with suppress(UnicodeError):  # Python's own codec follows IDNA 2003, and would name another host than Trio dials
        return idna.encode(name, uts46=True).decode()
    return host


def canonical(host: str) -> str:
    """Return the same text for all spellings of a URL's host. `localhost` is a name like any other."""
    host = to_dial(host)
    return host.removesuffix(".") if (address := address_of(host)) is None else str(address)


def to_verify(host: str) -> str:
    """Return a host as a certificate names it."""
    return without_zone(canonical(host))


def without_zone(host: str) -> str:
    """A zone names an interface of this machine, so it means nothing to the other side of a connection."""
    return host.partition("%")[0] if ":" in host else host


def with_port(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def address_of(host: str) -> IPv4Address | IPv6Address | None:
    """Return the address, with an IPv4-mapped address converted to IPv4, or None if `host` is a name."""
    try:
        address = ip_address(host)
    except ValueError:
        return None
    return (address.ipv4_mapped if isinstance(address, IPv6Address) else None) or address
