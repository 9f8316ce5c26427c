"""etcd's DNS discovery protocol (`--discovery-srv`).

    _etcd-server._tcp.example.com.       SRV  0 0 2380 m1.example.com.     http://m1.example.com:2380
    _etcd-server-ssl._tcp.example.com.   SRV  0 0 2380 m1.example.com.     https://m1.example.com:2380

SRV records contain no member names, so a member identifies its own record by address. To keep the initial log identical
everywhere, each member is named after its URL until it publishes its real name.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

import dns.asyncresolver
import dns.exception
import dns.name
import dns.rdatatype
import dns.resolver
import trio

from trioetcd.config import InitialMember, MemberConfig, StartRefused, Url, join_urls, same_urls
from trioetcd.config.discovery import SrvDiscovery
from trioetcd.log import Logger
from trioetcd.net.sockets.steps import LOOKUP_SECONDS
from trioetcd.production.names import resolve

RETRY_SECONDS: Final = 1.0
WAIT_SECONDS: Final = 30.0
"""How long to wait for records to appear. Records for new pods are often delayed."""

_SERVICES: Final = {"https": "_etcd-server-ssl", "http": "_etcd-server"}


async def find_members(
    config: MemberConfig, discovery: SrvDiscovery, *, log: Logger
) -> tuple[tuple[InitialMember, ...], str]:
    """Return the members and this member's initial name. Raises `StartRefused` if its record does not appear."""
    refusal = StartRefused("the SRV lookup timed out")
    with trio.move_on_after(WAIT_SECONDS):
        while True:
            try:
                urls = await _look_up(discovery)
                return _members(urls), str(await _own_url(config, discovery, urls))
            except StartRefused as error:
                refusal = error
                log.warning("discovery by SRV records failed", error=str(error), retry_seconds=RETRY_SECONDS)
            await trio.sleep(RETRY_SECONDS)
    raise refusal


def _members(urls: Sequence[Url]) -> tuple[InitialMember, ...]:
    return tuple(InitialMember(str(url), (url,)) for url in urls)


async def _own_url(config: MemberConfig, discovery: SrvDiscovery, urls: Sequence[Url]) -> Url:
    advertised = config.initial_advertise_peer_urls
    addresses = await _addresses({url.host for url in (*urls, *advertised)})
    for url in urls:
        if any(same_urls([url], [own], addresses=addresses) for own in advertised):
            return url
    raise StartRefused(
        f"none of the SRV records of {discovery.domain} ({join_urls(tuple(urls))}) matches "
        f"--initial-advertise-peer-urls={join_urls(advertised)}; add a record for this member, or correct the flag"
    )


async def _addresses(hosts: Iterable[str]) -> dict[str, frozenset[str]]:
    """Resolve the hosts concurrently. Failures are skipped, because other members may not exist yet."""
    found: dict[str, frozenset[str]] = {}

    async def look_up(host: str) -> None:
        with suppress(OSError):
            found[host] = await resolve(host)

    async with trio.open_nursery() as nursery:
        for host in hosts:
            nursery.start_soon(look_up, host)
    return found


async def _look_up(discovery: SrvDiscovery) -> list[Url]:
    """Return the peer URLs, sorted so that all members see the same order."""
    return sorted({record.url for record in await look_up(discovery)})


class Record(NamedTuple):
    """An SRV record, as the URL of a service."""

    url: Url
    priority: int
    weight: int


async def look_up(discovery: SrvDiscovery, services: Mapping[str, str] = _SERVICES) -> list[Record]:
    """Return the records of `services`, which maps URL schemes to names. Raises `StartRefused` if there are none."""
    resolver = _make_resolver(discovery)
    records, failures = list[Record](), []
    for scheme, service in services.items():
        suffix = f"-{discovery.service_suffix}" if discovery.service_suffix else ""
        name = f"{service}{suffix}._tcp.{discovery.domain}"
        try:
            answer = await _search(resolver, name)
        except dns.exception.DNSException as error:
            failures.append(f"{name}: {' '.join(str(error).split())}")
            continue
        for one in answer:
            if one.target == dns.name.root:  # RFC 2782
                failures.append(f'{name}: the service is declared unavailable by the target "."')
            else:
                url = Url(scheme, one.target.to_text(omit_final_dot=True), one.port)
                records.append(Record(url, one.priority, one.weight))
    if not records:
        raise StartRefused(
            f"--discovery-srv={discovery.domain} found no member ({'; '.join(failures)}); expected SRV records, one "
            "for each member, with the host and port of its URL"
        )
    return records


async def _search(resolver: dns.asyncresolver.Resolver, text: str) -> dns.resolver.Answer:
    """Query SRV records, applying `search` and `ndots` from resolv.conf unless the name ends in a dot.

    Like Go, this continues after any failure. dnspython's own search stops at a name that has only other record types,
    which is every name in a search domain with a wildcard record.
    """
    searched = (
        [] if text.endswith(".") else [f"{text}.{domain.to_text(omit_final_dot=True)}" for domain in resolver.search]
    )
    failures = {}
    for name in [text, *searched] if text.count(".") >= (resolver.ndots or 1) else [*searched, text]:
        try:
            return await resolver.resolve(name, dns.rdatatype.SRV, lifetime=LOOKUP_SECONDS, search=False)
        except dns.exception.DNSException as error:
            failures[name] = error
    raise failures[text]


def _make_resolver(discovery: SrvDiscovery) -> dns.asyncresolver.Resolver:
    try:
        resolver = dns.asyncresolver.Resolver(configure=discovery.nameserver is None)
    except dns.resolver.NoResolverConfiguration as error:
        raise StartRefused(
            f"no DNS server is configured ({error}); add a nameserver to /etc/resolv.conf, or start a member with "
            "--discovery-srv-nameserver"
        ) from error
    if discovery.nameserver is not None:
        resolver.nameservers = [discovery.nameserver.address]
        resolver.port = discovery.nameserver.port
    return resolver
