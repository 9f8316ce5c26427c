"""A NOSPACE alarm is disarmed automatically if, and only if, the quota raised it."""

from __future__ import annotations

import pytest
import trio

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
        await leaving.kill()
        assert await remaining_alarms(first) == [leaving.id], (
            "the NOSPACE alarm of a member must stay active while that member is down"
        )
        await cluster.remove_member(leaving, through=first.client)
        assert await remaining_alarms(first) == ([leaving.id] if is_manual else [])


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
