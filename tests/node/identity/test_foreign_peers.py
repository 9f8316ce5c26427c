"""Splits that the rules do not stop, and the two levels at which they are reported."""

import pytest
import trio

from tests.harness.mistakes import configure, failure_of, listing, restore_member, save_snapshot, start_together
from tests.node.identity.twins import foreign_peers, stale_name
from tests.node.remedies import peer_url, write_witness
from tests.startup.observing import Logs, follower_of, write
from trioetcd.api import messages as m
from trioetcd.node.identity.foreign_peers import FOUND
from trioetcd.testing.cluster import MemoryCluster


async def errors_of(*members):
    return [error for member in members for error in (await member.client.status()).errors]


async def found_apart(cluster, member):
    """Let a member found a cluster of its own on an empty disk, and write to it before the others notice."""
    await member.kill()
    member.wipe()
    configure(member, initial_cluster=listing(member), initial_cluster_token="other")
    cluster.isolate(member)
    await member.start()
    await write(member)
    cluster.heal()


async def test_a_split_raises_the_gauge_at_once_and_an_error_after_ten_seconds(autojump_clock):
    logs = Logs()
    async with logs.cluster() as cluster:
        await write_witness(cluster)
        lone, _ = await follower_of(cluster)
        lone_id, others = lone.id, cluster.others(lone)
        await found_apart(cluster, lone)
        await trio.sleep(5)
        assert [foreign_peers(one) for one in (*others, lone)] == [1, 1, 0]
        assert not await errors_of(*cluster.members)
        await trio.sleep(10)
        assert [f"another cluster serves at {peer_url(lone)}" in one for one in await errors_of(*others)] == [True] * 2
        assert [len(logs.of(one, FOUND)) for one in others] == [1, 1]
        assert [failure_of(one) for one in cluster.members] == [None] * 3
        await others[0].client.call(m.MemberRemoveRequest(ID=lone_id))
        await trio.sleep(6)
        assert [foreign_peers(one) for one in others] == [0, 0]
        assert not await errors_of(*others)


async def test_the_error_ends_with_the_other_cluster_and_the_gauge_outlasts_a_short_gap(autojump_clock):
    async with MemoryCluster(3) as cluster:
        await write_witness(cluster)
        lone, leader = await follower_of(cluster)
        await found_apart(cluster, lone)
        await trio.sleep(15)
        assert await errors_of(leader)
        await lone.stop()
        await trio.sleep(6)
        assert (foreign_peers(leader), await errors_of(leader)) == (1, [])
        await trio.sleep(15)
        assert foreign_peers(leader) == 0


async def test_a_member_without_a_quorum_raises_only_the_gauge(autojump_clock):
    async with MemoryCluster(3) as cluster:
        await write_witness(cluster)
        lone, witness, down = cluster.members
        await down.kill()
        await found_apart(cluster, lone)
        await trio.sleep(20)
        assert (foreign_peers(witness), await errors_of(witness)) == (1, ["etcdserver: no leader"])


@pytest.mark.parametrize("keeps_streams", [False, True])
async def test_a_stale_name_raises_only_the_gauge_of_the_dialers(autojump_clock, keeps_streams):
    """Streams outlast a change of the name, and then no connection is ever refused."""
    async with MemoryCluster(3, seed=1) as cluster, MemoryCluster(1, seed=2) as other:
        moved, _ = await follower_of(cluster)
        dialers = cluster.others(moved)
        await trio.sleep(1)
        with stale_name(cluster, peer_url(moved), other.members[0]):
            if not keeps_streams:
                await moved.kill()
            await trio.sleep(40)
            assert [foreign_peers(one) for one in (*dialers, *other.members)] == [1, 1, 0]
            assert not await errors_of(*dialers, *other.members)


async def test_a_second_peer_url_is_checked_although_the_first_works(autojump_clock):
    async with MemoryCluster(3, seed=1) as cluster, MemoryCluster(1, seed=2) as other:
        member, leader = await follower_of(cluster)
        second = "http://10.0.9.9:2380"
        await leader.client.call(m.MemberUpdateRequest(ID=member.id, peerURLs=[peer_url(member), second]))
        with stale_name(cluster, second, other.members[0]):
            await trio.sleep(25)
            assert foreign_peers(leader) == 1


async def test_a_rolling_restore_causes_no_error_about_a_split(autojump_clock, tmp_path):
    async with MemoryCluster(3) as cluster:
        await write_witness(cluster)
        snapshot = await save_snapshot(cluster.members[0], tmp_path)
        for member in cluster.members:
            await member.stop()
            restore_member(member, snapshot)
            cluster.isolate(member)
            await start_together(member, settle_seconds=1)
            cluster.heal()
            await trio.sleep(15)
            gauges = [foreign_peers(one) for one in cluster.members]
            assert any(gauges) or member is cluster.members[-1]
            assert not any(one.parts.standing.errors() for one in cluster.members)
