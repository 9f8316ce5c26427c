"""One connection cannot fill the queue of proposals."""

from collections import Counter
from random import Random

import trio

from trioetcd.client import EtcdError
from trioetcd.node.consensus import proposals
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import open_client


async def test_a_flood_of_writes_leaves_capacity_for_other_connections(autojump_clock, monkeypatch):
    monkeypatch.setattr(proposals, "WAITING_REQUESTS_MAX", 50)
    monkeypatch.setattr(proposals, "RESERVED_REQUESTS", 10)
    outcomes = Counter()

    async def put(client, name):
        try:
            await client.put(name, "value")
        except EtcdError as error:
            outcomes[name, error.message] += 1
        else:
            outcomes[name, "ok"] += 1

    def connect():
        return open_client(cluster.network, [cluster.members[0].client_url], Random(0), transport="grpc")

    async with MemoryCluster(1) as cluster, connect() as flooder, connect() as bystander:
        (member,) = cluster.members
        member.stall_disk()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(put, flooder, "first")
            await trio.sleep(0.2)
            for _ in range(100):
                nursery.start_soon(put, flooder, "flood")
            await trio.sleep(0.2)
            nursery.start_soon(put, bystander, "bystander")
            await trio.sleep(0.2)
            member.release_disk()
    assert outcomes == {
        ("first", "ok"): 1,
        ("flood", "ok"): 40,
        ("flood", "etcdserver: too many requests"): 60,
        ("bystander", "ok"): 1,
    }
