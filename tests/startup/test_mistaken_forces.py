"""Starts with --force-new-cluster that must not force."""

import pytest
import trio

from tests.harness.mistakes import (
    clone,
    configure,
    copy_disk,
    failure_of,
    kill_all,
    restore_member,
    save_snapshot,
    set_disk,
    start_together,
    try_start,
)
from tests.node.identity.names import name_server
from tests.node.remedies import assert_is_voter, error_of, write_witness
from tests.startup.observing import follower_of, is_serving
from trioetcd.api import messages as m
from trioetcd.testing.cluster import MemoryCluster

REFUSED = "would create a second cluster"


@pytest.mark.parametrize(("size", "running", "is_refused"), [(3, 2, True), (5, 3, True), (5, 2, False)])
async def test_a_majority_without_a_leader_prevents_a_force(autojump_clock, size, running, is_refused):
    async with MemoryCluster(size) as cluster:
        await write_witness(cluster)
        await trio.sleep(2)
        forced, *others = cluster.members
        for member in (forced, *others[running:]):
            await member.stop()
        for member in others[1:running]:
            cluster.network.partition(others[0].name, member.name)
        configure(forced, force_new_cluster=True)
        await try_start(forced)
        assert (REFUSED in str(failure_of(forced))) == is_refused
        if is_refused:
            cluster.heal()
            await cluster.start_all()  # the flag is spent
            await assert_is_voter(cluster, forced)
        else:
            assert await is_serving(forced)


async def test_the_original_of_a_copy_counts_toward_the_majority_that_prevents_its_force(autojump_clock):
    async with MemoryCluster(3) as cluster:
        await write_witness(cluster)
        await trio.sleep(2)
        original, copy, other = cluster.members
        await copy.stop()
        set_disk(copy, copy_disk(original))
        cluster.network.partition(original.name, other.name)
        configure(copy, force_new_cluster=True)
        await try_start(copy)
        assert "a majority of the voters is running" in str(failure_of(copy))
        cluster.heal()
        await cluster.wait_leader()


async def test_a_quorum_that_is_registered_by_name_prevents_the_force_of_a_restore_by_address(autojump_clock, tmp_path):
    """Neither side lists the other, but the force would evict the members that serve."""
    async with MemoryCluster(3) as cluster:
        with name_server(cluster, {f"node{number}": f"10.0.0.{number + 1}" for number in range(3)}):
            for number, member in enumerate(cluster.members):
                await cluster.client.call(m.MemberUpdateRequest(ID=member.id, peerURLs=[f"http://node{number}:2380"]))
                await trio.sleep(2)
            await write_witness(cluster)
            member, _ = await follower_of(cluster)
            snapshot = await save_snapshot(member, tmp_path)
            await member.stop()
            restore_member(member, snapshot)
            configure(member, force_new_cluster=True)
            await try_start(member)
            assert REFUSED in str(failure_of(member))
            assert [await is_serving(one) for one in cluster.others(member)] == [True, True]


async def test_a_learner_does_not_count_toward_the_majority_that_prevents_a_force(autojump_clock):
    async with MemoryCluster(3) as cluster:
        forced, lost, _ = cluster.members
        await cluster.add_member(is_learner=True)
        await write_witness(cluster)
        await trio.sleep(2)
        await lost.kill()
        await forced.kill()
        configure(forced, force_new_cluster=True)
        await forced.start()
        assert await is_serving(forced)


async def test_a_slow_name_server_does_not_hide_a_quorum_from_a_force(autojump_clock):
    async with MemoryCluster(3) as cluster:
        await write_witness(cluster)
        member, _ = await follower_of(cluster)
        await member.stop()
        configure(member, force_new_cluster=True)
        with name_server(cluster, {}, lookup_seconds=3):
            await try_start(member)
        assert REFUSED in str(failure_of(member))


async def test_members_meet_through_a_slow_name_server(autojump_clock):
    async with MemoryCluster(3) as cluster:
        survivor, former, _ = cluster.members
        await write_witness(cluster)
        await kill_all(cluster)
        configure(survivor, force_new_cluster=True)
        await survivor.start()
        with name_server(cluster, {}, lookup_seconds=5):
            await try_start(former)
        assert "was started with --force-new-cluster" in str(failure_of(former))


async def test_a_copy_finds_its_original_through_a_slow_name_server(autojump_clock):
    async with MemoryCluster(3) as cluster:
        await write_witness(cluster)
        copy = clone(cluster, cluster.members[0], "copy")
        with name_server(cluster, {}, lookup_seconds=3):
            assert "is already running at" in await error_of(copy)


async def test_the_first_start_of_a_founder_uses_the_flag_up(autojump_clock):
    async with MemoryCluster(1, force_new_cluster=True) as cluster:
        (founder,) = cluster.members
        added = [await cluster.add_member(), await cluster.add_member()]
        await founder.stop()
        await write_witness(cluster)
        await kill_all(cluster)
        await start_together(founder, settle_seconds=3)
        await start_together(*added, settle_seconds=3)
        await assert_is_voter(cluster, founder)
        assert len(cluster.running) == 3


async def test_a_signal_ends_the_wait_for_the_peers_and_nothing_is_forced(autojump_clock):
    async with MemoryCluster(3) as cluster, trio.open_nursery() as nursery:
        await write_witness(cluster)
        member, _ = await follower_of(cluster)
        await member.stop()
        cluster.isolate(member)
        configure(member, force_new_cluster=True)
        nursery.start_soon(member.start)
        await trio.sleep(0.5)
        await member.stop()
        assert not member.filesystem.exists(member.config.layout.force_note)
        await trio.sleep(0.1)
        cluster.heal()
        configure(member, force_new_cluster=False)
        await member.start()
        await assert_is_voter(cluster, member)
