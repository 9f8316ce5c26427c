"""Writes over the POST fallback, on links where a small request finishes before an earlier large one."""

import pytest
import trio

from trioetcd.api import messages as m
from trioetcd.node.calls import ANYONE
from trioetcd.testing.cluster import MemoryCluster


async def put(member, key, value):
    await member.services.kv.put(m.PutRequest(key=key, value=value), ANYONE)


async def put_small_values(member):
    while True:
        await put(member, b"small", b"v")
        await trio.sleep(0.02)


@pytest.mark.parametrize("posting", ["follower", "leader"])
async def test_small_writes_do_not_starve_a_large_one(autojump_clock, posting):
    async with MemoryCluster(2) as cluster, trio.open_nursery() as nursery:
        leader = await cluster.wait_leader()
        (follower,) = cluster.others(leader)
        sender, receiver = (follower, leader) if posting == "follower" else (leader, follower)
        cluster.network.block_dials(receiver.name, sender.name)
        cluster.network.drop_connections(leader.name, follower.name)
        cluster.network.limit_bandwidth(leader.name, follower.name, 10e6)
        await trio.sleep(1)
        for _ in range(2):
            nursery.start_soon(put_small_values, sender)
            await trio.sleep(0.01)
        counters = sender.parts.driver._transport.counters
        for _ in range(3):
            sent_bytes = counters()[0].sent_bytes
            with trio.fail_after(0.5):
                await put(sender, b"large", bytes(1_000_000))
            await trio.sleep(0.1)
            assert 1_000_000 < counters()[0].sent_bytes - sent_bytes < 1_100_000, "the value was sent more than once"
        nursery.cancel_scope.cancel()
