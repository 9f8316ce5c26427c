"""Validates a member's configuration against the other members before its first start.

A member that the cluster has already seen running has lost its data and may not bootstrap again. A joining member gets
the cluster ID, its own ID and the member list from the first peer with a matching configuration (see
`node.startup.joining`).
"""

from __future__ import annotations

from collections.abc import Sequence

from trioetcd.config import MemberConfig, StartRefused
from trioetcd.node.environment import Environment
from trioetcd.node.startup.bootstrap import Recovered, has_log, initial_members, own_member
from trioetcd.node.startup.initial_cluster import check_initial_cluster, resolve_hosts
from trioetcd.node.startup.joining import (
    ClusterMismatch,
    Joining,
    find_successor,
    has_same_addresses,
    hosts_to_resolve,
    match_cluster,
    peer_urls_to_query,
)
from trioetcd.peer.remote import RemoteCluster, fetch_cluster
from trioetcd.peer.timeouts import PeerTimeouts
from trioetcd.storage.members import Member, compute_cluster_id


async def probe_cluster(config: MemberConfig, environment: Environment) -> Joining | None:
    """Return the cluster to join on a first start, or None to bootstrap or restart. May raise `StartRefused`."""
    if has_log(config, environment):
        return None
    await check_initial_cluster(config, resolve=environment.resolve, log=environment.log)
    if config.initial_cluster_state == "new":
        return await _check_earlier_bootstrap(config, environment)
    return await _find_cluster(config, environment)


async def _find_cluster(config: MemberConfig, environment: Environment) -> Joining:
    """Return the cluster to join, as reported by the first peer whose member list matches.

    Lagging peers are skipped, because they may learn about this member only after it starts.
    """
    urls = peer_urls_to_query(config)
    refusal = StartRefused(
        "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs "
        f"({', '.join(urls) or 'no other members listed'}); check that --initial-cluster lists a running member"
    )
    step_seconds = PeerTimeouts.of(config).response_seconds
    for url in urls:
        cluster = await fetch_cluster(environment.dialer, [url], step_seconds=step_seconds, log=environment.log)
        if cluster is None:
            continue
        _refuse_etcd(cluster, url)
        try:
            return await _match(config, environment, cluster)
        except ClusterMismatch as mismatch:
            refusal = mismatch
    raise refusal


def _refuse_etcd(cluster: RemoteCluster, url: str) -> None:
    if cluster.version is None:
        raise StartRefused(
            f"{url} is a member of an etcd cluster, which trioetcd cannot join: create a new cluster instead"
        )


async def _match(config: MemberConfig, environment: Environment, cluster: RemoteCluster) -> Joining:
    """Match peer URLs as text first, because host names may not be resolvable yet."""
    cluster_id, members = cluster.cluster_id, cluster.members
    try:
        return match_cluster(config, cluster_id=cluster_id, members=members)
    except ClusterMismatch:
        if len(members) != len(config.initial_members):
            raise
    hosts = hosts_to_resolve(config, members)
    addresses = await resolve_hosts(hosts, resolve=environment.resolve, log=environment.log)
    return match_cluster(config, cluster_id=cluster_id, members=members, addresses=addresses)


async def fetch_peer_members(config: MemberConfig, environment: Environment, recovered: Recovered) -> Recovered:
    """Fetch the member list from peers. If none responds, this member waits for a peer to connect.

    No peer connects to a removed member, so it can only learn of its removal by connecting to the others.
    """
    cluster = await _probe(config, environment, peer_urls_to_query(config))
    if cluster is None or cluster.cluster_id != recovered.cluster_id:
        return recovered
    return recovered.with_members(cluster.members)


async def _probe(config: MemberConfig, environment: Environment, urls: Sequence[str]) -> RemoteCluster | None:
    """Query peers that may well be down. Each gets an election timeout per step, but no less than etcd's second."""
    step_seconds = max(config.election_timeout_ms / 1000, 1.0)
    return await fetch_cluster(environment.dialer, urls, step_seconds=step_seconds, log=environment.log)


async def _check_earlier_bootstrap(config: MemberConfig, environment: Environment) -> Joining | None:
    """Prevent a member that has lost its data from bootstrapping, and voting, as if it were new.

    If a replacement member was added at the same address, join as that member. This lets a systemd unit or a pod keep
    its original flags.
    """
    members = initial_members(config)
    own = own_member(config, members)
    # Any one peer may lag behind the change that matters, so the decision rests on all that respond.
    clusters = []
    for url in (url for member in members if member.id != own.id for url in member.peer_urls):
        cluster = await _probe(config, environment, [url])
        if cluster is not None and _is_own_cluster(cluster, own, members):
            _refuse_etcd(cluster, url)
            clusters.append(cluster)
    if not clusters:
        return None
    joining = find_successor(config, own, clusters[0].cluster_id, [cluster.members for cluster in clusters])
    if joining is not None:
        environment.log.info("this member was replaced; rejoining the cluster", member_id=f"{joining.own.id:x}")
    return joining


def _is_own_cluster(cluster: RemoteCluster, own: Member, members: Sequence[Member]) -> bool:
    if not any(one.client_urls for one in cluster.members):
        return False  # the peer is still starting and may not have applied the initial membership
    has_same_id = cluster.cluster_id == compute_cluster_id([one.id for one in members])
    return has_same_id or has_same_addresses(own, members, cluster.members)
