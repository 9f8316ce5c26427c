"""Infers `--initial-advertise-peer-urls` for a founder that listens on all addresses.

etcd advertises the address of the default route then, and scripts rely on that. A host can have several addresses, so
trioetcd takes the one that `--initial-cluster` names. Only a start that would otherwise be refused changes. A restart
needs no inference, because it finds the URLs in its log.
"""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from trioetcd.config import MemberConfig, join_urls, same_urls
from trioetcd.log import Logger
from trioetcd.net.sockets import names
from trioetcd.startup.files import first_start
from trioetcd.startup.rules.initial_cluster import Resolve, own_urls_differ, resolve_hosts


async def with_own_entry(
    config: MemberConfig,
    *,
    log: Logger,
    has_log: Callable[[Path], bool] = first_start.has_log,
    resolve: Resolve = names.resolve,
    is_of_this_host: Callable[[str], bool] = names.is_of_this_host,
) -> MemberConfig:
    """Return `config` with the inferred URLs, if any. The flag must be unset.

    Raises `ConfigError` if the member's entry leads to another host.
    """
    own = dict(config.initial_cluster).get(config.name, ())
    wildcards = {(url.scheme, url.port) for url in config.listen_peer_urls if url.is_unspecified}
    is_served = bool(own) and all((url.scheme, url.port) in wildcards and not url.is_unspecified for url in own)
    is_founding = config.initial_cluster_state == "new" and not config.force_new_cluster
    default = config.initial_advertise_peer_urls
    if not (is_served and is_founding) or same_urls(own, default) or has_log(config.wal_directory):
        return config
    addresses = await resolve_hosts({url.host for url in (*own, *default)}, resolve=resolve, log=log)
    if same_urls(own, default, addresses=addresses):
        return config
    if not all(any(map(is_of_this_host, addresses.get(url.host, ()))) for url in own):
        raise own_urls_differ(config, own, addresses)
    log.info("--initial-advertise-peer-urls is not set; using the entry in --initial-cluster", urls=join_urls(own))
    return replace(config, initial_advertise_peer_urls=own)
