"""Matching of certificates against host names (Go's rules) and against the source address of a peer (etcd's rules)."""

from __future__ import annotations

import ipaddress
import re
import socket
from typing import Final

import trio

from trioetcd.config.tls import TlsConfig
from trioetcd.net.tls.certificate import Certificate, IpAddress

_HOST_NAME: Final = re.compile(r"\w[\w-]*(\.\w[\w-]*)*", re.ASCII)


def is_valid_for(certificate: Certificate, host: str) -> bool:
    """Return whether a subject alternative name matches `host`. The common name never counts."""
    address = parse_address(host)
    if address is not None:
        return address in certificate.addresses
    if not host.isascii() or host in ("", "."):
        return False
    accepted = {host.lower()}
    # Only a well-formed name may drop its trailing dot or match a wildcard, which replaces exactly the first label.
    if _HOST_NAME.fullmatch(name := host.lower().removesuffix(".")):
        accepted.add(name)
        if parent := name.partition(".")[2]:
            accepted.add(f"*.{parent}")
    return any(pattern.lower() in accepted for pattern in certificate.hosts)


def allowlist_violation(certificate: Certificate | None, config: TlsConfig) -> str | None:
    """Describe how a certificate fails the `allowed-cn` and `allowed-hostname` flags, or return None if it passes."""
    allowed = config.allowed_names or config.allowed_hostnames
    if not allowed:
        return None
    if certificate is not None and (
        certificate.common_name in config.allowed_names
        or any(is_valid_for(certificate, host) for host in config.allowed_hostnames)
    ):
        return None
    return f"{certificate or 'no verified certificate'}; expected {' or '.join(allowed)}"


async def may_connect_from(certificate: Certificate, remote: str) -> bool:
    """Return whether a peer at the address `remote` may present this certificate.

    A certificate without IP addresses and DNS names is valid from anywhere. Otherwise it must contain the address, a
    name that the address resolves to, or a name that resolves to the address.
    """
    if not certificate.addresses and not certificate.hosts:
        return True
    address = parse_address(remote)
    if address in certificate.addresses:
        return True
    if address is None or not certificate.hosts:
        return False
    name = await _reverse_lookup(address)
    if name and _matches_reverse_name(certificate, name):
        return True
    for host in certificate.hosts:
        if not host.startswith("*.") and address in await _forward_lookup(host):
            return True
    if not name or address.is_loopback:
        return False
    return any(_matches_reverse_name(certificate, name) for name in await _ptr_records(address))


def parse_address(host: str) -> IpAddress | None:
    """Return the address, with IPv4-mapped addresses converted to IPv4, or None if `host` is a name."""
    try:
        address = ipaddress.ip_address(host.removeprefix("[").removesuffix("]").partition("%")[0])
    except ValueError:
        return None
    mapped = address.ipv4_mapped if isinstance(address, ipaddress.IPv6Address) else None
    return mapped or address


def _matches_reverse_name(certificate: Certificate, name: str) -> bool:
    """Match a name from a reverse lookup. As in etcd, a wildcard here matches any number of labels."""
    name = name.lower().removesuffix(".")
    patterns = map(str.lower, certificate.hosts)
    return any(name.endswith(pattern[1:]) if pattern.startswith("*.") else name == pattern for pattern in patterns)


async def _reverse_lookup(address: IpAddress) -> str:
    try:
        name, _ = await trio.socket.getnameinfo((str(address), 0), socket.NI_NAMEREQD)
    except OSError:
        return ""
    return name


async def _forward_lookup(host: str) -> set[IpAddress | None]:
    if "\0" in host:  # the resolver would look up only the part before it
        return set()
    try:
        found = await trio.socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except (OSError, ValueError):  # ValueError: a label is empty or longer than 63 bytes
        return set()
    return {parse_address(str(entry[4][0])) for entry in found}


async def _ptr_records(address: IpAddress) -> list[str]:
    """Query DNS directly: the system resolver returns one name, but a Kubernetes pod has one for each service."""
    import dns.asyncresolver  # noqa: PLC0415 # slow to import and rarely needed
    import dns.exception  # noqa: PLC0415

    try:
        return [record.to_text() for record in await dns.asyncresolver.resolve_address(str(address))]
    except dns.exception.DNSException:
        return []
