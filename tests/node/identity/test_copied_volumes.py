"""Staging runs on copies of production's volumes, so it has the same IDs, and one stale name leads to it."""

from contextlib import asynccontextmanager

import pytest
import trio

from tests.harness.mistakes import copy_disk, failure_of, set_disk, start_together
from tests.node.identity.twins import MARK_FILE, is_marked, stale_name
from tests.node.remedies import assert_is_voter, peer_url, write_witness
from tests.startup.observing import Logs, follower_of, write
from trioetcd.testing.cluster import MemoryCluster

MISSING = "The log is missing acknowledged entries"


@asynccontextmanager
async def copied(logs):
    """Yield production, a follower of it, and that follower's copy. Staging has the later term and the longer log."""
    async with logs.cluster(seed=1) as production, MemoryCluster(3, seed=2, start=False) as staging:
        await write_witness(production)
        await trio.sleep(1)
        for original, copy in zip(production.members, staging.members, strict=True):
            set_disk(copy, copy_disk(original))
            original.may_fail = True
        await start_together(*staging.members, settle_seconds=3)
        await write(staging.members[0], 30)
        await trio.sleep(5)
        moved, _ = await follower_of(production)
        yield production, moved, staging.members[production.members.index(moved)]


async def test_a_cluster_that_has_moved_on_since_the_copy_refuses_it_and_reports_it(autojump_clock):
    logs = Logs()
    async with copied(logs) as (production, moved, stranger):
        others = production.others(moved)
        await write(others[0])
        await moved.kill()
        with stale_name(production, peer_url(moved), stranger):
            await trio.sleep(12)
            assert [failure_of(one) for one in others] == [None, None]
            assert all(logs.of(one, "history mismatch") for one in others)
            await write(others[0])
        await start_together(moved, settle_seconds=5)
        await assert_is_voter(production, moved)


async def test_a_cluster_without_an_entry_since_the_copy_looks_rolled_back_until_its_marks_are_removed(autojump_clock):
    """This is a documented way to stop a cluster. Its members see exactly what the member in the next test sees."""
    async with copied(Logs()) as (production, moved, stranger):
        others = production.others(moved)
        await moved.kill()
        with stale_name(production, peer_url(moved), stranger):
            await trio.sleep(12)
        for member in others:
            assert MISSING in str(failure_of(member))
            member.filesystem.unlink(MARK_FILE)
        await start_together(*production.members, settle_seconds=5)
        await assert_is_voter(production, moved)


@pytest.mark.parametrize("direction", ["to it", "from it"])
async def test_a_rolled_back_member_stops_although_it_cannot_meet_its_witnesses(autojump_clock, direction):
    async with MemoryCluster(3) as cluster:
        member, leader = await follower_of(cluster)
        await trio.sleep(1)
        older = copy_disk(member)
        await write(leader)
        await leader.stop()  # so that the witnesses have a later term
        await leader.start()
        await trio.sleep(5)
        await member.kill()
        set_disk(member, older)
        for other in cluster.others(member):
            cluster.network.block_dials(*(other.name, member.name)[:: 1 if direction == "to it" else -1])
        await start_together(member, settle_seconds=5)
        assert MISSING in str(failure_of(member))
        assert is_marked(member)
