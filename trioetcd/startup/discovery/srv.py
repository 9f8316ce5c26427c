"""etcd's DNS discovery protocol (`--discovery-srv`).

    _etcd-server._tcp.example.com.       SRV  0 0 2380 m1.example.com.     http://m1.example.com:2380
    _etcd-server-ssl._tcp.example.com.   SRV  0 0 2380 m1.example.com.     https://m1.example.com:2380

SRV records contain no member names, so a member identifies its own record by address. To keep the initial log identical
everywhere, each member is named after its URL until it publishes its real name.
"""

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

import dns.name
import trio

from trioetcd.config import InitialMember, MemberConfig, StartRefused, Url, join_urls, same_urls
from trioetcd.config.discovery import SrvDiscovery
from trioetcd.log import Logger
from trioetcd.net.sockets.dns_records import services_of
from trioetcd.net.sockets.names import resolve
from trioetcd.net.sockets.resolv_conf import ResolverConfig, system_config

RETRY_SECONDS: Final = 1.0
WAIT_SECONDS: Final = 30.0
"""How long to wait for records to appear. Records for new pods are often delayed.

A lookup in progress is never cut short, because a slow name server and a long search list can take longer than this.
"""

_SERVICES: Final = {"https": "_etcd-server-ssl", "http": "_etcd-server"}


async def find_members(
    config: MemberConfig, discovery: SrvDiscovery, *, log: Logger
) -> tuple[tuple[InitialMember, ...], str]:
    """Return the members and this member's initial name. Raises `StartRefused` if its record does not appear."""
    deadline = trio.current_time() + WAIT_SECONDS
    while True:
        try:
            urls = await _look_up(discovery)
            return _members(urls), str(await _own_url(config, discovery, urls))
        except StartRefused as error:
            if trio.current_time() + RETRY_SECONDS > deadline:
                raise
            log.warning("discovery by SRV records failed", error=str(error), retry_seconds=RETRY_SECONDS)
        await trio.sleep(RETRY_SECONDS)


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
    resolver = system_config() if discovery.nameserver is None else ResolverConfig(servers=(discovery.nameserver,))
    records, failures = list[Record](), []
    for scheme, service in services.items():
        suffix = f"-{discovery.service_suffix}" if discovery.service_suffix else ""
        name = f"{service}{suffix}._tcp.{discovery.domain}"
        try:
            answer = await services_of(name, resolver)
        except OSError as error:
            failures.append(f"{name}: {error.strerror}")
            continue
        for one in answer:
            if one.target == dns.name.root:  # RFC 2782
                failures.append(f'{name}: the service is declared unavailable by the target "."')
            else:
                url = Url(scheme, one.target.to_text(omit_final_dot=True), one.port)
                records.append(Record(url, one.priority, one.weight))
    if not records and resolver.is_fallback:
        raise StartRefused(
            f"no DNS server is configured, and this host has no records ({'; '.join(failures)}); add a nameserver to "
            "/etc/resolv.conf, or start a member with --discovery-srv-nameserver"
        )
    if not records:
        raise StartRefused(
            f"--discovery-srv={discovery.domain} found no member ({'; '.join(failures)}); expected SRV records, one "
            "for each member, with the host and port of its URL"
        )
    return records
