"""Builds the configuration of a restored or imported member from its flags."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from pathlib import Path

import trio

from trioetcd.cli.commands import product_name
from trioetcd.config import MemberConfig
from trioetcd.config.member import parse_initial_cluster
from trioetcd.config.url import parse_urls
from trioetcd.log import Logger
from trioetcd.node.startup.initial_cluster import check_initial_cluster
from trioetcd.production.names import resolve


def new_member(flags: Mapping[str, str], log: Logger) -> MemberConfig:
    """Build and validate the new member's configuration. Raises `ConfigError` or `StartRefused`."""
    config = MemberConfig(
        name=flags["name"],
        data_dir=Path(flags["data-dir"] or f"{flags['name']}.{product_name()}"),
        wal_dir=Path(flags["wal-dir"]) if flags["wal-dir"] else None,
        initial_cluster=parse_initial_cluster(flags["initial-cluster"]),
        initial_cluster_token=flags["initial-cluster-token"],
        initial_advertise_peer_urls=parse_urls(flags["initial-advertise-peer-urls"]),
    )
    trio.run(partial(check_initial_cluster, config, resolve=resolve, log=log))
    return config
