"""The advice of `recover` works if a membership change was logged, but not committed, when the quorum was lost."""

import re
import shlex
from contextlib import suppress

import pytest
import trio

from tests.cli.files.recovering import run, snapshot_volume, start_forced
from tests.node.remedies import WITNESS, write_witness
from tests.node.space.real_disks import Lines, cluster_on, put_on_disk
from trioetcd.api import messages as m
from trioetcd.client import EtcdError
from trioetcd.tools.standby.snapshots import read_position


async def log_without_quorum(cluster, lost, request):
    """Stop the lost members, let the leader log a change, and stop the others."""
    leader = cluster.leader()
    for member in lost:
        await member.stop()
    with trio.move_on_after(0.5), suppress(EtcdError):
        await leader.client.call(request)
    for member in cluster.running:
        await member.stop()
    assert "ConfChange" in run("utl", "wal", "dump", leader.config.data_dir).splitlines()[-1]


def recover(*members):
    return run("recover", *(one.config.data_dir for one in members))


async def assert_normal_start_works(cluster, members, advice):
    assert "Start them normally" in advice
    for member in members:
        await member.start()
    await trio.sleep(20)
    await cluster.running[0].client.put("later", "value")
    assert await cluster.running[0].client.get_value(WITNESS) == b"intact"


@pytest.mark.parametrize("size", [2, 4])
async def test_half_of_the_voters_are_forced_although_they_logged_a_removal(autojump_clock, tmp_path, size):
    async with cluster_on(tmp_path, size, Lines(), strict_reconfig_check=False) as cluster:
        await write_witness(cluster)
        members = [cluster.leader(), *cluster.others(cluster.leader())]
        survivors, lost = members[: size // 2], members[size // 2 :]
        await log_without_quorum(cluster, lost, m.MemberRemoveRequest(ID=lost[0].id))
        advice = recover(*survivors)
        assert f"{size // 2} of {size} voters survive, which is not a majority" in advice
        await start_forced(cluster, advice)


async def test_a_learner_whose_promotion_was_only_logged_does_not_complete_a_majority(autojump_clock, tmp_path):
    async with cluster_on(tmp_path, 2, Lines(), strict_reconfig_check=False) as cluster:
        leader, (lost,) = cluster.leader(), cluster.others(cluster.leader())
        learner = cluster.new_member(await cluster.call_member_add(is_learner=True))
        put_on_disk(learner, tmp_path / learner.name)
        await learner.start()
        await write_witness(cluster)
        await log_without_quorum(cluster, [lost], m.MemberPromoteRequest(ID=learner.id))
        advice = recover(leader, learner)
        assert "1 of 2 voters survive, which is not a majority" in advice
        await start_forced(cluster, advice)


@pytest.mark.parametrize("removed", ["leader", "follower"])
async def test_both_members_start_normally_to_commit_the_removal_of_one(autojump_clock, tmp_path, removed):
    async with cluster_on(tmp_path, 2, Lines(), strict_reconfig_check=False) as cluster:
        await write_witness(cluster)
        leader, (follower,) = cluster.leader(), cluster.others(cluster.leader())
        target = leader if removed == "leader" else follower
        await log_without_quorum(cluster, [follower], m.MemberRemoveRequest(ID=target.id))
        advice = recover(leader, follower)
        assert "2 of 2 voters survive" in advice
        await assert_normal_start_works(cluster, [leader, follower], advice)


async def test_a_majority_is_forced_if_it_would_commit_the_addition_of_a_missing_voter(autojump_clock, tmp_path):
    async with cluster_on(tmp_path, 3, Lines(), strict_reconfig_check=False) as cluster:
        await write_witness(cluster)
        leader, lost = cluster.leader(), cluster.others(cluster.leader())
        await log_without_quorum(cluster, lost, m.MemberAddRequest(peerURLs=["http://10.0.0.9:2380"]))
        advice = recover(leader, lost[0])
        assert "2 of 4 voters survive" in advice
        await start_forced(cluster, advice)


@pytest.mark.parametrize("change", ["add", "remove follower", "remove leader"])
async def test_older_volumes_do_not_elect_a_leader_before_a_logged_change(autojump_clock, tmp_path, change):
    async with cluster_on(tmp_path, 3, Lines(), strict_reconfig_check=False) as cluster:
        leader, older = cluster.leader(), cluster.others(cluster.leader())
        rollbacks = [await snapshot_volume(one) for one in older]
        await write_witness(cluster)
        await trio.sleep(6)  # the members store the commit
        targets = {"remove follower": older[0], "remove leader": leader}
        request = m.MemberAddRequest(peerURLs=["http://10.0.0.9:2380"])
        await log_without_quorum(
            cluster, older, m.MemberRemoveRequest(ID=targets[change].id) if change in targets else request
        )
        for roll_back in rollbacks:
            roll_back()
        (names,) = re.findall(r"Start only (.*) first, and the others a minute later", recover(leader, *older))
        first = [one for one in (*older, leader) if one.name in names]
        for members in (first, [one for one in older if one not in first]):
            for member in members:
                await member.start()
            await trio.sleep(15)
        assert await cluster.running[0].client.get_value(WITNESS) == b"intact"


async def test_writes_that_only_a_member_with_its_own_removal_has_are_saved(autojump_clock, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    async with cluster_on(tmp_path, 3, Lines(), strict_reconfig_check=False) as cluster:
        await write_witness(cluster)
        leader, (lagging, lost) = cluster.leader(), cluster.others(cluster.leader())
        await lagging.stop()
        revision = (await leader.client.put("acknowledged", "value")).header.revision
        await log_without_quorum(cluster, [lost], m.MemberRemoveRequest(ID=leader.id))
        (command,) = (line for line in recover(leader, lagging).splitlines() if "trioetcd utl export" in line)
        run(*shlex.split(command)[1:])
        assert read_position(tmp_path / "recovered.snap").revision == revision
