"""A refusal that a supervisor's restarts could overcome says to stop the service."""

import pytest
import trio

from tests.harness.mistakes import clone, configure, failure_of, kill_all, restore_member, save_snapshot
from tests.node.remedies import assert_is_voter, error_of, join, write_witness
from tests.startup.observing import follower_of
from trioetcd.config.advice import as_lines, message_of
from trioetcd.testing.cluster import MemoryCluster

STEP = "  If systemd or another supervisor restarts this member, stop the service first"


def says_to_stop(member):
    return as_lines(message_of(failure_of(member)))[-1].startswith(STEP)


async def test_former_members_of_a_forced_one(autojump_clock):
    async with MemoryCluster(3) as cluster:
        await write_witness(cluster)
        await kill_all(cluster)
        forced, *others = cluster.members
        configure(forced, force_new_cluster=True)
        await forced.start()
        await assert_is_voter(cluster, forced)
        for member in others:
            assert "keeps its data" in await error_of(member)
            assert says_to_stop(member)
            member.wipe()
            assert "was removed from its cluster" in await error_of(member)
            assert says_to_stop(member)
        await forced.stop()
        await forced.start()
        await join(cluster, others[0], forced)


@pytest.mark.parametrize("state", ["wiped", "restored", "forced", "copied", "forced while apart"])
async def test_a_member_that_is_refused_by_a_serving_cluster(autojump_clock, tmp_path, state):
    async with MemoryCluster(3) as cluster:
        member, leader = await follower_of(cluster)
        await write_witness(cluster)
        if state == "copied":
            member = clone(cluster, member, "copy")
        else:
            await member.stop()
        if state == "wiped":
            member.wipe()
        elif state == "restored":
            restore_member(member, await save_snapshot(leader, tmp_path))
        configure(member, force_new_cluster=state.startswith("forced"))
        if state == "forced while apart":
            cluster.isolate(member)
            await member.start()
            member.may_fail = True
            await leader.client.put("only", "here")
            cluster.heal()
            await trio.sleep(20)
        else:
            await error_of(member)
        assert says_to_stop(member)


async def test_a_member_that_waits_to_join_may_keep_restarting(autojump_clock):
    async with MemoryCluster(1) as cluster:
        member = cluster.new_member(await cluster.call_member_add(is_learner=True))
        await kill_all(cluster)
        message = await error_of(member)
        assert "cannot fetch cluster info" in message
        assert "supervisor" not in message
