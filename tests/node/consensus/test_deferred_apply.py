"""A follower applies lone writes in groups, unless somebody waits for them there."""

from __future__ import annotations

from contextlib import asynccontextmanager

import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from trioetcd.node.consensus.applier import GROUP_ENTRIES
from trioetcd.node.consensus.commit_notices import COMMIT_NOTICE_DELAY_SECONDS
from trioetcd.testing.cluster import MemoryCluster


@asynccontextmanager
async def quiet_cluster():
    async with MemoryCluster(3) as cluster:
        leader = await cluster.wait_leader()
        await cluster.wait_converged()
        await trio.sleep(5.03)  # until none counts as one that forwards, and between two ticks
        yield cluster, leader, cluster.others(leader)[0]


async def lags(leader, follower, count: int, value: str = "") -> list[int]:
    """After each of so many puts, the entries that the follower knows to be committed and has not applied."""
    found = []
    for number in range(count):
        await leader.client.put("a", value or str(number))
        await wait_all_tasks_blocked()
        found.append(follower.parts.driver.status().commit - follower.parts.applier.applied_index)
    return found


async def test_groups_are_bounded_and_the_last_commit_applies_the_rest(autojump_clock: MockClock) -> None:
    async with quiet_cluster() as (_, leader, follower):
        assert await lags(leader, follower, 2 * GROUP_ENTRIES) == [*range(GROUP_ENTRIES)] * 2
        await trio.sleep(3 * COMMIT_NOTICE_DELAY_SECONDS)
        assert follower.parts.applier.applied_index == leader.parts.applier.applied_index


async def test_large_entries_are_applied_at_once(autojump_clock: MockClock) -> None:
    async with quiet_cluster() as (_, leader, follower):
        assert await lags(leader, follower, 3, "x" * 5000) == [0, 0, 0]


async def test_a_watcher_is_not_kept_waiting(autojump_clock: MockClock) -> None:
    async with quiet_cluster() as (_, leader, follower), follower.client.watch("a"):
        assert await lags(leader, follower, 3) == [0, 0, 0]


async def test_nor_is_one_of_the_v2_store(autojump_clock: MockClock) -> None:
    async with quiet_cluster() as (_, leader, follower):
        follower.parts.machine.v2.watch(b"/a", recursive=False, stream=False, since=0, wake=lambda: None)
        assert await lags(leader, follower, 3) == [0, 0, 0]


async def test_who_waits_for_a_deferred_entry_has_it_at_once(autojump_clock: MockClock) -> None:
    async with quiet_cluster() as (_, leader, follower):
        assert await lags(leader, follower, 3) == [0, 1, 2]
        begin = trio.current_time()
        await follower.parts.applier.wait_applied(follower.parts.driver.status().commit)
        assert trio.current_time() == begin


async def test_a_tick_applies_them_when_the_leader_falls_silent(autojump_clock: MockClock) -> None:
    async with quiet_cluster() as (cluster, leader, follower):
        assert await lags(leader, follower, 3) == [0, 1, 2]
        cluster.isolate(follower)
        await trio.sleep(0.11)
        assert follower.parts.applier.applied_index == follower.parts.driver.status().commit
