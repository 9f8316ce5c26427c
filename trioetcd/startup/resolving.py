"""The steps of a start that complete its settings from the host and the network. `steps.py` has their order."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

import trio

from trioetcd.config import MemberConfig
from trioetcd.log import Logger
from trioetcd.startup.files.first_start import has_log
from trioetcd.util.stopping import until_stopped

if TYPE_CHECKING:
    from trioetcd.startup.join.member import Cluster


class Stopped(Exception):
    """The member was told to stop while a step was waiting, so the start is abandoned."""


@dataclass(kw_only=True)
class Resolving:
    """A start whose settings are not final. The steps replace `config` and `run`."""

    config: MemberConfig
    log: Logger
    stop: trio.Event
    run: Callable[..., Awaitable[None]]
    """Runs the member as `run(config, stop=..., task_status=...)`, by way of `run_member`."""
    cluster: Cluster | None = None
    """The running cluster to join. It supplies the member list."""
    infers_peer_urls: bool = False
    """Whether --initial-cluster is set, and --initial-advertise-peer-urls is not."""


async def infer_peer_urls(start: Resolving) -> None:
    if start.infers_peer_urls:
        from trioetcd.startup.own_peer_urls import with_own_entry  # noqa: PLC0415 # rarely needed

        await _update(start, with_own_entry)


async def discover_members(start: Resolving) -> None:
    if start.cluster is None and start.config.discovery is not None and not has_log(start.config.wal_directory):
        from trioetcd.startup.discovery.first_start import discover  # noqa: PLC0415 # rarely needed

        await _update(start, discover)


async def join_cluster(start: Resolving) -> None:
    """Wrap the rest of the start, because a failure must undo the addition, and the promotion needs the member."""
    if start.cluster is not None:
        from trioetcd.startup.join.member import run_joining  # noqa: PLC0415 # it loads the client

        is_new = not has_log(start.config.wal_directory)
        start.run = partial(run_joining, start.cluster, is_new=is_new, run=start.run, log=start.log)


async def _update(start: Resolving, resolve: Callable[..., Awaitable[MemberConfig]]) -> None:
    async with until_stopped(start.stop):
        start.config = await resolve(start.config, log=start.log)
    if start.stop.is_set():
        raise Stopped
