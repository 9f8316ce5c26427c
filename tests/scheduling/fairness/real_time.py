"""A simulated member behind a server that can use real sockets."""

from contextlib import asynccontextmanager

from tests.frontend.grpc.rig import serving
from trioetcd.testing.cluster import MemoryCluster


@asynccontextmanager
async def member_and_server(clock, *, tcp):
    async with MemoryCluster(1) as cluster:
        clock.rate, clock.autojump_threshold = 1, float("inf")  # real sockets need real time
        async with serving(cluster.members[0].view, tcp=tcp) as server:
            yield cluster.members[0], server
        clock.rate, clock.autojump_threshold = 0, 0
