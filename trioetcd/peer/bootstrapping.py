"""Collects the statements that a starting member needs, and passes them to `node/startup/decision.py`."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final

from trioetcd.config import MemberConfig
from trioetcd.config.version import MIN_CLUSTER_VERSION, SERVER_VERSION
from trioetcd.net.sockets.steps import LOOKUP_SECONDS
from trioetcd.node.environment import Environment
from trioetcd.node.standing.statement import Statement
from trioetcd.node.startup.decision import (
    Decision,
    Directory,
    Refusal,
    counts_as_empty,
    decide,
    is_conclusive,
    urls_to_ask,
)
from trioetcd.node.startup.initial_cluster import check_initial_cluster, resolve_hosts
from trioetcd.node.startup.joining import hosts_to_resolve
from trioetcd.peer.headers import PeerIdentity
from trioetcd.peer.statements import StatementFetcher
from trioetcd.peer.timeouts import PeerTimeouts

_VERSIONS: Final = (SERVER_VERSION, MIN_CLUSTER_VERSION)


def make_statement_fetcher(config: MemberConfig, environment: Environment, own: Statement | None) -> StatementFetcher:
    """Peers may well be down, so each step gets only an election timeout, but no less than etcd's second.

    A member without data can do nothing useful on its own, so it allows for slow name servers, and a joining one for
    slow peers.
    """
    step_seconds = max(config.election_timeout_ms / 1000, 1.0)
    if own is None and config.initial_cluster_state == "existing":
        step_seconds = PeerTimeouts.of(config).response_seconds
    return StatementFetcher(
        dialer=environment.dialer,
        identity=None if own is None else PeerIdentity(own.member_id, own.cluster_id, *_VERSIONS),
        step_seconds=step_seconds,
        lookup_seconds=LOOKUP_SECONDS if own is None else step_seconds,
        log=environment.log,
    )


async def ask_peers(config: MemberConfig, environment: Environment, directory: Directory | None) -> list[Statement]:
    """Return the statements of the peers that respond in time. May raise `ConfigError` on a first start."""
    if directory is None:
        await check_initial_cluster(config, resolve=environment.resolve, log=environment.log)
    fetcher = make_statement_fetcher(config, environment, directory and directory.own)
    return await fetcher.fetch_all(urls_to_ask(config, directory), partial(is_conclusive, directory))


async def decide_start(
    config: MemberConfig, environment: Environment, directory: Directory | None, peers: Sequence[Statement]
) -> Decision:
    """Call `decide`. Peer URLs are compared as text first, because host names may not be resolvable yet."""
    decision = decide(config, directory, peers, {})
    if not (isinstance(decision, Refusal) and counts_as_empty(config, directory, peers)):
        return decision
    hosts = {host for peer in peers for host in hosts_to_resolve(config, peer.members)}
    addresses = await resolve_hosts(hosts, resolve=environment.resolve, log=environment.log)
    return decide(config, directory, peers, addresses)
