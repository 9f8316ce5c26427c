"""Collects the statements that a starting member needs, and passes them to `startup/rules/decision.py`."""

from collections.abc import Sequence
from functools import partial

import trio

from trioetcd.config import MemberConfig
from trioetcd.node.environment import Environment
from trioetcd.node.identity.statement import Statement
from trioetcd.peer.identity.fetching import make_statement_fetcher
from trioetcd.peer.identity.meetings import visiting
from trioetcd.startup.rules.decision import (
    Decision,
    Directory,
    Replacing,
    StartRefusal,
    counts_as_empty,
    decide,
    is_conclusive,
    needs_meeting,
    urls_to_ask,
)
from trioetcd.startup.rules.initial_cluster import check_initial_cluster, resolve_hosts
from trioetcd.startup.rules.joining import hosts_to_resolve


async def ask_peers(config: MemberConfig, environment: Environment, directory: Directory | None) -> list[Statement]:
    """Return the statements of the peers that respond in time. May raise `ConfigError` on a first start."""
    if directory is None:
        await check_initial_cluster(config, resolve=environment.resolve, log=environment.log)
    fetcher = make_statement_fetcher(config, environment, directory and directory.own)
    peers = await fetcher.fetch_all(urls_to_ask(config, directory), partial(is_conclusive, directory))
    if directory is None or not (urls := [url for url, one in peers.items() if needs_meeting(directory, one)]):
        return list(peers.values())

    async def meet(url: str) -> None:
        peers[url] = (
            await meetings.meet(url, (*directory.own.peer_urls, *directory.own.unregistered_urls)) or peers[url]
        )

    async with visiting(config, environment, directory.own) as meetings, trio.open_nursery() as nursery:
        for url in urls:
            nursery.start_soon(meet, url)
    return list(peers.values())


async def decide_start(
    config: MemberConfig, environment: Environment, directory: Directory | None, peers: Sequence[Statement]
) -> Decision:
    """Call `decide`. Peer URLs are compared as text first, because host names may not be resolvable yet."""
    decision = decide(config, directory, peers, {})
    is_unmatched = isinstance(decision, StartRefusal) or (isinstance(decision, Replacing) and decision.former is None)
    if not (is_unmatched and counts_as_empty(config, directory, peers)):
        return decision
    hosts = {host for peer in peers for host in hosts_to_resolve(config, peer.members)}
    addresses = await resolve_hosts(hosts, resolve=environment.resolve, log=environment.log)
    return decide(config, directory, peers, addresses)
