"""The simulated cluster is ready when its block starts, and its threads behave as real ones do."""

import pytest
import trio

from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.server import MemoryServer
from trioetcd.testing.virtual import VirtualEtcd


@pytest.mark.parametrize("disk_seconds", [0, 0.02])
async def test_every_member_of_a_memory_cluster_serves_when_its_block_starts(autojump_clock, disk_seconds):
    async with MemoryCluster(3, disk_seconds=disk_seconds) as cluster:
        for member in cluster.members:
            cluster.isolate(member)
        for member in cluster.members:
            assert (await member.client.status()).header.member_id == member.id


async def test_every_member_of_the_virtual_fixture_serves_when_its_block_starts(autojump_clock):
    async with VirtualEtcd(3, disk_seconds=0.02).running() as etcd:
        await etcd.partition(2)
        async with etcd.connect(2) as client:
            assert (await client.status()).header.member_id == etcd.member(2).id


def test_every_member_of_a_memory_server_serves_when_its_block_starts():
    with MemoryServer(3, disk_seconds=0.02) as etcd:
        etcd.partition(2)
        with etcd.connect(2) as client:
            assert client.status().header.member_id


@pytest.mark.parametrize("is_simulated", [False, True])
@pytest.mark.parametrize("is_cancelled_first", [False, True])
async def test_a_thread_runs_unless_its_task_was_cancelled_before_it_started(is_simulated, is_cancelled_first):
    async with MemoryCluster(1, start=False) as cluster:
        run_blocking = cluster.members[0]._environment().run_blocking if is_simulated else trio.to_thread.run_sync
        done, token = [], trio.lowlevel.current_trio_token()

        def work():
            token.run_sync_soon(scope.cancel)
            done.append("work")

        with trio.CancelScope() as scope:
            if is_cancelled_first:
                scope.cancel()
            await run_blocking(work)
            done.append("result")
    assert done == ([] if is_cancelled_first else ["work", "result"])


async def test_the_block_also_starts_if_the_disk_is_too_slow_to_serve(autojump_clock):
    async with MemoryCluster(1, disk_seconds=10) as cluster:
        (member,) = cluster.members
        assert not member.is_serving
        member.disk_seconds = 0
        await cluster.wait_for(lambda: member.is_serving, "the member to serve")


@pytest.mark.parametrize("limit", [1_572_864, 5_000_000])
async def test_a_simulated_member_stores_the_largest_request_that_it_accepts(autojump_clock, limit):
    value = b"x" * (limit - 100)
    async with MemoryCluster(1, max_request_bytes=limit) as cluster:
        await cluster.client.put("key", value)
        assert await cluster.client.get_value("key") == value
