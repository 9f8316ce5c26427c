"""A watch delivers 10,000 events exactly once despite server and network faults."""

from random import Random

import pytest
import trio
from trio.testing import MockClock

from tests.client.operations.many_events import KEYS, Follower, write
from trioetcd import client as etcd
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import open_client

pytestmark = pytest.mark.usefixtures("transport")

TRANSACTIONS = 200


async def disturb(cluster: MemoryCluster, followers: list[Follower], random: Random) -> None:
    """Kill members and leaders, drop connections, partition the network, and compact delivered revisions."""
    while True:
        await trio.sleep(random.uniform(0.1, 2))
        match random.choice(("kill", "lead", "cut", "partition", "compact")):
            case "kill" | "lead" as what:
                member = await cluster.wait_leader() if what == "lead" else random.choice(cluster.members)
                await member.kill()
                await trio.sleep(random.uniform(0, 3))
                await member.start()
            case "cut":
                for member in cluster.members:
                    cluster.network.drop_connections("client", member.name)
            case "partition":
                cluster.network.partition("client", random.choice(cluster.members).name)
                await trio.sleep(random.uniform(0, 20))
                cluster.heal()
            case _:
                seen = min(follower.revision for follower in followers)
                try:
                    await cluster.client.compact(seen)
                except etcd.EtcdError:
                    continue  # no leader, or already compacted


async def test_a_watch_delivers_ten_thousand_events(autojump_clock: MockClock) -> None:
    random = Random(7)
    async with MemoryCluster(3, seed=7) as cluster:
        urls = [member.client_url for member in cluster.members]
        async with (
            open_client(cluster.network, urls, random, retry_seconds=30) as client,
            trio.open_nursery() as faults,
        ):
            start = await write(client, "first")
            followers = [Follower() for _ in range(3)]
            ends = [trio.Event() for _ in followers]
            for number, follower in enumerate(followers):  # the last one is slow, and falls behind
                faults.start_soon(follower.run, client, start, ends[number], 0.02 * number)
            async with client.mirror(b"k/", prefix=True) as mirror:
                faults.start_soon(disturb, cluster, followers, random)
                for number in range(TRANSACTIONS):
                    await write(client, str(number))
                last = await write(client, "last")
                with trio.fail_after(300):
                    for end in ends:
                        await end.wait()
                    while mirror.revision < last:
                        await mirror.wait_changed(since=mirror.revision)
                assert dict(mirror) == dict.fromkeys(KEYS, b"last")
            assert all(follower.revision >= start + TRANSACTIONS for follower in followers)
            faults.cancel_scope.cancel()


async def test_a_reconnecting_watch_raises_a_compacted_error_instead_of_skipping_events(
    autojump_clock: MockClock,
) -> None:
    async with MemoryCluster(3) as cluster:
        client = cluster.client
        async with client.watch("k/", prefix=True) as watch:
            await write(client, "1")
            assert len(await anext(watch.revisions())) == len(KEYS)
            for member in cluster.members:
                cluster.network.drop_connections("client", member.name)
            await write(client, "2")
            await client.compact(await write(client, "3"))
            with pytest.raises(etcd.Compacted):
                await read_on(watch)


async def read_on(watch: etcd.Watch) -> None:
    async for event in watch:
        assert event.value == b"2", "the watch delivered a later event instead of raising Compacted"
