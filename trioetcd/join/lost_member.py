"""Decides whether a starting member has to replace its former self (`--auto-replace`)."""

from __future__ import annotations

import trio

from trioetcd.config import MemberConfig
from trioetcd.node.environment import Environment
from trioetcd.node.startup.bootstrap import has_log, initial_members, own_member
from trioetcd.node.startup.joining import Joining, peer_urls_to_query
from trioetcd.peer.bootstrapping import _is_own_cluster, _probe
from trioetcd.storage.vacancies import is_replacement


async def replace_if_lost(config: MemberConfig, environment: Environment, stop: trio.Event) -> Joining | None:
    """Return the learner to start as, or None if there is nothing to replace or `stop` was set."""
    if not config.auto_replace or has_log(config, environment):
        return None
    from trioetcd.join.auto_replace import replace_former_self  # noqa: PLC0415 # it loads the client

    configured = initial_members(config)
    own = own_member(config, configured)
    for url in peer_urls_to_query(config):
        cluster = await _probe(config, environment, [url])
        if cluster is None or cluster.version is None or not _is_own_cluster(cluster, own, configured):
            continue
        former = next((one for one in cluster.members if set(one.peer_urls).intersection(own.peer_urls)), None)
        if former is None or former.client_urls or is_replacement(former.id):
            return await replace_former_self(
                config, environment, cluster_id=cluster.cluster_id, members=cluster.members, former=former, stop=stop
            )
    return None
