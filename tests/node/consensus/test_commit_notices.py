"""When followers are notified of a commit."""

import pytest
import trio
from trio.testing import MockClock

from trioetcd.node.consensus.commit_notices import COMMIT_NOTICE_DELAY_SECONDS
from trioetcd.testing.cluster import MemoryCluster


async def test_idle_followers_learn_the_new_commit_index_after_a_short_delay(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster:
        leader = await cluster.wait_leader()
        await cluster.wait_converged()
        await trio.sleep(5)  # until no follower counts as forwarding writes
        await leader.client.put("a", "b")
        index, begin = leader.parts.applier.applied_index, trio.current_time()
        followers = cluster.others(leader)
        assert [one.parts.applier.applied_index for one in followers] == [index - 1] * 2
        for follower in followers:
            await follower.parts.applier.wait_applied(index)
        assert trio.current_time() - begin == pytest.approx(COMMIT_NOTICE_DELAY_SECONDS)


async def test_a_follower_that_forwarded_a_write_learns_of_the_commit_immediately(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster:
        leader = await cluster.wait_leader()
        follower = cluster.others(leader)[0]
        begin = trio.current_time()
        await follower.client.put("a", "b")
        assert trio.current_time() - begin < COMMIT_NOTICE_DELAY_SECONDS
