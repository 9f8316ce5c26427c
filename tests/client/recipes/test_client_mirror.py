"""Pagination, conditional writes, events grouped by revision, and mirrors of a key range."""

from random import Random

import pytest
import trio
from trio.testing import MockClock

from trioetcd import client as etcd
from trioetcd.api import messages as m
from trioetcd.client.operations.scan import Scan
from trioetcd.client.recipes.mirror import Mirror, MirrorUpdater
from trioetcd.testing.cluster import MemoryCluster

pytestmark = pytest.mark.usefixtures("transport")


async def test_a_scan_reads_all_pages_at_one_revision(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster:
        client = cluster.client
        for number in range(7):
            await client.put(f"k{number}", str(number))
        scan = client.scan("k", prefix=True, page_size=3)
        keys = []
        async for pair in scan:
            keys.append(pair.key)
            await client.delete("k6")  # the key is on a later page, which is read at the first page's revision
            await client.put("k65", "")
        assert keys == [b"k%d" % number for number in range(7)]
        assert [pair.key async for pair in client.scan("none")] == []
        assert [pair.value async for pair in client.scan("k1", keys_only=True)] == [b""]
        with pytest.raises(ValueError, match="page_size must be at least 1"):
            client.scan("k", page_size=0)


async def test_conditional_writes_report_whether_they_succeeded(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster:
        client = cluster.client
        assert await client.get_value("k") is None
        assert await client.put_if_absent("k", "1")
        assert not await client.put_if_absent("k", "2")
        (pair,) = (await client.get("k")).kvs
        assert await client.put_if_unchanged("k", "3", mod_revision=pair.mod_revision)
        assert not await client.put_if_unchanged("k", "4", mod_revision=pair.mod_revision)
        assert await client.get_value("k") == b"3"


async def test_watch_events_can_be_grouped_by_revision(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster, cluster.client.watch("k", prefix=True) as watch:
        await cluster.client.txn(success=[etcd.put_op("k1", "1"), etcd.put_op("k2", "1")])
        await cluster.client.delete("k", prefix=True)
        revisions = watch.revisions()
        assert [event.key for event in await anext(revisions)] == [b"k1", b"k2"]
        assert [event.is_delete for event in await anext(revisions)] == [True, True]


@pytest.mark.parametrize(("view", "expected"), [("items", [("a", b"1"), ("b", b"2")]), ("values", [b"1", b"2"])])
async def test_a_loop_over_a_mirror_may_await_while_a_key_is_deleted(
    autojump_clock: MockClock, view: str, expected: list[object]
) -> None:
    async with MemoryCluster(1) as cluster:
        await cluster.client.txn(success=[etcd.put_op("a", "1"), etcd.put_op("b", "2")])
        async with cluster.client.mirror("", prefix=True) as mirror:
            seen = []
            for one in getattr(mirror, view)():
                seen.append(one)
                await cluster.client.delete("b")
                await mirror.wait_synced()
            assert seen == expected


async def test_a_mirror_stays_in_sync_through_a_cluster_restart_and_a_compaction(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster:
        client = cluster.client
        await client.put("c/a", "1")
        await client.put("elsewhere", "1")
        async with client.mirror("c/", prefix=True) as mirror:
            assert dict(mirror) == {"c/a": b"1"}
            assert mirror["c/a"] == b"1"
            assert "c/a" in mirror
            assert mirror.pair("c/a").version == 1
            seen = mirror.revision
            await client.txn(success=[etcd.put_op("c/b", "2"), etcd.delete_op("c/a")])
            assert await mirror.wait_changed(since=seen) == seen + 1
            assert dict(mirror) == {"c/b": b"2"}

            for member in cluster.members:  # history is compacted while the watch is disconnected
                await member.kill()
            for member in cluster.members:
                await member.start()
            await cluster.wait_leader()
            seen = mirror.revision
            with trio.fail_after(60):
                while True:
                    try:
                        written = await client.put("c/c", "3")
                        break
                    except etcd.EtcdError:
                        await trio.sleep(0.1)
                assert written.header is not None
                await client.compact(written.header.revision)
                await mirror.wait_changed(since=seen)
            assert dict(mirror) == {"c/b": b"2", "c/c": b"3"}


async def test_a_mirror_survives_a_compaction_during_the_initial_range_scan(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster:
        client = cluster.client
        await client.txn(success=[etcd.put_op(f"c/{number}", "1") for number in range(3)])
        reads: list[m.RangeRequest] = []

        async def get(request: m.RangeRequest) -> m.RangeResponse:
            page: m.RangeResponse = await client.call(request)
            reads.append(request)
            if len(reads) == 1:
                await client.compact((await client.put("c/0", "2")).header.revision)
            return page

        request = m.RangeRequest(key=b"c/", range_end=b"c0")
        async with MirrorUpdater(
            random=Random(1),
            read=lambda: Scan(get=get, request=request, page_size=2),
            watch=lambda revision: client.watch("c/", prefix=True, start_revision=revision),
        ).open() as mirror:
            assert dict(mirror) == {"c/0": b"2", "c/1": b"1", "c/2": b"1"}


async def test_a_mirrors_keys_have_the_type_of_its_prefix(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster:
        client = cluster.client
        await client.txn(success=[etcd.put_op(b"c/\xff", "1"), etcd.put_op("c/é", "x")])
        async with (
            client.mirror("c/", prefix=True, value_type=int) as text,
            client.mirror(b"c/", prefix=True, value_type=int) as raw,
        ):
            assert ([*text], [*text.errors]) == (["c/é", "c/\udcff"], ["c/é"])
            assert ([*raw], [*raw.errors]) == (["c/é".encode(), b"c/\xff"], ["c/é".encode()])
            for mirror in (text, raw, text.snapshot(), raw.snapshot()):
                assert (mirror["c/\udcff"], mirror[b"c/\xff"], mirror.pair("c/\udcff").key) == (1, 1, b"c/\xff")
                assert mirror.errors["c/é"] is mirror.errors["c/é".encode()]
            for key in text:
                assert await client.delete(key)
            await text.wait_synced()
            assert (len(text), text.errors) == (0, {})


async def test_an_exception_inside_a_mirror_context_propagates_unchanged(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster:
        with pytest.raises(KeyError):
            async with cluster.client.mirror("c/", prefix=True) as mirror:
                mirror["none"]
        with trio.move_on_after(1) as scope:
            async with cluster.client.mirror("c/", prefix=True) as mirror:
                await mirror.wait_changed()
        assert scope.cancelled_caught


async def test_waiting_for_a_mirror_change_does_not_miss_a_concurrent_update(autojump_clock: MockClock) -> None:
    """`wait_changed()` must not hang if the key arrives just after the caller checked `key not in mirror`."""
    for _ in range(30):  # Trio runs ready tasks in random order
        mirror = Mirror()
        with trio.fail_after(1):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(change, mirror)
                assert await mirror.wait_changed() == 1


async def change(mirror: Mirror) -> None:
    mirror.replace({}, 1)
