"""Validates `--initial-cluster` on a member's first start, using etcd's rules. Later starts ignore the flag.

URLs that differ as text are compared again after resolving their host names.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence

import trio

from trioetcd.config import ConfigError, MemberConfig, Url, join_urls, same_urls
from trioetcd.config.errors import Problems
from trioetcd.config.member import contradictions
from trioetcd.log import Logger
from trioetcd.storage.members import Member, compute_member_id

RESOLVE_SECONDS = 30.0
"""How long to retry DNS lookups, as in etcd. A new container's name often takes a while to appear."""

RETRY_SECONDS = 1.0

type Resolve = Callable[[str], Awaitable[frozenset[str]]]
"""Resolves a host name to its addresses, or raises `OSError`."""


async def check_initial_cluster(config: MemberConfig, *, resolve: Resolve, log: Logger) -> None:
    """Raise `ConfigError` unless `--initial-cluster` lists this member with its advertised URLs and no duplicates.

    A joining member's URLs are checked against the running cluster instead (see `joining`).
    """
    if not config.initial_cluster:
        return
    Problems(contradictions(config.own_initial_name, config.initial_cluster)).raise_all()
    if config.initial_cluster_state == "new":
        await _check_own_urls(config, dict(config.initial_cluster)[config.own_initial_name], resolve, log)


async def _check_own_urls(config: MemberConfig, named: tuple[Url, ...], resolve: Resolve, log: Logger) -> None:
    advertised = config.initial_advertise_peer_urls
    if same_urls(named, advertised):
        return
    hosts = {url.host for url in (*named, *advertised) if not url.is_path}
    addresses = await resolve_hosts(hosts, resolve=resolve, log=log)
    if not same_urls(named, advertised, addresses=addresses):
        raise own_urls_differ(config, named, addresses)


def own_urls_differ(
    config: MemberConfig, named: tuple[Url, ...], addresses: Mapping[str, frozenset[str]]
) -> ConfigError:
    """Return the error for a member that does not advertise `named`, its URLs in `--initial-cluster`."""
    advertised = config.initial_advertise_peer_urls
    unknown = sorted({url.host for url in (*named, *advertised) if not url.is_path} - addresses.keys())
    return ConfigError(
        f"--initial-cluster has {config.name}={join_urls(named)} but "
        f"--initial-advertise-peer-urls={join_urls(advertised)}; make them the same"
        + (f" ({', '.join(unknown)} cannot be resolved)" if unknown else "")
    )


async def resolve_hosts(hosts: Iterable[str], *, resolve: Resolve, log: Logger) -> Mapping[str, frozenset[str]]:
    """Resolve hosts concurrently, omitting any that do not resolve within `RESOLVE_SECONDS`."""
    addresses: dict[str, frozenset[str]] = {}

    async def look_up(host: str) -> None:
        while True:
            try:
                addresses[host] = await resolve(host)
            except OSError as error:
                log.warning("failed to resolve a host", host=host, error=str(error), retry_seconds=RETRY_SECONDS)
                await trio.sleep(RETRY_SECONDS)
            else:
                return

    with trio.move_on_after(RESOLVE_SECONDS):
        async with trio.open_nursery() as nursery:
            for host in hosts:
                nursery.start_soon(look_up, host)
    return addresses


def own_member(config: MemberConfig, members: Sequence[Member]) -> Member:
    """Find this member in the initial cluster. `check_initial_cluster` guarantees that it is present."""
    return next(one for one in members if one.name == config.own_initial_name)


def initial_members(config: MemberConfig) -> list[Member]:
    """Return a new cluster's members sorted by ID, which is the order of their bootstrap entries."""
    members = []
    for one in config.initial_members:
        urls = tuple(str(url) for url in one.peer_urls)
        identity = compute_member_id(urls, config.initial_cluster_token)
        members.append(Member(id=identity, name=one.name, peer_urls=urls, client_urls=(), is_learner=False))
    return sorted(members, key=lambda member: member.id)
