"""Members at addresses that were reused or updated, with another token, or with a broken peer URL."""

import pytest
import trio

from tests.harness.mistakes import (
    configure,
    failure_of,
    kill_all,
    listing,
    restore_member,
    save_snapshot,
    start_together,
)
from tests.node.remedies import error_of, write_witness
from tests.startup.observing import is_serving, write
from trioetcd.api import messages as m
from trioetcd.config import Url
from trioetcd.testing.cluster import MemoryCluster

LOST = "has run before on another data directory"


async def found(*members):
    for member in members:
        configure(member, initial_cluster=listing(*members))
    await start_together(*members)


@pytest.mark.parametrize(("is_restored", "keeps_running"), [(False, False), (False, True), (True, False)])
async def test_a_retired_machine_does_not_stop_a_cluster_that_reuses_the_others(
    autojump_clock, tmp_path, is_restored, keeps_running
):
    async with MemoryCluster(4, start=False) as cluster:
        retired, *reused, fresh = cluster.members
        await found(retired, *reused)
        if is_restored:
            snapshot = await save_snapshot(retired, tmp_path)
            await kill_all(cluster)
            for member in (retired, *reused):
                restore_member(member, snapshot)
            await start_together(retired, *reused)
        await write(retired)
        for member in reused if keeps_running else (retired, *reused):
            await member.kill()
        for member in reused:
            member.wipe()
        await found(*reused, fresh)
        assert await is_serving(fresh)
        await write(fresh)
        if not keeps_running:
            await start_together(retired)
        assert [failure_of(one) for one in (*reused, fresh)] == [None] * 3
        await write(fresh)


@pytest.mark.parametrize("witness_has_token", [False, True])
async def test_a_token_that_the_whole_cluster_was_given_does_not_excuse_empty_founders(
    autojump_clock, witness_has_token
):
    """The Kubernetes manifest gives an existing cluster a token with which it was not created."""
    async with MemoryCluster(3) as cluster:
        intact, *empty = cluster.members
        await write_witness(cluster)
        await kill_all(cluster)
        for member in cluster.members if witness_has_token else empty:
            configure(member, initial_cluster_token="trioetcd-production")
        for member in empty:
            member.wipe()
        await start_together(*empty)
        await start_together(intact)
        assert [LOST in str(failure_of(one)) for one in empty] == [witness_has_token] * 2


async def test_empty_founders_meet_a_member_that_knows_them_by_other_urls(autojump_clock):
    async with MemoryCluster(3, start=False) as cluster:
        intact, *empty = cluster.members
        moved = {one: Url("http", one.config.listen_peer_urls[0].host, 2390) for one in cluster.members}
        for member, url in moved.items():
            configure(member, listen_peer_urls=(*member.config.listen_peer_urls, url))
        await start_together(*cluster.members)
        for member, url in moved.items():
            await cluster.client.call(m.MemberUpdateRequest(ID=member.id, peerURLs=[str(url)]))
        await write_witness(cluster)
        await kill_all(cluster)
        for member in empty:
            member.wipe()
        await start_together(*empty)
        await start_together(intact)
        assert [LOST in str(failure_of(one)) for one in empty] == [True] * 2


async def test_a_starting_member_meets_a_peer_whose_first_url_is_down(autojump_clock):
    async with MemoryCluster(3) as cluster:
        survivor, former, _ = cluster.members
        urls = ["http://10.0.0.0:2380", *map(str, survivor.config.initial_advertise_peer_urls)]
        await cluster.client.call(m.MemberUpdateRequest(ID=survivor.id, peerURLs=urls))
        await write_witness(cluster)
        await trio.sleep(1)
        await kill_all(cluster)
        configure(survivor, force_new_cluster=True)
        await survivor.start()
        await survivor.client.call(m.MemberUpdateRequest(ID=survivor.id, peerURLs=urls))
        configure(former, force_new_cluster=True)
        assert "would create a second cluster" in await error_of(former)
