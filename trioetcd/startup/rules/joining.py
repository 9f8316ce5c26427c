"""Validation for joining an existing cluster, using etcd's rules.

A member is added before it starts, so the cluster already has its ID and peer URLs. Its `--initial-cluster` must list
the same peer URLs as the cluster. It then adopts the assigned member and cluster IDs, starts with an empty log, and
learns the membership through replication.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from types import MappingProxyType
from urllib.parse import urlsplit

from trioetcd.config import (
    ConfigError,
    MemberConfig,
    StartRefused,
    Url,
    how_to_replace,
    parse_url,
    same_urls,
    urls_overlap,
)
from trioetcd.config.advice import Command, advise, then
from trioetcd.config.url import is_peer_url
from trioetcd.storage.members import Member


class ClusterMismatch(StartRefused):
    """A peer's member list does not match the configuration. The peer may be lagging, so try the others."""


@dataclass(frozen=True, kw_only=True)
class Joining:
    """The cluster being joined. `members` includes the joining member, `own`."""

    cluster_id: int
    own: Member
    members: tuple[Member, ...]


def peer_urls_to_query(config: MemberConfig) -> list[str]:
    """Return the peer URLs of the other members of `--initial-cluster`."""
    return [str(url) for one in config.initial_members if one.name != config.own_initial_name for url in one.peer_urls]


def match_cluster(
    config: MemberConfig,
    *,
    cluster_id: int,
    members: Sequence[Member],
    addresses: Mapping[str, Collection[str]] = MappingProxyType({}),
) -> Joining:
    """Match a discovered cluster against `config`. `addresses` maps host names to resolved addresses.

    Raises `ClusterMismatch` if they differ.
    """
    configured = {one.name: one.peer_urls for one in config.initial_members}
    if len(members) != len(configured):
        raise _mismatch(members, f"member count is unequal: --initial-cluster names {len(configured)}")
    for member in members:
        if not any(_same(member, urls, addresses) for urls in configured.values()):
            raise _mismatch(members, f"no match found for existing member {_describe(member)} in --initial-cluster")
    own = next((one for one in members if _same(one, configured[config.own_initial_name], addresses)), None)
    if own is None:
        raise _mismatch(members, f"none of them is this member, {config.name}")
    return Joining(cluster_id=cluster_id, own=own, members=tuple(members))


def has_same_addresses(own: Member, configured: Sequence[Member], members: Sequence[Member]) -> bool:
    """Return whether a running cluster has a member at the address of `own`, or at those of all its configured peers.

    IDs cannot identify a cluster that was created from a snapshot: they depend on the token that it was restored with,
    and `standby init` adds the snapshot's hash to that token.
    """
    urls = [url for member in members for url in member.peer_urls]
    absent = [one for one in configured if not urls_overlap(urls, one.peer_urls)]
    return own not in absent or absent == [own]


def lost(config: MemberConfig, member: Member) -> StartRefused:
    """Build the error for a member that has run before but whose data is missing."""
    return StartRefused(
        advise(
            f"member {member.id:x} ({config.name}) has run before, but there is no write-ahead log in "
            f"{config.wal_directory}",
            then(": ", "restore its files to --data-dir and --wal-dir"),
            then("; ", "or, ", how_to_replace(f"{member.id:x}", member.peer_urls)),
        )
    )


def removed(config: MemberConfig, former: Member, members: Sequence[Member]) -> StartRefused:
    """Build the error for a founder at whose address the cluster has no member any more."""
    return StartRefused(
        advise(
            f"member {former.id:x} ({config.name}) was removed from its cluster [{', '.join(map(_describe, members))}]",
            then(": ", "to add it again, ", how_to_join(config)),
        )
    )


def how_to_join(config: MemberConfig) -> str:
    """`join` only restarts a member that has a WAL, even one with nothing but bootstrap entries."""
    return advise(
        f"move {config.data_dir} aside if it is not empty (and its --wal-dir, if any)",
        then(
            ", and ",
            "start it with ",
            Command("trioetcd join", "OTHER-MEMBER-URL ..."),
            " instead of ",
            Command("trioetcd serve"),
        ),
    )


def own_spellings(config: MemberConfig, addresses: Mapping[str, Collection[str]]) -> tuple[str, ...]:
    """Return the peer URLs under which a cluster may know this member: those in its flags, by name and by address."""
    named = (*dict(config.initial_members).get(config.own_initial_name, ()), *config.initial_advertise_peer_urls)
    resolved = (url._replace(host=address) for url in named for address in sorted(addresses.get(url.host, ())))
    return tuple(dict.fromkeys(map(str, (*named, *resolved))))


def as_registered(configured: Member, members: Sequence[Member], addresses: Mapping[str, Collection[str]]) -> Member:
    """Return a member of `--initial-cluster` with the URLs of the one that is registered at its addresses, if any.

    Registered names are not resolved: that of a member that is down may still lead to an address that was reused.
    """
    if any(urls_overlap(configured.peer_urls, one.peer_urls) for one in members):
        return configured
    urls = [parse_url(url) for url in configured.peer_urls]
    resolved = {url.host: addresses.get(url.host, ()) for url in urls}
    same = next((one for one in members if _same(one, urls, resolved)), configured)
    return configured._replace(peer_urls=same.peer_urls)


def hosts_to_resolve(config: MemberConfig, members: Sequence[Member]) -> set[str]:
    """Return the host names in the configured and discovered peer URLs, if their addresses could make them match."""
    configured = config.initial_members
    is_comparable = config.initial_cluster_state == "existing" and len(members) == len(configured)
    is_matched = all(any(_same(member, one.peer_urls, {}) for one in configured) for member in members)
    own_urls = own_spellings(config, {})
    is_unlisted = config.auto_replace and not any(urls_overlap(own_urls, one.peer_urls) for one in members)
    if not is_unlisted and (is_matched or not is_comparable):
        return set()
    found = (urlsplit(url).hostname for member in members for url in filter(is_peer_url, member.peer_urls))
    named = {url.host for one in config.initial_members for url in one.peer_urls if not url.is_path}
    return named | set(filter(None, found))


def _same(member: Member, urls: Sequence[Url], addresses: Mapping[str, Collection[str]]) -> bool:
    """Return whether `member` has these peer URLs. A registered URL that cannot be parsed never matches."""
    try:
        return same_urls([parse_url(url) for url in member.peer_urls], urls, addresses=addresses)
    except ConfigError:
        return False


def _mismatch(members: Sequence[Member], reason: str) -> ClusterMismatch:
    found = ", ".join(map(_describe, members))
    return ClusterMismatch(
        advise(
            f"error validating peerURLs of the cluster [{found}]: {reason}",
            then("; ", "add the member first"),
            then(", and ", "give it an --initial-cluster that names every member of the cluster"),
        )
    )


def _describe(member: Member) -> str:
    return f"{member.id:x} {member.name or '(not started)'} {','.join(member.peer_urls)}"
