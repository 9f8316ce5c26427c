"""Comparing histories: real clusters go through each event, and a copy's stored history is compared with the result."""

from dataclasses import replace

import pytest

from tests.harness.mistakes import copy_disk, restore_member, save_snapshot, set_disk
from trioetcd.storage.etcd_files.bolt_reader import BoltReader
from trioetcd.storage.etcd_files.state import history_of
from trioetcd.storage.identity.history import (
    BRANCHES_MAX,
    NO_HISTORY,
    Branch,
    Cause,
    History,
    Relation,
    compare,
    decode_history,
    encode_history,
    shared_revision,
)
from trioetcd.storage.identity.lineage import Lineage
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.tools.standby.history_reader import fetch_history


async def write(member, count):
    """Write `count` revisions and return the history."""
    for _ in range(count):
        await member.client.put("key", "value")
    return await fetch_history(member.client)


def relation(copy, source):
    return compare(copy, copy.revision, source)


async def test_a_history_continues_through_elections_and_restarts(autojump_clock):
    async with MemoryCluster(3) as cluster:
        copy = await write(cluster.members[0], 3)
        assert copy.origin
        for _ in range(3):
            leader = await cluster.wait_leader()
            await leader.kill()
            await leader.start()
            await cluster.wait_leader()
            source = await write(leader, 2)
            assert (relation(copy, source), source.origin) == (Relation.CONTINUES, copy.origin)
        await cluster.wait_converged()
        assert len({one.parts.machine.read_history() for one in cluster.members}) == 1


async def test_a_wiped_cluster_with_the_same_flags_and_writes_has_diverged(autojump_clock):
    async with MemoryCluster(1) as cluster:
        (member,) = cluster.members
        copy = await write(member, 3)
        await member.kill()
        member.wipe()
        await member.start()
        source = await write(member, 9)
        assert (relation(copy, source), shared_revision(copy, 4, source)) == (Relation.DIVERGED, 0)


@pytest.mark.parametrize("event", ["rollback", "force", "restore", "bumped restore"])
async def test_a_source_continues_only_the_copies_from_before_it_parted(autojump_clock, tmp_path, event):
    async with MemoryCluster(1) as cluster:
        (member,) = cluster.members
        early = await write(member, 3)
        snapshot = await save_snapshot(member, tmp_path)
        disk = copy_disk(member)
        late = await write(member, 2)
        await member.kill()
        if "restore" in event:
            restore_member(member, snapshot, bump=1000 * ("bumped" in event))
        else:
            set_disk(member, disk)
            member.config = replace(member.config, force_new_cluster=event == "force")
        await member.start()
        source = await write(member, 9)
        assert (relation(early, source), relation(late, source)) == (Relation.CONTINUES, Relation.DIVERGED)
        assert shared_revision(late, late.revision, source) == early.revision
        assert (source.origin == early.origin) == (event == "rollback")


async def test_a_snapshot_carries_the_history(autojump_clock, tmp_path):
    async with MemoryCluster(1) as cluster:
        history = await write(cluster.members[0], 3)
        with BoltReader(await save_snapshot(cluster.members[0], tmp_path)) as database:
            assert history_of(database) == history


def branch(number, start, end=None):
    return Branch(number, Cause.ELECTION, start, end)


@pytest.mark.parametrize(
    ("copy", "source"),
    [
        (NO_HISTORY, History(1, 90, (branch(7, 1),))),
        (History(1, 50, (branch(7, 1),)), NO_HISTORY),
        (History(1, 10, (branch(7, 1),)), History(1, 90, (branch(7, 1, 20), branch(8, 20)))),
        (History(1, 50, (branch(7, 1, 20),)), History(1, 90, (branch(7, 1, 20), branch(8, 60)))),
        (History(1, 50, (branch(7, 1),)), History(1, 90, (branch(8, 60),))),
        (History(0, 20, (branch(7, 1, 20),)), History(0, 20, (branch(7, 1, 20),))),
    ],
    ids=["no copy", "etcd", "the copy missed an election", "an earlier release led", "trimmed", "etcd continued"],
)
def test_missing_evidence_proves_nothing(copy, source):
    assert compare(copy, 50, source) is Relation.UNKNOWN


def test_a_branch_whose_end_an_earlier_release_applied_covers_only_its_start():
    record = Lineage(1, (Branch(7, Cause.ELECTION, 5, None, term=2, index=9),))
    copy = record.history(term=2, revision=50)
    assert compare(copy, 50, record.history(term=2, revision=90)) is Relation.CONTINUES
    assert compare(copy, 50, record.history(term=3, revision=90)) is Relation.UNKNOWN


def test_encoding():
    large = 2**64 - 1
    history = History(large, 2**40, (Branch(large, Cause.ELECTION, 2**40, 2**40, 2**20, 2**40),) * BRANCHES_MAX)
    assert decode_history(encode_history(history)) == history
    assert len(encode_history(history)) < 12_000
    assert decode_history(b"") == NO_HISTORY
    with pytest.raises(ValueError, match="invalid history"):
        decode_history(b"\x01")
