"""The member finds deleted keys in its index, with the caller's permissions."""

from base64 import b64decode
from random import Random

import pytest

from tests.frontend.ui.queries import ask, text
from tests.node.auth.auth_calls import log_in, set_up
from tests.node.limits.limited import REFUSED, limited
from trioetcd.frontend.ui import queries
from trioetcd.storage.mvcc.deletion import IndexInDeletion, PendingDeletion
from trioetcd.storage.mvcc.index import KeyIndex
from trioetcd.storage.mvcc.revision import main_of, position_after, revision
from trioetcd.testing.cluster import MemoryCluster


@pytest.mark.parametrize("seed", range(5))
def test_the_index_knows_which_deletion_made_a_key_absent(seed):
    random, index, expected = Random(seed), KeyIndex(), {1: 0}
    for main in range(2, 30):
        is_deletion = bool(index.newest(b"k")) and random.random() < 0.5
        if random.random() < 0.3:
            expected[main] = expected[main - 1]
        else:
            index.add(b"k", revision(main, 0, tombstone=is_deletion))
            expected[main] = main * is_deletion
        assert {at: main_of(index.deletion_before(b"k", position_after(at))) for at in expected} == expected
    index.add(b"k", revision(30, 0))
    pending = IndexInDeletion(index)
    pending.deletions.append(
        PendingDeletion(index.share_live(b"k", None), revision(31, 0, tombstone=True), is_of_lease=False)
    )
    assert [main_of(pending.deletion_before(b"k", position_after(at))) for at in (30, 31)] == [0, 31]


async def test_deleted_keys_are_listed_in_pages_until_they_are_compacted(autojump_clock, monkeypatch):
    monkeypatch.setattr(queries, "DELETIONS_MAX", 2)
    async with MemoryCluster(1, enable_ui=True) as cluster:
        for key in "abcde":
            await cluster.client.put(key, "")
        first, *_ = [(await cluster.client.delete(key)).header.revision for key in "bade"]
        await cluster.client.compact(first)
        found, start = [], b"\0"
        while start:
            page = await ask(cluster, "deletions", key=start, range_end=b"\0")
            found += [(text(one["key"]), int(one["revision"]) - first) for one in page["deletions"]]
            start = page["next"] and b64decode(page["next"])
        assert found == [("a", 1), ("d", 2), ("e", 3)]
        assert (await ask(cluster, "deletions", key=b"a", revision=str(first)))["deletions"] == []


async def test_a_query_needs_permission_and_is_subject_to_the_users_limits(autojump_clock, tmp_path):
    async with limited(tmp_path, enable_ui=True) as world:
        await set_up(world.member)
        alice = await log_in(world.member, "alice", "apw")
        assert "user name is empty" in await ask(world.cluster, "deletions", key=b"a")
        assert await ask(world.cluster, "deletions", alice, key=b"a") == {"deletions": [], "next": None}
        assert "permission denied" in await ask(world.cluster, "deletions", alice, key=b"a", range_end=b"\0")
        assert "$.revision" in await ask(world.cluster, "deletions", alice, key=b"a", revision=-1)
        await world.limit("users: {alice: {blocked: true}}")
        assert await ask(world.cluster, "deletions", alice, key=b"a") == REFUSED
