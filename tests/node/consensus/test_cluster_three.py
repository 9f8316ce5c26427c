"""Three members: leader failures and restarts, leadership transfers, and the durability of votes and writes."""

import pytest
import trio
from trio.testing import MockClock

from trioetcd.api import messages as m
from trioetcd.raft import LogLost
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.disk import CrashMode

ELECTION_SECONDS = 1.0
TICK_SECONDS = 0.1


async def test_writes_through_any_member_are_visible_on_all(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster:
        for writer in cluster.members:
            await writer.client.put("key", writer.name)
            for reader in cluster.members:
                assert (await reader.client.get("key")).kvs[0].value == writer.name.encode()
        await cluster.wait_converged()
        hashes = {(await member.client.call(m.HashKVRequest())).hash for member in cluster.members}
        assert len(hashes) == 1


@pytest.mark.parametrize("mode", [CrashMode.DROP, CrashMode.ZEROED])
@pytest.mark.parametrize("seed", range(3))
async def test_a_killed_leader_is_replaced_and_rejoins(autojump_clock: MockClock, mode: CrashMode, seed: int) -> None:
    async with MemoryCluster(3, seed=seed) as cluster:
        await cluster.client.put("before", "1")
        old = await cluster.wait_leader()
        await old.kill(mode)
        killed_at = trio.current_time()
        new = await cluster.wait_leader()
        assert trio.current_time() - killed_at <= 2 * ELECTION_SECONDS + 2 * TICK_SECONDS
        await new.client.put("after", "2")
        await old.start()
        await cluster.wait_converged()
        assert {kv.key for kv in (await old.client.get("", prefix=True)).kvs} == {b"before", b"after"}
        assert cluster.leader() is new


async def test_a_graceful_stop_transfers_leadership(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster:
        await cluster.client.put("key", "value")
        old = await cluster.wait_leader()
        stopped_at = trio.current_time()
        await old.stop()
        await cluster.wait_leader()
        assert trio.current_time() - stopped_at < ELECTION_SECONDS / 2
        await old.start()
        await cluster.wait_converged()


async def test_the_cluster_recovers_when_all_members_crash_together(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3, snapshot_count=5, snapshot_catchup_entries=2) as cluster:
        for number in range(20):
            await cluster.client.put(f"{number}", "value")
        for member in cluster.members:
            member.power_off(CrashMode.SUBSET)
        for member in cluster.members:
            await member.wait_ended()
        await cluster.start_all()
        await cluster.wait_leader()
        assert (await cluster.client.get("", prefix=True, count_only=True)).count == 20
        await cluster.wait_converged()


async def test_a_follower_with_a_stalled_disk_does_not_block_writes(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3, disk_seconds=0.02) as cluster:
        leader = await cluster.wait_leader()
        follower = cluster.others(leader)[0]
        follower.stall_disk()
        for number in range(10):
            await leader.client.put(f"{number}", "value")
        assert follower.parts.applier.applied_index < leader.parts.applier.applied_index
        follower.release_disk()
        await cluster.wait_converged()
        assert cluster.leader() is leader


async def test_a_failed_fsync_stops_the_member_and_loses_no_acknowledged_write(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster:
        leader = await cluster.wait_leader()
        await leader.client.put("before", "1")
        leader.may_fail = True
        leader.filesystem.fail_sync()
        with pytest.raises(Exception, match="may or may not"):
            await leader.client.put("during", "2")
        await leader.wait_ended()
        assert isinstance(leader.failure, ExceptionGroup)
        assert "syncing /data/member/wal" in str(leader.failure.exceptions)
        await cluster.wait_leader()
        await cluster.client.put("after", "3")
        await leader.start()
        await cluster.wait_converged()
        keys = {kv.key for kv in (await leader.client.get("", prefix=True)).kvs}
        assert keys >= {b"before", b"after"}


async def test_a_member_exits_if_its_disk_lost_fsynced_log_entries(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster:
        leader = await cluster.wait_leader()
        victim = cluster.others(leader)[0]
        victim.filesystem.syncs_lie = True
        for number in range(20):
            await leader.client.put(f"{number}", "value")
        await cluster.wait_converged()
        await victim.kill(CrashMode.DROP)
        victim.filesystem.syncs_lie = False
        victim.may_fail = True
        with pytest.RaisesGroup(
            pytest.RaisesExc(LogLost, match="The log is missing acknowledged entries"),
            flatten_subgroups=True,
        ):
            await victim.start()  # which raises it if the leader is quick enough
            await victim.wait_ended()
            assert victim.failure is not None
            raise victim.failure
        assert (await leader.client.get("", prefix=True, count_only=True)).count == 20


async def test_the_cluster_version_and_member_names_and_client_urls_are_published(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster:
        await cluster.wait_for(
            lambda: all(member.view.version().etcdcluster == "3.7.0" for member in cluster.members),
            "every member to report the cluster version",
        )
        listed = (await cluster.client.call(m.MemberListRequest(linearizable=True))).members
        assert sorted((one.name, tuple(one.clientURLs)) for one in listed) == [
            (member.name, (member.client_url,)) for member in cluster.members
        ]


async def test_a_restarted_member_catches_up_without_waiting_for_the_next_heartbeat(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3, heartbeat_interval_ms=5_000, election_timeout_ms=50_000) as cluster:
        leader = await cluster.wait_leader()
        away = next(member for member in cluster.members if member is not leader)
        await away.kill()
        await leader.client.put("a", "1")
        started_at = trio.current_time()
        await away.start()
        await cluster.wait_converged()
        assert trio.current_time() - started_at < 1
