"""No task of a member keeps the state that a snapshot has replaced."""

import weakref

import trio

from trioetcd.testing.cluster import MemoryCluster
from trioetcd.util import gc_tuning as garbage


async def test_a_follower_frees_its_former_index_without_the_garbage_collector(autojump_clock):
    async with MemoryCluster(3, snapshot_count=5, snapshot_catchup_entries=2) as cluster:
        leader = await cluster.wait_leader()
        follower = cluster.others(leader)[0]
        await follower.client.put("k", "v", lease=await follower.client.lease_grant(600))
        await follower.client.compact(2)
        async with follower.client.watch("k"):
            await follower.client.get("k")
            index = weakref.ref(follower.parts.machine.store.index)
            with garbage.paused():
                cluster.isolate(follower)
                for number in range(30):
                    await leader.client.put("k", str(number))
                await trio.sleep(10)
                cluster.heal()
                await trio.sleep(10)
                assert await follower.client.get_value("k") == b"29"
                assert index() is None
