"""Clients that require a leader, as kube-apiserver's watches do, ride out a leader change."""

import pytest
import trio

from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError
from trioetcd.api.services import RPCS
from trioetcd.node.calls import CallContext
from trioetcd.testing.cluster import MemoryCluster

REQUIRE_LEADER = CallContext(require_leader=True)


async def call(member, name):
    method = member.services.method(next(rpc for rpc in RPCS if rpc.name == name))
    if name == "Watch":
        async with method(REQUIRE_LEADER):
            return
    await method(m.RangeRequest(key=b"k", serializable=True), REQUIRE_LEADER)


@pytest.mark.parametrize("name", ["Watch", "Range"])
@pytest.mark.parametrize("how", ["kill", "stop"])
async def test_a_call_that_requires_a_leader_waits_out_a_short_election(autojump_clock, how, name):
    async with MemoryCluster(3, disk_seconds=0.005) as cluster, trio.open_nursery() as nursery:
        leader = await cluster.wait_leader()
        await trio.sleep(5)
        follower = cluster.others(leader)[0]
        nursery.start_soon(getattr(leader, how))
        await follower.parts.leadership.changed.wait()
        assert not follower.parts.leadership.has_leader
        await call(follower, name)
        assert follower.parts.leadership.has_leader


async def test_calls_that_require_a_leader_fail_immediately_after_a_long_time_without_a_leader(autojump_clock):
    async with MemoryCluster(3) as cluster:
        follower = cluster.others(await cluster.wait_leader())[0]
        cluster.isolate(follower)
        await follower.parts.leadership.changed.wait()
        for seconds in (2.01, 0.001):
            with trio.fail_after(seconds), pytest.raises(ApiError, match="no leader"):
                await call(follower, "Watch")


async def test_a_stopping_leader_serves_clients_until_it_has_a_successor(autojump_clock):
    async with MemoryCluster(3, disk_seconds=0.05) as cluster, trio.open_nursery() as nursery:
        leader = await cluster.wait_leader()
        await trio.sleep(5)
        nursery.start_soon(leader.stop)
        await leader.parts.leadership.changed.wait()
        assert not leader.parts.leadership.has_leader
        assert (await leader.client.call(m.StatusRequest())).leader == 0
