"""Requests that cover more keys than one slice behave like small ones, from a client's point of view."""

from collections.abc import AsyncIterator

import pytest
import trio
from trio.testing import MockClock

from tests.node.maintenance.stored_data import read_snapshot
from trioetcd.api import messages as m
from trioetcd.api.errors import Code
from trioetcd.client import Client, EtcdError, delete_op, get_op, mod_revision_of, put_op
from trioetcd.node.service import lease as lease_module
from trioetcd.scheduling.slicing import SliceSize
from trioetcd.storage.mvcc import checks
from trioetcd.testing.cluster import MemoryCluster

KEYS = [b"k%02d" % number for number in range(30)]


@pytest.fixture(params=[1, 3])
async def client(request: pytest.FixtureRequest) -> AsyncIterator[Client]:
    async with MemoryCluster(request.param, slice_size=SliceSize(keys=4, records=3, deletions=2)) as cluster:
        for number, key in enumerate(KEYS):
            await cluster.client.put(key, b"%d" % (number % 7))
        yield cluster.client


def keys_of(kvs: list[m.KeyValue]) -> list[bytes]:
    return [kv.key for kv in kvs]


async def test_large_ranges_are_served(autojump_clock: MockClock, client: Client) -> None:
    got = await client.get("k", prefix=True)
    assert keys_of(got.kvs) == KEYS
    assert got.count == len(KEYS)
    assert got.header is not None
    assert got.header.revision == len(KEYS) + 1
    assert got.header.member_id
    got = await client.get("k", prefix=True, limit=5, sort_target=m.SortTarget.MOD, sort_order=m.SortOrder.DESCEND)
    assert keys_of(got.kvs) == KEYS[:-6:-1]
    assert got.more
    got = await client.get("k", prefix=True, revision=11, count_only=True)
    assert (got.count, got.kvs) == (10, [])
    with pytest.raises(EtcdError, match="future revision"):
        await client.get("k", prefix=True, revision=999)


async def test_large_read_only_transactions_are_served(autojump_clock: MockClock, client: Client) -> None:
    everything = get_op("k", prefix=True)
    for compare, succeeded in (([], True), ([mod_revision_of("k", prefix=True) > 1], True)):
        answer = await client.txn(compare=compare, success=[everything, get_op("k07"), everything], failure=[])
        assert answer.succeeded is succeeded
        found = [op.response_range for op in answer.responses]
        assert [keys_of(one.kvs) if one else None for one in found] == [KEYS, [b"k07"], KEYS]


async def test_large_write_responses_are_served(autojump_clock: MockClock, client: Client) -> None:
    everything = get_op("k", prefix=True)
    answer = await client.txn(success=[put_op("k99", "new"), everything, delete_op("k2", prefix=True), everything])
    before, deleted, after = (answer.responses[place] for place in (1, 2, 3))
    assert before.response_range is not None
    assert keys_of(before.response_range.kvs) == [*KEYS, b"k99"]
    assert deleted.response_delete_range is not None
    assert deleted.response_delete_range.deleted == 10
    assert after.response_range is not None
    assert keys_of(after.response_range.kvs) == [*KEYS[:20], b"k99"]
    gone = await client.delete("k", prefix=True, prev_kv=True)
    assert gone.deleted == 21
    assert keys_of(gone.prev_kvs) == [*KEYS[:20], b"k99"]
    assert (await client.get("k", prefix=True)).count == 0


async def test_a_write_transaction_that_reads_too_many_keys_is_rejected(
    autojump_clock: MockClock, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(checks, "KEYS_READ_MAX", 29)
    by_value = get_op("k", prefix=True, sort_target=m.SortTarget.VALUE, sort_order=m.SortOrder.ASCEND)
    for compare, ops in (([mod_revision_of("k", prefix=True) > 1], []), ([], [by_value])):
        with pytest.raises(EtcdError, match="29 keys at most, not 30") as caught:
            await client.txn(compare=compare, success=[put_op("a", "b"), *ops])
        assert caught.value.code == Code.INVALID_ARGUMENT
        assert (await client.txn(compare=compare, success=ops)).succeeded


async def test_a_write_transaction_that_returns_too_many_keys_is_rejected(
    autojump_clock: MockClock, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(checks, "KEYS_RETURNED_MAX", 29)
    for op in (get_op("k", prefix=True), delete_op("k", prefix=True, prev_kv=True)):
        with pytest.raises(EtcdError, match="return 29 keys at most, not 30") as caught:
            await client.txn(compare=[], success=[put_op("a", "b"), op])
        assert caught.value.code == Code.INVALID_ARGUMENT
    assert (await client.txn(success=[put_op("a", "b"), get_op("k", prefix=True, limit=29)])).succeeded
    assert (await client.delete("k", prefix=True, prev_kv=True)).deleted == 30


async def test_a_lease_with_too_many_keys_to_list_can_still_be_revoked(
    autojump_clock: MockClock, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    lease = await client.lease_grant(60)
    for key in reversed(KEYS):
        await client.put(key, "leased", lease=lease.ID)
    assert (await client.lease_time_to_live(lease.ID, keys=True)).keys == KEYS
    monkeypatch.setattr(lease_module, "KEYS_LISTED_MAX", 29)
    with pytest.raises(EtcdError, match="has 30 keys, but at most 29 can be listed") as caught:
        await client.lease_time_to_live(lease.ID, keys=True)
    assert caught.value.code == Code.RESOURCE_EXHAUSTED
    assert (await client.lease_time_to_live(lease.ID)).grantedTTL == 60
    await client.lease_revoke(lease.ID)
    assert (await client.get("k", prefix=True)).count == 0


async def test_a_large_deletion_does_not_block_requests_while_the_storage_engine_is_slow(
    autojump_clock: MockClock,
) -> None:
    async with MemoryCluster(3, slice_size=SliceSize(deletions=2)) as cluster:
        leader = await cluster.wait_leader()
        client = leader.client
        for key in KEYS:
            await client.put(key, "")
        await cluster.wait_converged()
        await trio.sleep(5)  # otherwise the members have not been connected long enough for a membership change
        term = leader.parts.leadership.term
        for member in cluster.members:
            member.thread_seconds = 4.0  # several election timeouts
        began = trio.current_time()
        deleted = await client.delete("k0", prefix=True)
        assert deleted.header is not None
        await client.compact(deleted.header.revision)
        assert (await client.delete("k1", prefix=True)).deleted == 10
        await client.put("k2", "")
        assert keys_of((await client.get("k", prefix=True, limit=1)).kvs) == [b"k2"]
        await cluster.call_member_add()
        await cluster.wait_for(
            lambda: all(len(member.parts.machine.members.members()) == 4 for member in cluster.members),
            "every member to list the new member",
        )
        assert trio.current_time() - began < 1
        assert not any(member.parts.machine.is_written for member in cluster.members)
        await cluster.wait_converged()
        assert [member.parts.leadership.lead for member in cluster.members] == [leader.id] * 3
        assert leader.parts.leadership.term == term
        assert len({member.parts.machine.digest() for member in cluster.members}) == 1


@pytest.mark.parametrize("asked", ["snapshot", "hash", "hash after a compaction"])
async def test_snapshots_and_hashes_include_acknowledged_writes(autojump_clock: MockClock, asked: str) -> None:
    async with MemoryCluster(1, slice_size=SliceSize(keys=4, deletions=2)) as cluster:
        (member,) = cluster.members
        for key in KEYS:
            await member.client.put(key, "")
        member.thread_seconds = 4.0  # the engine lags for this long
        await member.client.delete("k", prefix=True)
        revision = (await member.client.put("acknowledged", "")).header.revision
        if asked == "snapshot":
            assert b"acknowledged" in await read_snapshot(member)
            return
        if asked != "hash":
            await member.client.compact(revision)
        assert (await member.client.call(m.HashKVRequest())).hash_revision == revision
