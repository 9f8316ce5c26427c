"""Checks that a peer connects from an address that its certificate covers, using etcd's rules."""

import socket
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

import trio

from trioetcd.net.sockets.resolver import LOOKUPS_MAX, addresses_of, look_up
from trioetcd.net.sockets.steps import begin_step
from trioetcd.net.tls.certificate import Certificate, IpAddress
from trioetcd.net.tls.names import parse_address

HOSTS_FILE: Final = Path("/etc/hosts")


async def may_connect_from(certificate: Certificate, remote: str) -> bool:
    """Return whether a peer at the address `remote` may present this certificate.

    A certificate without IP addresses and DNS names is valid from anywhere. Otherwise it must contain the address, any
    name that the address resolves to, or a name that resolves to the address.
    """
    if not certificate.addresses and not certificate.hosts:
        return True
    address = parse_address(remote)
    if address in certificate.addresses:
        return True
    if address is None or not certificate.hosts:
        return False
    listed = _listed_names(address)
    if _covers_any(certificate, listed):
        return True

    async def matches_reverse(text: str) -> bool:
        if _covers_any(certificate, await look_up(_system_name, text)):
            return True
        is_local = bool(listed) and address.is_loopback
        return not is_local and _covers_any(certificate, await look_up(_ptr_records, text))

    async def matches_forward(host: str) -> bool:
        return address in map(parse_address, await addresses_of(host))

    begin_step(f"the DNS lookup of the peer's address {remote} and of the names in its certificate", is_lookup=True)
    hosts = (host for host in certificate.hosts if not host.startswith("*."))
    return await _any_of([(matches_reverse, str(address)), *((matches_forward, host) for host in hosts)])


async def _any_of(checks: Iterable[tuple[Callable[[str], Awaitable[bool]], str]]) -> bool:
    """Run the checks concurrently, because with a slow name server their sum would exceed any timeout."""
    remaining, has_match = iter(checks), False

    async def work() -> None:
        nonlocal has_match
        for check, name in remaining:
            with suppress(OSError):  # a name that does not resolve is not a match
                if await check(name):
                    has_match = True
                    workers.cancel_scope.cancel()

    async with trio.open_nursery() as workers:
        for _ in range(LOOKUPS_MAX // 2):  # the rest stay available for dialing
            workers.start_soon(work)
    return has_match


def _covers_any(certificate: Certificate, names: Iterable[str]) -> bool:
    """Match the names from a reverse lookup. As in etcd, a wildcard here matches any number of labels."""
    return any(
        name.endswith(pattern[1:]) if pattern.startswith("*.") else name == pattern
        for name in (name.lower().removesuffix(".") for name in names)
        for pattern in map(str.lower, certificate.hosts)
    )


def _listed_names(address: IpAddress) -> list[str]:
    """Return every name of the address in the hosts file. The system resolver stops at the first one."""
    try:
        lines = HOSTS_FILE.read_text("utf-8-sig", "replace").splitlines()
    except OSError:  # the file is optional
        return []
    entries = (line.partition("#")[0].split() for line in lines)
    return [name for entry in entries if entry and parse_address(entry[0]) == address for name in entry[1:]]


async def _system_name(address: str) -> tuple[str, ...]:
    name, _ = await trio.socket.getnameinfo((address, 0), socket.NI_NAMEREQD)
    return (name,)


async def _ptr_records(address: str) -> tuple[str, ...]:
    """Query DNS directly: the system resolver returns one name, but a Kubernetes pod has one for each service."""
    from trioetcd.net.sockets.dns_records import names_of  # noqa: PLC0415 # slow to import and rarely needed

    return await names_of(address)
