"""Inconsistent keys are detected: by the leader at runtime, and by the affected member at startup."""

import re
import traceback
from dataclasses import replace

import pytest
import trio
from trio.testing import MockClock

from tests.node.maintenance.stored_data import rot
from tests.node.monitoring.outputs import page
from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.client import EtcdError
from trioetcd.config import LogConfig, StartRefused
from trioetcd.log import make_logger, open_sink
from trioetcd.node import peer_handler
from trioetcd.node.consensus.reads import LinearizableReads
from trioetcd.node.maintenance import corruption, hashing
from trioetcd.testing.cluster import MemoryCluster


async def test_the_leader_detects_a_diverged_member_and_writes_stop(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3, corrupt_check_interval_seconds=8.0) as cluster:
        for number in range(5):
            await cluster.client.put(f"k{number}", "value")
        await cluster.wait_converged()
        await trio.sleep(20)
        assert (await cluster.client.call(m.AlarmRequest())).alarms == []
        leader = await cluster.wait_leader()
        odd = cluster.others(leader)[0]
        rot(odd)
        await trio.sleep(12)
        expected = [m.AlarmMember(memberID=odd.id, alarm=int(m.AlarmType.CORRUPT))]
        assert (await cluster.client.call(m.AlarmRequest())).alarms == expected
        with pytest.raises(EtcdError, match="corrupt cluster"):
            await cluster.client.put("k", "v")
        assert (await cluster.client.get("k1")).count == 1


async def test_the_compact_hash_check_detects_a_diverged_member_after_a_compaction(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3, compact_hash_check_interval_seconds=8.0) as cluster:
        revision = (await cluster.client.put("k", "value")).header.revision
        await cluster.wait_converged()
        leader = await cluster.wait_leader()
        odd = cluster.others(leader)[0]
        rot(odd)
        await trio.sleep(20)
        assert (await cluster.client.call(m.AlarmRequest())).alarms == [], (
            "the compact hash check must not raise an alarm before the first compaction"
        )
        await cluster.client.compact(revision, physical=True)
        await trio.sleep(12)
        expected = [m.AlarmMember(memberID=odd.id, alarm=int(m.AlarmType.CORRUPT))]
        assert (await cluster.client.call(m.AlarmRequest())).alarms == expected


async def test_a_diverged_member_does_not_start(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster:
        await cluster.client.put("k", "value")
        await cluster.wait_converged()
        odd = cluster.members[0]
        odd.config = replace(odd.config, initial_corrupt_check=True)
        await odd.stop()
        await odd.start()
        rot(odd)
        await odd.stop()
        with pytest.raises(StartRefused, match="found data inconsistency with peers"):
            await odd.start()


async def test_unreachable_peers_do_not_fail_the_initial_corruption_check(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3, initial_corrupt_check=True) as cluster:
        await cluster.client.put("k", "value")
        for member in cluster.members:
            await member.stop()
        await cluster.start_all()
        assert (await cluster.client.get("k")).count == 1


@pytest.fixture
def log_path(tmp_path):
    return tmp_path / "log"


def checked_cluster(size, log_path):
    log = make_logger(LogConfig(format="json"), sink=open_sink([str(log_path)]))
    return MemoryCluster(size, corrupt_check_interval_seconds=8.0, log=log)


async def leader_first(cluster):
    await cluster.client.put("k", "value")
    await cluster.wait_converged()
    leader = await cluster.wait_leader()
    return [leader, *cluster.others(leader)]


async def blamed(leader, seconds=30):
    await trio.sleep(seconds)
    return {alarm.memberID for alarm in (await leader.client.call(m.AlarmRequest())).alarms}


async def checks(cluster, result):
    text = await page(cluster, "/metrics", number=cluster.members.index(cluster.leader()))
    return float(re.search(f'trioetcd_corruption_checks_total{{result="{result}"}} (.*)', text)[1])


@pytest.mark.parametrize(("size", "corrupt"), [(3, [0]), (5, [0, 3]), (5, [1, 2])])
async def test_the_corrupt_alarm_names_the_members_whose_hash_differs_from_the_majority(
    autojump_clock, log_path, size, corrupt
):
    async with checked_cluster(size, log_path) as cluster:
        members = await leader_first(cluster)
        for number in corrupt:
            rot(members[number])
        assert await blamed(members[0]) == {members[number].id for number in corrupt}
        assert await checks(cluster, "inconsistent")


async def test_a_learner_that_shares_the_leaders_damage_does_not_outvote_a_healthy_voter(autojump_clock, log_path):
    async with checked_cluster(2, log_path) as cluster:
        await trio.sleep(6)  # the voters must have been connected for a while
        learner = await cluster.add_member(is_learner=True)
        leader, *others = await leader_first(cluster)
        (healthy,) = (one for one in others if one is not learner)
        rot(leader)
        rot(learner)
        assert await blamed(leader) == {corruption.UNKNOWN_MEMBER}

        await healthy.stop()
        await healthy.start()
        await trio.sleep(10)
        assert await healthy.client.get_value("k") == b"value"
        with pytest.raises(EtcdError, match="corrupt cluster"):
            await healthy.client.put("k", "refused")

        for member in (learner, leader, healthy):
            await member.stop()
        healthy.config = replace(healthy.config, force_new_cluster=True)  # one of two voters has no quorum
        await healthy.start()
        await healthy.client.call(m.AlarmRequest(m.AlarmAction.DEACTIVATE, 0, m.AlarmType.CORRUPT))
        await healthy.client.put("k", "accepted")
        assert await blamed(healthy) == set()


@pytest.mark.parametrize("case", ["two members", "three hashes", "one member is down"])
async def test_the_corrupt_alarm_names_no_member_when_no_hash_has_a_majority(autojump_clock, log_path, case):
    async with checked_cluster(2 if case == "two members" else 3, log_path) as cluster:
        leader, *followers = await leader_first(cluster)
        rot(leader)
        if case == "three hashes":
            rot(followers[0], b"!")
        elif case == "one member is down":
            await followers[0].kill()
        assert await blamed(leader) == {0}
        assert "no majority" in log_path.read_text()


def slow_hashing(monkeypatch, module, seconds):
    async def hash_keys(*arguments):
        await trio.sleep(seconds)
        return await hashing.hash_keys(*arguments)

    monkeypatch.setattr(module, "hash_keys", hash_keys)


async def test_the_timeout_for_peer_hashes_grows_with_the_local_hashing_time(autojump_clock, log_path, monkeypatch):
    slow_hashing(monkeypatch, corruption, 40)
    slow_hashing(monkeypatch, peer_handler, 100)
    async with checked_cluster(3, log_path) as cluster:
        leader, follower, _ = await leader_first(cluster)
        rot(follower)
        assert await blamed(leader, 120) == {follower.id}


@pytest.mark.parametrize("reason", ["timed out", "no listener"])
async def test_a_member_skipped_by_the_corruption_check_is_logged_and_counted(
    autojump_clock, log_path, monkeypatch, reason
):
    async with checked_cluster(3, log_path) as cluster:
        leader, follower, _ = await leader_first(cluster)
        assert not await blamed(leader, 10)
        assert (await checks(cluster, "consistent"), await checks(cluster, "incomplete")) == (1, 0)
        if reason == "timed out":
            slow_hashing(monkeypatch, peer_handler, 1000)
        else:
            await follower.kill()
        assert not await blamed(leader)
        lines = [line for line in log_path.read_text().splitlines() if "skipped a member" in line]
        assert any(f"{follower.id:x}" in line and reason in line for line in lines)
        assert await checks(cluster, "incomplete")


async def test_corruption_is_detected_on_a_follower_that_lags_behind_steady_writes(autojump_clock, log_path):
    async with checked_cluster(3, log_path) as cluster:
        leader, follower, _ = await leader_first(cluster)
        rot(follower)
        follower.disk_seconds = 0.5
        with trio.fail_after(12), pytest.raises(EtcdError, match="corrupt cluster"):  # noqa: PT012
            while True:
                await leader.client.put("other", "value")
                await trio.sleep(0.1)
        assert await blamed(leader, 0) == {follower.id}


@pytest.mark.parametrize("is_partitioned", [False, True])
async def test_the_compact_hash_check_is_retried_until_every_member_has_responded(autojump_clock, is_partitioned):
    async with MemoryCluster(3, compact_hash_check_interval_seconds=8.0) as cluster:
        leader, follower, _ = await leader_first(cluster)
        rot(follower)
        if is_partitioned:
            cluster.isolate(follower)
        else:
            await follower.stop()
        await leader.client.compact(2)
        assert not await blamed(leader)
        cluster.heal()
        await cluster.start_all()
        assert await blamed(leader) == {follower.id}


async def test_the_check_waits_for_a_follower_that_has_yet_to_apply_the_compaction(autojump_clock):
    async with MemoryCluster(3, compact_hash_check_interval_seconds=0.1) as cluster:
        leader, follower, _ = await leader_first(cluster)
        rot(leader)
        follower.disk_seconds = 0.5
        await leader.client.compact(2)
        assert await blamed(leader) == {leader.id}


async def test_the_compact_hash_check_is_repeated_until_it_can_name_the_corrupt_member(autojump_clock):
    async with MemoryCluster(3, compact_hash_check_interval_seconds=8.0) as cluster:
        leader, follower, _ = await leader_first(cluster)
        rot(leader)
        await follower.stop()
        await leader.client.compact(2)
        assert await blamed(leader) == {0}
        await follower.start()
        assert await blamed(leader) == {0, leader.id}


async def test_the_timeout_for_peer_hashes_grows_with_the_election_timeout(autojump_clock, monkeypatch):
    slow_hashing(monkeypatch, peer_handler, 15)
    settings = {"heartbeat_interval_ms": 500, "election_timeout_ms": 5000, "corrupt_check_interval_seconds": 8.0}
    async with MemoryCluster(3, **settings) as cluster:
        leader, follower, _ = await leader_first(cluster)
        rot(follower)
        assert await blamed(leader) == {follower.id}


async def test_a_slow_compact_hash_check_whose_read_fails_is_not_repeated_at_once(autojump_clock, monkeypatch):
    failed_at = []

    async def time_out(_reads):
        if any(frame.filename == corruption.__file__ for frame in traceback.extract_stack()):  # other tasks read too
            failed_at.append(trio.current_time())
        raise ApiError.of(ErrorKind.TIMEOUT)

    slow_hashing(monkeypatch, corruption, 5)
    async with MemoryCluster(3, compact_hash_check_interval_seconds=1.0) as cluster:
        leader, _, _ = await leader_first(cluster)
        await leader.client.compact(2)
        monkeypatch.setattr(LinearizableReads, "wait_linearizable", time_out)
        await trio.sleep(70)
    assert failed_at[1] - failed_at[0] > 50


def test_a_tie_names_no_member():
    assert corruption.find_corrupt({1: "a", 2: "a", 3: "b", 4: "a"}, 4, voters=[1, 2, 3]) == [3]
    assert corruption.find_corrupt({1: "a", 2: "a", 3: "b", 4: "b"}, 4, voters=[1, 2, 3]) == [0], "half of the members"
    assert corruption.find_corrupt({1: "a", 2: "b", 3: "a"}, 3, voters=[1, 2]) == [0], "half of the voters"
