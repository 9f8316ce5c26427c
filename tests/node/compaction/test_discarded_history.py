"""`--compact-when-full` discards the least history that keeps writes going, and none for a passing shortage."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio

from tests.node.logs import Log
from trioetcd.client.errors import Compacted, NoSpace
from trioetcd.node.environment import ProcessMemory
from trioetcd.node.space import memory_quota
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember

QUOTA = 1_000_000
OLD_SECONDS = 1210


async def rewrite(client, percent, *, pause_seconds=0.1):
    for _ in range(percent):
        await client.put("hot", bytes(10_000))
        await trio.sleep(pause_seconds)


def compacted(cluster):
    return cluster.members[0].parts.machine.store.compact_revision


async def test_a_compaction_logs_what_it_discarded_and_how_to_forbid_it(autojump_clock, tmp_path):
    log = Log(tmp_path)
    async with MemoryCluster(1, quota_backend_bytes=QUOTA, log=log.logger) as cluster:
        await rewrite(cluster.client, 89)
        assert compacted(cluster) < 0
        await rewrite(cluster.client, 12)
        (line,) = log.lines("compacted the oldest history")
        assert line["discarded-revisions"] == f"1-{compacted(cluster) - 1}"
        assert "--compact-when-full=false" in line["hint"]


async def test_old_history_goes_before_a_recent_deletion(autojump_clock):
    async with MemoryCluster(1, quota_backend_bytes=QUOTA) as cluster:
        client = cluster.client
        await rewrite(client, 10)
        for number in range(78):
            await client.put(f"live/{number}", bytes(10_000))
        await trio.sleep(OLD_SECONDS)
        deletion = (await client.delete("live/", prefix=True)).header.revision
        await rewrite(client, 8)
        assert 0 < compacted(cluster) < deletion
        await rewrite(client, 20)  # only the deletion's history can make space for these
        assert compacted(cluster) >= deletion


async def test_a_deletion_soon_after_a_bulk_load_stays_although_its_tombstones_are_large(autojump_clock):
    async with MemoryCluster(1, quota_backend_bytes=QUOTA) as cluster:
        for number in range(90):
            await cluster.client.put(f"live/{number}".ljust(500), bytes(9500))
        await trio.sleep(10)
        await cluster.client.delete("live/", prefix=True)
        await cluster.client.put("later", "")
        await trio.sleep(60)
        assert compacted(cluster) < 0


async def test_a_deletion_whose_tombstones_exceed_the_quota_stays_until_a_write_is_refused(autojump_clock):
    async with MemoryCluster(1, quota_backend_bytes=QUOTA) as cluster:
        for number in range(77):
            await cluster.client.put(f"live/{number}".ljust(5000), bytes(5000))
        await trio.sleep(60)
        await cluster.client.delete("live/", prefix=True)
        await trio.sleep(60)
        assert compacted(cluster) < 0
        with pytest.raises(NoSpace):
            await cluster.client.put("later", "")
        await trio.sleep(15)
        await cluster.client.put("later", "")


async def test_a_follower_with_a_smaller_storage_quota_compacts(autojump_clock):
    async with MemoryCluster(3, quota_backend_bytes=10 * QUOTA) as cluster:
        leader = await cluster.wait_leader()
        small = cluster.others(leader)[0]
        await small.stop()
        small.config = replace(small.config, quota_backend_bytes=QUOTA)
        await small.start()
        with pytest.raises(NoSpace):
            await rewrite(leader.client, 110)
        await trio.sleep(10)
        await rewrite(leader.client, 10)


async def test_a_followers_passing_alarm_does_not_make_the_leader_compact(autojump_clock, monkeypatch):
    async with MemoryCluster(3, quota_backend_bytes=QUOTA) as cluster:
        leader = await cluster.wait_leader()
        for follower in cluster.others(leader):
            await follower.stop()
            follower.config = replace(follower.config, quota_backend_bytes=10 * QUOTA)
            await follower.start()
            await trio.sleep(2)
        for number in range(91):
            await leader.client.put(f"{number % 2}/{number}", bytes(10_000))
        await trio.sleep(10)
        await leader.client.delete("1/", prefix=True)
        await trio.sleep(20)
        with monkeypatch.context() as burst:
            burst.setattr(memory_quota.MemoryQuota, "is_used_up", lambda quota: quota is follower.parts.memory_quota)
            await leader.client.put("later", "")
            await trio.sleep(2)
            assert leader.is_leader
            assert leader.parts.machine.alarms.no_space
        await trio.sleep(12)
        await leader.client.put("later", "")
        assert compacted(cluster) < 0


async def test_an_alarm_discards_nothing_below_85_percent(autojump_clock):
    async with MemoryCluster(1, quota_backend_bytes=QUOTA) as cluster:
        await rewrite(cluster.client, 84)
        await trio.sleep(OLD_SECONDS)
        with pytest.raises(NoSpace):
            await cluster.client.put("large", bytes(200_000))
        await trio.sleep(60)
        assert compacted(cluster) < 0


@pytest.fixture
def process(monkeypatch):
    """A member with a memory quota of `QUOTA`. Its process grows with its data, beside a host program."""
    process, environment_of = SimpleNamespace(host_bytes=1), MemoryMember._environment

    def environment(member):
        def read_used():
            return process.host_bytes + process.data_bytes()

        def read():
            return ProcessMemory(2 * QUOTA, read_used())

        return replace(environment_of(member), read_memory=read, read_used_memory=read_used)

    process.data_bytes = lambda: 0
    monkeypatch.setattr(memory_quota, "SPARE_BYTES", 0)
    monkeypatch.setattr(memory_quota, "STEP_BYTES", 10_000)
    monkeypatch.setattr(MemoryMember, "_environment", environment)
    return process


async def lock(cluster, process, numbers):
    """Each lock leaves 1% of the quota as history."""
    process.data_bytes = cluster.members[0].parts.memory_quota.retained_bytes
    for number in numbers:
        await cluster.client.put(key := f"lock/{number}".ljust(9848), "")
        await cluster.client.delete(key)
        await trio.sleep(2)


async def test_a_spike_of_the_process_discards_nothing(autojump_clock, process):
    async with MemoryCluster(1) as cluster:
        await lock(cluster, process, range(20))
        await trio.sleep(OLD_SECONDS)
        process.host_bytes = 1_780_000
        with pytest.raises(NoSpace):
            await lock(cluster, process, range(20, 30))
        await trio.sleep(20)
        process.host_bytes = 1
        await trio.sleep(15)
        await lock(cluster, process, range(30, 40))
        assert compacted(cluster) < 0


async def test_a_large_host_program_costs_history_only_when_writes_need_it(autojump_clock, process):
    async with MemoryCluster(1) as cluster:
        quota = cluster.members[0].parts.memory_quota
        await lock(cluster, process, range(44))
        process.host_bytes = 1_430_000
        await lock(cluster, process, [44])
        await trio.sleep(2 * OLD_SECONDS)
        assert (quota.percent > 85, quota.quota_bytes < 0.6 * QUOTA, compacted(cluster)) == (True, True, -1)
        await lock(cluster, process, range(45, 120))
        assert compacted(cluster) > 0


@pytest.mark.parametrize("place", range(3))
async def test_an_operators_compaction_succeeds_although_the_members_own_came_first(autojump_clock, place):
    """The steps for a full store are to delete and compact. Scripts stop at the first error."""
    async with MemoryCluster(3, quota_backend_bytes=QUOTA) as cluster:
        client = cluster.client.at(cluster.members[place].client_url)
        await rewrite(client, 101)
        revision = compacted(cluster)
        assert revision > 0
        for overtaken in (revision, revision - 1):
            assert (await client.compact(overtaken, physical=True)).header.revision > revision
        await client.compact(revision + 1)
        with pytest.raises(Compacted):
            await client.compact(revision + 1)
