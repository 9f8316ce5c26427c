"""Inconsistent keys are detected: by the leader at runtime, and by the affected member at startup."""

from __future__ import annotations

from dataclasses import replace

import pytest
import trio
from trio.testing import MockClock

from trioetcd.api import messages as m
from trioetcd.client import EtcdError
from trioetcd.config import StartRefused
from trioetcd.storage.schema import REVISION_PREFIX, prefix_end
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember


def rot(member: MemoryMember) -> None:
    """Corrupt the latest value in a member's engine."""
    engine = member.parts.machine.engine
    *_, (key, value) = engine.range(REVISION_PREFIX, prefix_end(REVISION_PREFIX))
    engine.write([(key, value[:-1] + b"?")])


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


async def test_members_are_compared_after_a_compaction(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3, compact_hash_check_interval_seconds=8.0) as cluster:
        revision = (await cluster.client.put("k", "value")).header.revision
        await cluster.wait_converged()
        leader = await cluster.wait_leader()
        odd = cluster.others(leader)[0]
        rot(odd)
        await trio.sleep(20)
        assert (await cluster.client.call(m.AlarmRequest())).alarms == [], "nothing was compacted yet"
        await cluster.client.compact(revision, physical=True)
        await trio.sleep(12)
        expected = [m.AlarmMember(memberID=odd.id, alarm=int(m.AlarmType.CORRUPT))]
        assert (await cluster.client.call(m.AlarmRequest())).alarms == expected


async def test_a_member_that_differs_does_not_start(autojump_clock: MockClock) -> None:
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


async def test_a_member_that_cannot_ask_the_others_starts(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3, initial_corrupt_check=True) as cluster:
        await cluster.client.put("k", "value")
        for member in cluster.members:
            await member.stop()
        await cluster.start_all()
        assert (await cluster.client.get("k")).count == 1
