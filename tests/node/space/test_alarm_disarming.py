"""A NOSPACE alarm is disarmed automatically if, and only if, the quota raised it."""

from dataclasses import replace

import pytest
import trio

from tests.node.auth.auth_calls import set_up
from trioetcd.api import messages as m
from trioetcd.client import EtcdError
from trioetcd.node.space.quota_monitor import INTERVAL_SECONDS
from trioetcd.storage.internal_ops import AlarmRaised
from trioetcd.storage.requests import RaftRequest
from trioetcd.testing.cluster import MemoryCluster

QUOTA = 400_000


async def exceed_quota(member):
    """Raise the alarm with a single request, which leaves the database empty."""
    with pytest.raises(EtcdError, match="database space exceeded"):
        await member.client.put("large", bytes(QUOTA))


async def raise_as_operator(member, member_id):
    await member.client.call(m.AlarmRequest(m.AlarmAction.ACTIVATE, member_id, m.AlarmType.NOSPACE))


async def remaining_alarms(member):
    await trio.sleep(3 * INTERVAL_SECONDS)
    return [alarm.memberID for alarm in (await member.client.call(m.AlarmRequest())).alarms]


@pytest.mark.parametrize("is_manual", [False, True])
async def test_removing_a_member_disarms_its_quota_alarm_but_not_a_manually_raised_alarm(autojump_clock, is_manual):
    async with MemoryCluster(3, quota_backend_bytes=QUOTA) as cluster:
        first, _, leaving = cluster.members
        await (raise_as_operator(first, leaving.id) if is_manual else exceed_quota(leaving))
        await cluster.remove_member(leaving, through=first.client)
        assert await remaining_alarms(first) == ([leaving.id] if is_manual else [])


@pytest.mark.parametrize("reason", [None, "manual", "auto-disarm is off", "the others are full too"])
@pytest.mark.parametrize("event", ["killed", "isolated"])
async def test_the_alarm_of_a_member_that_is_down_is_disarmed_unless_there_is_a_reason(autojump_clock, event, reason):
    settings = {"quota_backend_bytes": QUOTA, "quota_alarm_auto_disarm": reason != "auto-disarm is off"}
    async with MemoryCluster(3, **settings) as cluster:
        leader = await cluster.wait_leader()
        down = cluster.others(leader)[0]
        if reason == "the others are full too":
            await leader.client.put("data", bytes(QUOTA * 92 // 100))
        await (raise_as_operator(leader, down.id) if reason == "manual" else exceed_quota(down))
        if event == "killed":
            await down.kill()
        else:
            cluster.isolate(down)
        assert await remaining_alarms(leader) == ([down.id] if reason else [])


async def test_members_that_have_never_reached_the_one_that_is_down_disarm_its_alarm(autojump_clock):
    async with MemoryCluster(3, quota_backend_bytes=QUOTA, bcrypt_cost=4) as cluster:
        *others, down = cluster.members
        await exceed_quota(down)
        await set_up(down)
        for member in (down, *others):
            await member.kill()
        async with trio.open_nursery() as nursery:
            for member in others:
                nursery.start_soon(member.start)
        assert others[0].parts.machine.alarms.no_space
        await trio.sleep(3 * INTERVAL_SECONDS)
        assert not others[0].parts.machine.alarms.no_space


async def test_the_alarm_of_a_running_member_stays_although_only_that_member_is_full(autojump_clock):
    async with MemoryCluster(3, quota_backend_bytes=10 * QUOTA) as cluster:
        leader = await cluster.wait_leader()
        small, other = cluster.others(leader)
        await small.stop()
        small.config = replace(small.config, quota_backend_bytes=QUOTA)
        await small.start()
        await leader.client.put("data", bytes(QUOTA))
        assert await remaining_alarms(leader) == [small.id]
        cluster.network.partition(small.name, other.name)
        assert await remaining_alarms(leader) == [small.id]


async def test_the_alarm_is_disarmed_after_a_restart_without_a_quota(autojump_clock):
    async with MemoryCluster(1, quota_backend_bytes=QUOTA) as cluster:
        (member,) = cluster.members
        await exceed_quota(member)
        await member.stop()
        member.config = replace(member.config, quota_backend_bytes=-1)
        await member.start()
        assert await remaining_alarms(member) == []


async def test_the_alarm_of_a_removed_member_stays_while_the_other_members_are_near_their_quota(autojump_clock):
    async with MemoryCluster(3, quota_backend_bytes=QUOTA) as cluster:
        first, _, leaving = cluster.members
        await first.client.put("data", bytes(QUOTA * 92 // 100))
        await exceed_quota(leaving)
        await cluster.remove_member(leaving, through=first.client)
        assert await remaining_alarms(first) == [leaving.id]


async def test_an_alarm_raised_manually_just_after_an_automatic_disarm_stays_active(autojump_clock):
    async with MemoryCluster(1, quota_backend_bytes=QUOTA) as cluster:
        (member,) = cluster.members
        await exceed_quota(member)
        await cluster.wait_for(lambda: not member.parts.machine.alarms.any, "the alarm to be disarmed automatically")
        await raise_as_operator(member, member.id)
        assert await remaining_alarms(member) == [member.id]


@pytest.mark.parametrize("event", ["startup", "restart", "exceeded quota"])
async def test_a_manually_raised_alarm_is_not_disarmed_automatically(autojump_clock, event):
    async with MemoryCluster(1, quota_backend_bytes=QUOTA, snapshot_count=1) as cluster:
        (member,) = cluster.members
        await trio.sleep(0 if event == "startup" else 2 * INTERVAL_SECONDS)
        await raise_as_operator(member, member.id)
        if event == "restart":
            await member.stop()
            await member.start()
        elif event == "exceeded quota":
            await exceed_quota(member)
        assert await remaining_alarms(member) == [member.id]


async def test_the_alarm_of_a_removed_member_stays_when_auto_disarm_is_off(autojump_clock):
    async with MemoryCluster(3, quota_backend_bytes=QUOTA, quota_alarm_auto_disarm=False) as cluster:
        first, _, leaving = cluster.members
        await exceed_quota(leaving)
        await cluster.remove_member(leaving, through=first.client)
        assert await remaining_alarms(first) == [leaving.id]


async def test_the_alarm_of_a_member_of_the_cluster_that_a_snapshot_came_from_is_disarmed(autojump_clock):
    async with MemoryCluster(1, quota_backend_bytes=QUOTA) as cluster:
        (member,) = cluster.members
        # A restore keeps the alarms, but replaces the members without recording the old ones as removed.
        await member.parts.proposals.submit(RaftRequest(AlarmRaised(member_id=99, alarm=m.AlarmType.NOSPACE)))
        assert member.parts.machine.alarms.no_space
        assert await remaining_alarms(member) == []
