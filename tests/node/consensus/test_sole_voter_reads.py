"""A sole voter reads without ReadIndex only if no other member can have seen a newer write."""

import trio

from trioetcd.api import messages as m
from trioetcd.node.consensus import write_behind
from trioetcd.testing.cluster import MemoryCluster

STALL_SECONDS = 0.5  # shorter than the election timeout, after which a stalled leader would transfer leadership


async def start_learner_and_stall_database(cluster, monkeypatch):
    """Add a learner, and stop the voter from applying entries. Its WAL keeps working."""
    (voter,) = cluster.members
    learner = await cluster.add_member(is_learner=True)
    await voter.client.put("key", "old")
    await cluster.wait_converged()
    await trio.sleep(10)  # a promotion requires a connection that has been stable for a while
    monkeypatch.setattr(write_behind, "BUFFER_BYTES_MAX", 1000)
    voter.thread_seconds = STALL_SECONDS
    await voter.client.put("filler", "x" * 1000)
    return voter, learner


async def test_a_sole_voter_serves_no_stale_read_while_it_lags_in_applying_a_learner_promotion(
    autojump_clock, monkeypatch
):
    async with MemoryCluster(1) as cluster, trio.open_nursery() as nursery:
        voter, learner = await start_learner_and_stall_database(cluster, monkeypatch)
        nursery.start_soon(voter.client.call, m.MemberPromoteRequest(ID=learner.id))
        await cluster.wait_for(lambda: not learner.parts.membership.is_learner, "the learner to apply its promotion")
        await learner.client.put("key", "new")
        assert voter.parts.membership.is_only_voter
        assert await voter.client.get_value("key") == b"new"


async def test_a_sole_voter_never_reads_an_older_value_than_a_learner_has_returned(autojump_clock, monkeypatch):
    async with MemoryCluster(1) as cluster, trio.open_nursery() as nursery:
        voter, learner = await start_learner_and_stall_database(cluster, monkeypatch)
        nursery.start_soon(voter.client.put, "key", "new")
        await trio.sleep(0.05)
        (seen,) = (await learner.client.get("key", serializable=True)).kvs
        assert seen.value == b"new"
        assert await voter.client.get_value("key") == b"new"


async def test_a_single_member_first_applies_the_entries_that_a_removed_learner_may_have_seen(
    autojump_clock, monkeypatch
):
    async with MemoryCluster(1) as cluster, trio.open_nursery() as nursery:
        voter, learner = await start_learner_and_stall_database(cluster, monkeypatch)
        nursery.start_soon(voter.client.call, m.MemberRemoveRequest(ID=learner.id))
        for key, value in (("filler", "y" * 300_000), ("key", "new")):  # the filler stalls the applier again
            await trio.sleep(0.05)
            nursery.start_soon(voter.client.put, key, value)
        await cluster.wait_for(lambda: len(voter.parts.machine.members.members()) == 1, "the removal")
        assert voter.parts.applier.applied_index < voter.parts.driver.status().commit
        assert await voter.client.get_value("key") == b"new"
