"""Runs the configured discovery method before a member's first start."""

from dataclasses import replace

from trioetcd.config import MemberConfig
from trioetcd.config.discovery import KeyDiscovery, SrvDiscovery
from trioetcd.log import Logger


async def discover(config: MemberConfig, *, log: Logger) -> MemberConfig:
    """Return `config` with the discovered initial cluster. Raises `StartRefused` if discovery fails."""
    match config.discovery:
        case SrvDiscovery():
            from trioetcd.startup.discovery.srv import find_members  # noqa: PLC0415 # imports dnspython

            members, own_name = await find_members(config, config.discovery, log=log)
            found = replace(config, initial_cluster=members, initial_name=own_name)
        case KeyDiscovery():
            from trioetcd.startup.discovery.registry import join_registry  # noqa: PLC0415 # it loads the client

            members = await join_registry(config, config.discovery, log=log)
            found = replace(config, initial_cluster=members, initial_cluster_token=config.discovery.token)
        case None:
            return config
    log.info("discovered the members", members=[f"{one.name}={','.join(map(str, one.peer_urls))}" for one in members])
    return found
