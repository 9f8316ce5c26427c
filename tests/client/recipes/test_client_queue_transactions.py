"""`Queue.put` with comparisons and further operations."""

from random import Random

import pytest
import trio

from tests.client.flavors import for_each_client
from trioetcd.client import Unavailable, put_op, version_of
from trioetcd.testing.server import MemoryServer
from trioetcd.testing.virtual import VirtualEtcd


class SameSuffixFirst(Random):
    """Makes concurrent producers choose the same key for their first attempt."""

    collisions = 0

    def randrange(self, *bounds):
        if bounds == (1, 1000) and self.collisions:
            self.collisions -= 1
            return 1
        return super().randrange(*bounds)


async def put_once(queue, name):
    return await queue.put(name, compare=[version_of(f"seen/{name}") == 0], success=[put_op(f"seen/{name}", "")])


@for_each_client
async def test_an_item_and_the_other_writes_share_one_revision_or_none_is_applied(flavor):
    with MemoryServer() as etcd:
        async with flavor.connect(etcd.endpoints) as root:
            client = root.namespace("n/")
            queue = client.queue("q")
            assert [await put_once(queue, "a"), await put_once(queue, "a")] == [True, False]
            written = await root.get("n/", prefix=True)
            assert [(pair.value, pair.version) for pair in written.kvs] == [(b"a", 1), (b"", 1)]
            assert {pair.mod_revision for pair in written.kvs} == {written.header.revision}
            assert await queue.put("b") is True
            assert [await queue.get(), await queue.get(), await queue.qsize()] == [b"a", b"b", 0]


async def test_a_former_holder_of_a_lock_cannot_queue_an_item(autojump_clock):
    async with VirtualEtcd(1).running() as etcd, etcd.connect() as client:
        queue = client.queue("q")
        async with client.lock("producer") as lock:
            guard = lock.guard
            assert await queue.put("held", compare=[guard])
        assert not await queue.put("released", compare=[guard], success=[put_op("k", "")])
        assert [await queue.get(), await queue.qsize(), await client.get_value("k")] == [b"held", 0, None]


async def test_producers_that_choose_the_same_key_are_not_told_that_their_comparison_failed(autojump_clock):
    random, results = SameSuffixFirst(0), []
    async with VirtualEtcd(1).running() as etcd, etcd.connect(random=random) as client:
        queue = client.queue("q")

        async def produce(name):
            results.append((name, await put_once(queue, name)))

        await client.status()
        random.collisions = 4
        async with trio.open_nursery() as nursery:
            for name in "abcc":
                nursery.start_soon(produce, name)
        assert sorted(results) == [("a", True), ("b", True), ("c", False), ("c", True)]
        items = (await client.get("q/", prefix=True)).kvs
        assert sorted(pair.value for pair in items) == [b"a", b"b", b"c"]
        assert sum(pair.key.endswith(b"001") for pair in items) == 1, "the others must have collided"


async def test_a_put_that_guards_itself_can_be_repeated_after_a_lost_response(autojump_clock):
    async with VirtualEtcd(1).running() as etcd, etcd.connect() as client:
        queue = client.queue("q")
        await etcd.lose_response()
        with pytest.raises(Unavailable):
            await put_once(queue, "a")
        assert [await put_once(queue, "a"), await queue.qsize()] == [False, 1]


async def test_a_comparison_or_an_operation_without_a_list_names_the_remedy(autojump_clock):
    guard, write = version_of("k") == 0, put_op("k", "")
    async with VirtualEtcd(1).running() as etcd, etcd.connect() as client:
        for name, value, remedy in [
            ("compare", guard, r"compare=\[guard\]"),
            ("success", write, r"success=\[operation\]"),
            ("failure", write, r"failure=\[operation\]"),
        ]:
            with pytest.raises(TypeError, match=remedy):
                await client.txn(**{name: value})
        with pytest.raises(TypeError, match=r"compare=\[guard\]"):
            await client.queue("q").put("item", compare=guard)
        assert (await client.get("", prefix=True)).kvs == []
