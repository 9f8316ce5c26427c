"""The ways in which a cluster of three can come to be. Only one that has grown has other flags than at first."""

from contextlib import contextmanager
from dataclasses import replace
from unittest.mock import patch

import trio

from tests.harness.earlier_members import module_of
from tests.harness.mistakes import read_snapshot, restore_pairs, save_snapshot
from tests.node.identity import names
from tests.starts.cases import Past
from tests.tools.standby.rig import Pair, simulated_runtime, start_standby
from trioetcd.api import messages as m
from trioetcd.config import InitialMember, parse_url
from trioetcd.testing.cluster import MemoryCluster


@contextmanager
def resolving_names(cluster, past, release, lookup_seconds=0):
    """Let the members' names resolve, if the cluster needs that. All members must then run `release`."""
    if past is not Past.CAPITALS and not lookup_seconds:
        yield
        return
    addresses = {one.name: one.config.listen_peer_urls[0].host for one in cluster.members}
    with (
        patch.object(names, "begin_step", module_of(release, "net.sockets").begin_step),
        names.name_server(cluster, addresses, lookup_seconds=lookup_seconds),
    ):
        yield


async def live_through(past, cluster, founder, scratch):
    """Start a cluster that has not run yet."""
    if past is Past.GROWN:
        await _grow(cluster, founder)
    elif past is Past.JOINED:
        await _grow(cluster, founder)
        for member in cluster.members:  # `join` finds these out itself, so they are missing from a later `serve`
            _configure(member, initial_cluster=(), initial_cluster_state="new")
    elif past is Past.CAPITALS:
        for member in cluster.others(founder):
            _configure(member, initial_advertise_peer_urls=(parse_url(f"http://{member.name}:2380"),))
        await _grow(cluster, founder, spell=lambda url: f"http://{url.host.upper()}:{url.port}")
    elif past is Past.PROMOTED:
        await _promote(cluster, scratch)
    else:
        await cluster.start_all()
        await trio.sleep(6)
    if past is Past.RESTORED:
        await _restore(cluster, scratch)
    elif past is Past.REGROWN:
        await _regrow(cluster, founder)
    elif past is Past.FIVE:
        await cluster.add_member()
        await cluster.add_member()


def _configure(member, **settings):
    member.config = replace(member.config, **settings)


async def _grow(cluster, founder, spell=str):
    listed = ()
    for member in (founder, *cluster.others(founder)):
        urls = member.config.initial_advertise_peer_urls
        listed += (InitialMember(member.name, urls),)
        if member is not founder:
            await trio.sleep(6)
            await founder.client.call(m.MemberAddRequest(peerURLs=list(map(spell, urls))))
        _configure(member, initial_cluster=listed, initial_cluster_state="new" if member is founder else "existing")
        await member.start()


async def _restore(cluster, scratch):
    pairs = read_snapshot(await save_snapshot(cluster.members[0], scratch))
    for member in cluster.members:
        await member.kill()
        restore_pairs(member, pairs, replace(member.config, initial_cluster_token="restored"))
    await cluster.start_all()


async def _promote(cluster, scratch):
    """`standby init` adds the snapshot's hash to the token."""
    token = cluster.members[0].config.initial_cluster_token
    async with MemoryCluster(1, seed=9) as source:
        snapshot = await save_snapshot(source.members[0], scratch)
        for member in cluster.members:
            _configure(member, initial_cluster_token=f"{token}-hash")
        await start_standby(cluster, snapshot, cluster.members[0]._wal_segment_bytes)
        await trio.sleep(6)
        await Pair(source, cluster, source.client, cluster.client, snapshot, simulated_runtime()).promote()
    for member in cluster.members:
        _configure(member, initial_cluster_token=token)


async def _regrow(cluster, survivor):
    configs = [one.config for one in cluster.members]
    for member in cluster.members:
        await member.kill()
    for member in cluster.others(survivor):
        member.wipe()
    _configure(survivor, force_new_cluster=True)
    await survivor.start()
    await survivor.stop()
    _configure(survivor, force_new_cluster=False)
    await _grow(cluster, survivor)
    for member, config in zip(cluster.members, configs, strict=True):
        member.config = config
