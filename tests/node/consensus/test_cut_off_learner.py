"""A learner never campaigns, but must still notice that its leader is gone. `snapshot save` relies on that."""

import trio

from trioetcd.testing.cluster import MemoryCluster


async def test_a_learner_reports_a_leader_only_while_it_hears_from_one(autojump_clock):
    async with MemoryCluster(1) as cluster:
        leader = await cluster.wait_leader()
        learner = await cluster.add_member(is_learner=True)
        await cluster.wait_converged()
        for _ in range(20):
            await trio.sleep(0.5)
            assert (await learner.client.status()).leader == leader.id

        cluster.isolate(learner)
        await leader.client.put("k", "v")
        await trio.sleep(2.2)
        assert not (await learner.client.status()).leader

        cluster.heal()
        await cluster.wait_converged()
        assert (await learner.client.status()).leader == leader.id
