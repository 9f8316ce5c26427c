"""A simulated cluster whose members are far apart. Clients and the proxy are next to every member."""

from contextlib import asynccontextmanager

import trio

from trioetcd.testing.cluster import MemoryCluster


@asynccontextmanager
async def distant_cluster(size, rtt_seconds, **options):
    async def deliver(arrive):
        await trio.sleep(rtt_seconds / 2)
        arrive()

    def transit(source, target, arrive):
        if {source, target} <= {member.name for member in cluster.members}:
            nursery.start_soon(deliver, arrive)
        else:
            arrive()

    cluster = MemoryCluster(size, **options)
    cluster.network.transit = transit
    async with trio.open_nursery() as nursery, cluster:
        yield cluster
