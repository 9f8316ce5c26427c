"""Revisions after `trioetcd restore`: none is used twice, and scripts can still compact."""

import pytest
import trio

from tests.harness.mistakes import configure, kill_all, restore_member, restore_over, save_snapshot, start_together
from trioetcd.client import Compacted
from trioetcd.testing.cluster import MemoryCluster

GAP = 1_000_000_000


async def put(member, count=1):
    for _ in range(count):
        revision = (await member.client.put("a", "1")).header.revision
    return revision


async def restore_all(cluster, snapshot):
    await kill_all(cluster)
    for member in cluster.members:
        restore_over(member, snapshot)
    await start_together(*cluster.members, settle_seconds=5)


async def assert_is_skipped(member, revision):
    with pytest.raises(Compacted):
        await member.client.get("a", revision=revision)
    with pytest.raises(Compacted), trio.fail_after(5):
        async with member.client.watch("a", start_revision=revision) as watch:
            await anext(watch)


async def test_a_second_restore_from_a_newer_file_serves_no_revision_of_the_first(autojump_clock, tmp_path):
    async with MemoryCluster(1) as cluster:
        (member,) = cluster.members
        older = await save_snapshot(member, tmp_path)
        await put(member, 2)
        newer = await save_snapshot(member, tmp_path)
        await restore_all(cluster, older)
        seen = [await put(member) for _ in range(4)]
        await restore_all(cluster, newer)
        assert await put(member) == 4 + 2 * GAP
        assert 3 + GAP in seen, "the revision between the two gaps"
        for revision in seen:
            await assert_is_skipped(member, revision)


@pytest.mark.parametrize("place", range(3))
async def test_no_member_serves_below_the_floor_that_only_a_forced_one_has(autojump_clock, tmp_path, place):
    async def write_at_once(member):
        await member.start()
        revisions.append(await put(member))

    async with MemoryCluster(3) as cluster:
        forced, revisions = cluster.members[place], []
        snapshot = await save_snapshot(forced, tmp_path)
        await kill_all(cluster)
        configure(forced, force_new_cluster=True)
        await start_together(forced, settle_seconds=3)
        assert await put(forced) == 2 + GAP
        await forced.kill()
        configure(forced, force_new_cluster=False)
        for member in cluster.members:
            restore_over(member, snapshot)
        async with trio.open_nursery() as nursery:
            for member in cluster.members:
                nursery.start_soon(write_at_once, member)
        assert sorted(revisions) == [2 * GAP + one for one in (2, 3, 4)]


async def test_a_member_that_starts_late_still_raises_the_revision(autojump_clock, tmp_path):
    async with MemoryCluster(3) as cluster:
        *early, late = cluster.members
        snapshot = await save_snapshot(late, tmp_path)
        await restore_all(cluster, snapshot)
        await kill_all(cluster)
        for member in early:
            member.wipe()
        for member in cluster.members:
            restore_over(member, snapshot)
        await start_together(*early, settle_seconds=5)
        await start_together(late, settle_seconds=5)
        assert await put(early[0]) == 2 + 2 * GAP


@pytest.mark.parametrize(("kept", "oldest"), [(2, 21 + GAP), (3, 20 + GAP), (4, 20), (10, 14), (1000, 1)])
async def test_a_compaction_at_the_current_revision_minus_a_number_keeps_that_many(
    autojump_clock, tmp_path, kept, oldest
):
    async with MemoryCluster(1) as cluster:
        (member,) = cluster.members
        assert await put(member, 19) == 20
        snapshot = await save_snapshot(member, tmp_path)
        await member.kill()
        restore_member(member, snapshot, bump=None)
        await start_together(member, settle_seconds=3)
        with pytest.raises(Compacted):
            await member.client.compact(25)  # a lost write's
        await member.client.compact(await put(member, 3) - kept, physical=True)
        assert member.parts.machine.store.compact_revision == oldest
