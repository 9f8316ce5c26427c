"""After a restore or a force, clients that have seen lost writes notice it, and the history stays readable."""

from dataclasses import replace
from random import Random

import pytest
import trio

from tests.harness.mistakes import configure, kill_all, restore_member, save_snapshot, start_together
from tests.node.remedies import join, write_witness
from trioetcd.api import messages as m
from trioetcd.client import Compacted, get_op, put_op
from trioetcd.client.errors import NoSpace
from trioetcd.config.auto_compaction import RevisionCompaction
from trioetcd.node.environment import ProcessMemory
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember, open_client

pytestmark = pytest.mark.parametrize("how", ["restore", "force"])


async def lose_writes(cluster, how, folder, seen=None):
    """Keep a write of `kept`, lose three of `lost`, and return the last revision that is left."""
    survivor, *others = cluster.members
    kept = (await survivor.client.put("app/kept", "1")).header.revision
    snapshot = await save_snapshot(survivor, folder)
    await survivor.kill()
    for number in range(3):
        await (await cluster.wait_leader()).client.put("app/lost", f"{number}")
    if seen is not None:
        await seen()
    await kill_all(cluster)
    if how == "force":
        configure(survivor, force_new_cluster=True)
        await survivor.start()
    else:
        for member in cluster.members:
            restore_member(member, snapshot, bump=None)
        await start_together(survivor, *others, settle_seconds=3)
    return kept


async def test_no_request_is_served_at_a_lost_revision(autojump_clock, tmp_path, how):
    async with MemoryCluster(3) as cluster:
        kept, client = await lose_writes(cluster, how, tmp_path), cluster.members[0].client
        assert (await client.put("app/new", "2")).header.revision == kept + 1_000_000_001
        for lost in (kept + 1, kept + 3):
            with pytest.raises(Compacted):
                await client.get("app/kept", revision=lost)
            with pytest.raises(Compacted):
                await client.txn(success=[put_op("app/never", ""), get_op("app/kept", revision=lost)])
            with pytest.raises(Compacted):
                await client.compact(lost)
            with pytest.raises(Compacted):
                async with client.watch("app/", prefix=True, start_revision=lost) as watch:
                    await anext(watch)
        async with client.history("app/", prefix=True) as history:
            assert [event.kv.key async for event in history] == [b"app/kept", b"app/new"]


async def test_a_mirror_drops_the_lost_keys_although_the_revision_has_caught_up(autojump_clock, tmp_path, how):
    async with (
        MemoryCluster(3) as cluster,
        open_client(
            cluster.network, [one.client_url for one in cluster.members], Random(0), retry_seconds=60
        ) as client,
        client.mirror("app/", prefix=True) as mirror,
    ):

        async def seen():
            await cluster.wait_for(lambda: len(mirror) == 2, "the mirror")
            await trio.sleep(1)

        await lose_writes(cluster, how, tmp_path, seen)
        for number in range(5):
            await cluster.members[0].client.put(f"app/new{number}", "")
        await trio.sleep(30)
        assert sorted(mirror) == ["app/kept", *(f"app/new{number}" for number in range(5))]


async def test_a_new_member_learns_of_the_gap(autojump_clock, tmp_path, how):
    async with MemoryCluster(3) as cluster:
        await write_witness(cluster)
        kept = await lose_writes(cluster, how, tmp_path)
        first, _, new = cluster.members
        if new.is_running:
            await trio.sleep(6)
            await new.stop()
            await first.client.call(m.MemberRemoveRequest(new.id))
            await trio.sleep(6)
        await join(cluster, new, first)
        with pytest.raises(Compacted):
            await new.client.get("app/kept", revision=kept + 1)


async def test_a_retention_by_count_ignores_the_skipped_revisions(autojump_clock, tmp_path, how):
    async with MemoryCluster(3) as cluster:
        for _ in range(10):
            await cluster.client.put("app/early", "")
        for member in cluster.members:
            configure(member, auto_compaction=RevisionCompaction(5))
        kept = await lose_writes(cluster, how, tmp_path)
        await trio.sleep(310)
        assert cluster.members[0].parts.machine.store.compact_revision == kept + 1 - 5


async def test_a_store_that_fills_the_memory_gets_its_gap_and_recovers(autojump_clock, tmp_path, monkeypatch, how):
    environment_of, memory = MemoryMember._environment, ProcessMemory(2_000_000, None)
    monkeypatch.setattr(
        MemoryMember, "_environment", lambda self: replace(environment_of(self), read_memory=lambda: memory)
    )
    async with MemoryCluster(1) as cluster:
        (member,) = cluster.members
        with pytest.raises(NoSpace):  # noqa: PT012 # the number of writes does not matter
            for number in range(200):
                last = (await member.client.put(f"k/{number:010000}", "")).header.revision
        snapshot = await save_snapshot(member, tmp_path)
        await kill_all(cluster)
        if how == "force":
            configure(member, force_new_cluster=True)
        else:
            restore_member(member, snapshot, bump=None)
        await start_together(member)
        with pytest.raises(NoSpace):
            await member.client.put("more", "")
        deletion = await member.client.delete("k/", prefix=True)
        assert (deletion.header.revision, deletion.deleted) == (last + 1_000_000_001, last - 1)
        await member.client.compact(deletion.header.revision)
        await trio.sleep(15)
        await member.client.put("more", "")
