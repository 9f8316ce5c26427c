"""Operator mistakes that Raft alone would not notice, one at a time. `test_random_mistakes.py` combines them."""

from dataclasses import replace

import pytest
import trio

from tests.harness.mistakes import (
    at_address,
    clone,
    configure,
    copy_disk,
    failure_of,
    restore_member,
    save_snapshot,
    set_disk,
    start_together,
    try_start,
)
from tests.node.remedies import error_of
from tests.startup.observing import Logs, follower_of, is_serving, write
from trioetcd.api import messages as m
from trioetcd.config import StartRefused
from trioetcd.raft import LogLost
from trioetcd.testing.cluster import MemoryCluster


@pytest.fixture
def logs():
    return Logs()


async def test_forcing_a_stale_follower_leaves_the_majority_serving(autojump_clock, logs):
    async with logs.cluster() as cluster:
        stale, leader = await follower_of(cluster)
        await stale.stop()
        await write(leader)
        stale.config = replace(stale.config, force_new_cluster=True)
        cluster.isolate(stale)
        await stale.start()
        await stale.client.put("forced", "1")
        cluster.heal()
        await trio.sleep(30)
        for member in cluster.others(stale):
            assert member.is_running
            await member.client.put("later", "1")
            assert logs.of(member, "refusing a peer that has a different history")
        assert logs.of(stale, "was removed when this cluster was started with --force-new-cluster")
        assert not (await stale.client.get("later")).kvs


async def test_one_peer_cannot_stop_a_majority_by_reporting_its_removal(autojump_clock, logs):
    """This is what a member reports after an earlier release has forced it."""
    async with logs.cluster() as cluster:
        stale, leader = await follower_of(cluster)
        healthy, stale_id = cluster.others(stale), stale.id
        await stale.stop()
        for _ in range(30):
            for member in healthy:
                member.parts.standing.note_removal(stale_id)
            await trio.sleep(1)
        await write(leader)
        assert logs.of(leader, "waiting for other peers to confirm")


async def test_a_removed_member_that_reaches_only_one_peer_still_stops(autojump_clock):
    async with MemoryCluster(3) as cluster:
        removed, leader = await follower_of(cluster)
        removed_id = removed.id
        await removed.stop()
        await trio.sleep(6)
        await leader.client.call(m.MemberRemoveRequest(ID=removed_id))
        await cluster.wait_converged()
        await leader.kill()
        await removed.start()
        with trio.fail_after(15):
            await removed.wait_ended()


@pytest.mark.parametrize("bump", [0, 1_000_000])
async def test_one_restored_member_is_refused_by_the_others(autojump_clock, logs, tmp_path, bump):
    async with logs.cluster() as cluster:
        restored, leader = await follower_of(cluster)
        await write(leader)
        snapshot = await save_snapshot(leader, tmp_path)
        await restored.stop()
        restore_member(restored, snapshot, bump=bump)
        assert "this member was restored from a snapshot, and the other was not" in await error_of(restored)
        cluster.isolate(restored)
        await restored.start()
        cluster.heal()
        await trio.sleep(10)
        await write(leader)
        assert not restored.parts.leadership.has_leader
        assert logs.of(restored, "this member was restored from a snapshot, and the other was not")
        assert logs.of(leader, "the peer was restored from a snapshot, and the other was not")


@pytest.mark.parametrize("bumps", [(0, 0, 0), (9, 9, 9), (9, 0, 0)])
async def test_members_restored_from_one_file_join_only_those_with_the_same_options(autojump_clock, tmp_path, bumps):
    async with MemoryCluster(3) as cluster:
        await write(cluster.members[0])
        snapshot = await save_snapshot(cluster.members[0], tmp_path)
        for member, bump in zip(cluster.members, bumps, strict=True):
            await member.kill()
            restore_member(member, snapshot, bump=bump)
        await cluster.start_all()
        await trio.sleep(5)
        assert [await is_serving(one) for one in cluster.members] == [bump == bumps[-1] for bump in bumps]


@pytest.mark.parametrize("is_original_late", [False, True])
async def test_a_copy_of_a_running_member_stops(autojump_clock, logs, is_original_late):
    async with logs.cluster() as cluster:
        original, leader = await follower_of(cluster)
        await write(leader)
        await cluster.wait_converged()
        copy = clone(cluster, original, "copy")
        if is_original_late:
            await original.stop()
            copy.config = replace(copy.config, name=original.name)
            for member in cluster.others(original):
                cluster.network.partition("copy", member.name)
        await try_start(copy)
        if is_original_late:
            await original.start()
        logs.entries.clear()
        await trio.sleep(10)
        assert f"member {original.id:x} is already running at http://" in str(failure_of(copy))
        assert not logs.of(original, "became inactive")
        await write(original)


@pytest.mark.parametrize("is_restored", [False, True])
async def test_a_second_process_with_the_flags_of_a_member_stops_before_the_first_election(
    autojump_clock, tmp_path, is_restored
):
    """The third machine has the first one's unit file, and listens on all interfaces."""
    async with MemoryCluster(3, start=is_restored) as cluster:
        original, other, second = cluster.members
        second.config = replace(
            original.config,
            listen_peer_urls=second.config.listen_peer_urls,
            listen_client_urls=second.config.listen_client_urls,
        )
        if is_restored:
            snapshot = await save_snapshot(original, tmp_path)
            for member in cluster.members:
                await member.kill()
                restore_member(member, snapshot)
        await original.start()
        await try_start(second)
        assert "is already running at http://" in str(failure_of(second))
        await other.start()
        await write(original)


async def test_a_directory_with_the_name_and_address_of_another_member_is_refused(autojump_clock):
    async with MemoryCluster(3) as cluster:
        first, second, _ = cluster.members
        await first.stop()
        await second.stop()
        own = copy_disk(second)
        set_disk(second, copy_disk(first))
        await try_start(second)
        assert "(m0), but the flags are those of member" in str(failure_of(second))
        set_disk(second, own)
        await cluster.start_all()
        await write(second)


async def test_a_rename_works_and_is_logged(autojump_clock, logs):
    async with logs.cluster() as cluster:
        member = cluster.members[0]
        await member.stop()
        member.config = replace(member.config, name="renamed")
        await member.start()
        assert {one.name for one in (await member.client.member_list()).members} == {"renamed", "m1", "m2"}
        assert [line["stored_name"] for line in logs.of(member, "renaming this member")] == ["m0"]


@pytest.mark.parametrize("is_registered", [False, True])
async def test_a_member_moves_to_a_new_address(autojump_clock, logs, is_registered):
    async with logs.cluster() as cluster:
        member, leader = await follower_of(cluster)
        update = m.MemberUpdateRequest(ID=member.id, peerURLs=["http://10.0.1.1:2380"])
        await member.stop()
        if is_registered:
            await leader.client.call(update)
        at_address(member, "10.0.1.1")
        await member.start()
        await trio.sleep(5)
        assert (
            len(logs.of(member, f"trioetcd member update {member.id:x} --peer-urls=http://10.0.1.1:2380"))
            != is_registered
        )
        await leader.client.call(update)
        await trio.sleep(5)
        await write(member)


async def test_a_cluster_forced_at_a_new_address_can_be_joined(autojump_clock):
    async with MemoryCluster(3) as cluster:
        survivor = cluster.members[0]
        for member in cluster.members:
            await member.kill()
        at_address(survivor, "10.0.1.1", force_new_cluster=True)
        await survivor.start()
        assert [one.peerURLs for one in (await survivor.client.member_list()).members] == [["http://10.0.1.1:2380"]]
        cluster.members = (survivor,)
        await write(await cluster.add_member(through=survivor.client))


@pytest.mark.parametrize("place", ["leader", "follower"])
async def test_a_rolled_back_member_stops_even_after_an_election(autojump_clock, place):
    async with MemoryCluster(3) as cluster:
        follower, leader = await follower_of(cluster)
        victim = leader if place == "leader" else follower
        old = copy_disk(victim)
        await write(leader)
        await trio.sleep(5 if victim is leader else 0.1)  # only the leader learns of progress without a probe
        await victim.kill()
        await trio.sleep(5)
        leader = await cluster.wait_leader()
        (successor,) = set(cluster.running) - {leader}
        await leader.client.call(m.MoveLeaderRequest(targetID=successor.id))
        set_disk(victim, old)
        for kind in (LogLost, StartRefused):
            assert "missing acknowledged entries" in await error_of(victim)
            assert isinstance(failure_of(victim), kind)
        await write(successor)


@pytest.mark.parametrize("mistake", ["wipe", "roll back"])
@pytest.mark.parametrize("delay_seconds", [0, 20], ids=["together", "the intact member is late"])
@pytest.mark.parametrize("seed", range(3))
async def test_a_majority_that_lost_data_does_not_overwrite_the_last_copy(autojump_clock, mistake, delay_seconds, seed):
    async with MemoryCluster(3, seed=seed) as cluster:
        intact, *others = cluster.members
        disks = [copy_disk(one) for one in others]
        await write(intact)
        for member in cluster.members:
            await member.stop()
        async with trio.open_nursery() as nursery:
            for member, disk in zip(others, disks, strict=True):
                member.wipe() if mistake == "wipe" else set_disk(member, disk)
                nursery.start_soon(try_start, member)
            await trio.sleep(delay_seconds)
            await intact.start()
        await trio.sleep(10)
        assert (await intact.client.get("", prefix=True, serializable=True)).count == 5
        if delay_seconds:
            assert not await is_serving(intact)
        else:  # a wiped member may be refused instead
            assert all([(await one.client.get("", prefix=True)).count == 5 for one in others if one.is_running])


async def test_a_rolled_back_majority_elects_no_leader_although_it_campaigns_first(autojump_clock):
    async with MemoryCluster(3) as cluster:
        intact, *others = cluster.members
        disks = [copy_disk(one) for one in others]
        await write(intact)
        for member in cluster.members:
            await member.stop()
        for member, disk in zip(others, disks, strict=True):
            set_disk(member, disk)
        configure(intact, election_timeout_ms=20_000)
        await start_together(*cluster.members, settle_seconds=60)
        assert await cluster.wait_leader() is intact
        assert [(await one.client.get("", prefix=True)).count for one in cluster.members] == [5, 5, 5]
