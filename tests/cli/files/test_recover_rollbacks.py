"""Recovery from rolled-back disks: the choice of `recover`, volumes that were restored together, and marks."""

import re

import pytest
import trio

from tests.cli.files.recovering import remove_mark_as_documented, run, snapshot_volume, start_forced
from tests.harness.mistakes import try_start
from tests.node.remedies import assert_is_voter, error_of, write_witness
from tests.node.space.real_disks import Lines, cluster_on
from trioetcd.tools.standby.snapshots import read_position

KEPT = "This member keeps its data, but does not serve it"


async def write(member, prefix, count):
    for number in range(count):
        await member.client.put(f"{prefix}/{number}", "acknowledged")
    await trio.sleep(6)  # the members store the commit, and report their progress to each other


async def count_of(member, prefix):
    return len((await member.client.get(f"{prefix}/", prefix=True)).kvs)


async def stop_all(cluster):
    for member in cluster.running:
        await member.stop()


def recover(*members):
    return run("recover", *(one.config.data_dir for one in members))


async def mark_after_100_writes(cluster):
    """Return a member that lacks 100 writes, a marked one that has them but not the next, and the stopped leader."""
    await write_witness(cluster)
    leader = cluster.leader()
    lagging, marked = cluster.others(leader)
    await lagging.stop()
    await write(leader, "early", 100)
    roll_back = await snapshot_volume(marked)
    await cluster.wait_leader()
    await write(leader, "late", 1)
    await marked.stop()
    roll_back()
    assert "missing acknowledged entries" in await error_of(marked)
    await leader.stop()
    assert KEPT in await error_of(marked)
    return lagging, marked, leader


@pytest.mark.parametrize("is_marked_first", [False, True])
async def test_a_marked_member_is_chosen_if_it_has_writes_that_the_other_lacks(
    autojump_clock, tmp_path, is_marked_first
):
    async with cluster_on(tmp_path, 3, Lines()) as cluster:
        lagging, marked, _ = await mark_after_100_writes(cluster)
        survivors = [marked, lagging] if is_marked_first else [lagging, marked]
        run("utl", "export", *(one.config.data_dir for one in survivors), tmp_path / "f")
        assert read_position(tmp_path / "f").revision == 102
        assert await count_of(await start_forced(cluster, recover(*survivors)), "early") == 100


async def restore_volumes_of_different_moments(cluster):
    """Leave the members stopped, and return the one whose volume has ten writes that the others lack."""
    await write_witness(cluster)
    *older, newest = cluster.members
    rollbacks = [await snapshot_volume(one) for one in older]
    await write(await cluster.wait_leader(), "between", 10)
    rollbacks.append(await snapshot_volume(newest))
    await write(await cluster.wait_leader(), "after", 1)
    await stop_all(cluster)
    for roll_back in rollbacks:
        roll_back()
    return newest


@pytest.mark.parametrize("size", [3, 5])
async def test_volumes_of_different_moments_start_in_the_advised_order(autojump_clock, tmp_path, size):
    async with cluster_on(tmp_path, size, Lines()) as cluster:
        newest = await restore_volumes_of_different_moments(cluster)
        (names,) = re.findall(r"Start only (.*) first", recover(*cluster.members))
        for member in cluster.members:  # the newest is the last of them
            if member.name in names:
                await member.start()
                await trio.sleep(20)
        assert await count_of(newest, "between") == 10
        await cluster.start_all()
        await trio.sleep(20)
        assert len(cluster.running) == size
        for member in cluster.members:
            await assert_is_voter(cluster, member)
            assert await count_of(member, "between") == 10


async def test_older_volumes_that_serve_first_are_marked_and_the_newest_recovers_the_cluster(autojump_clock, tmp_path):
    async with cluster_on(tmp_path, 3, Lines()) as cluster:
        newest = await restore_volumes_of_different_moments(cluster)
        for member in cluster.others(newest):
            await member.start()
        assert await count_of(await cluster.wait_leader(), "between") == 0
        await newest.start()
        await trio.sleep(20)
        await stop_all(cluster)
        for member in cluster.others(newest):
            assert KEPT in await error_of(member)
        assert "Run this command on each history's directories separately" in recover(*cluster.members)
        assert await count_of(await start_forced(cluster, recover(newest)), "between") == 10


async def test_a_majority_that_lacks_the_writes_of_a_marked_member_is_not_called_complete(autojump_clock, tmp_path):
    async with cluster_on(tmp_path, 3, Lines()) as cluster:
        newest = await restore_volumes_of_different_moments(cluster)
        newest.config.layout.stop_mark.write_text("1000\nit was rolled back\n")
        advice = recover(*cluster.members)
        assert "nothing is lost" not in advice
        assert await count_of(await start_forced(cluster, advice), "between") == 10


async def test_members_serve_again_once_wrong_marks_are_removed(autojump_clock, tmp_path):
    async with cluster_on(tmp_path, 3, Lines()) as cluster:
        await write_witness(cluster)
        await stop_all(cluster)
        for member in cluster.members[:2]:
            member.config.layout.stop_mark.write_text("1000\na member of another cluster stopped it\n")
            assert KEPT in await error_of(member)
            remove_mark_as_documented(member)
        await cluster.start_all()
        for member in cluster.members:
            await assert_is_voter(cluster, member)


async def test_removing_a_correct_mark_loses_an_acknowledged_write(autojump_clock, tmp_path):
    async with cluster_on(tmp_path, 3, Lines()) as cluster:
        lagging, marked, _ = await mark_after_100_writes(cluster)
        remove_mark_as_documented(marked)
        for member in (lagging, marked):
            await try_start(member)
        assert await count_of(await cluster.wait_leader(), "late") == 0
