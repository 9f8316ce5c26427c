"""Writes to a simulated cluster, and observes its members."""

import structlog
import trio
from structlog.testing import LogCapture

from trioetcd.client import EtcdError
from trioetcd.testing.cluster import MemoryCluster


class Logs(LogCapture):
    def cluster(self, size=3, **settings):
        return MemoryCluster(size, log=structlog.wrap_logger(None, processors=[self]), **settings)

    def of(self, member, text):
        return [line for line in self.entries if line.get("logger") == member.name and text in str(line)]


async def write(member, count=5):
    for number in range(count):
        await member.client.put(f"{number}", "value")


async def is_serving(member):
    """Return whether the member responds to a linearizable read."""
    if not member.is_running:
        return False
    with trio.move_on_after(10):
        try:
            await member.client.get("0")
        except EtcdError:
            return False
        return True
    return False


async def follower_of(cluster):
    leader = await cluster.wait_leader()
    return cluster.others(leader)[0], leader
