"""Queue items that do not decode."""

from queue import Empty

import pytest

from tests.client.flavors import for_each_client
from trioetcd.client import InvalidValue
from trioetcd.testing.server import MemoryServer
from trioetcd.testing.virtual import VirtualEtcd


async def work(client, value_type=int):
    async with client.queue("q", value_type=value_type).work(timeout=0) as item:
        return item


@for_each_client
async def test_a_worker_skips_an_invalid_item_until_it_is_rewritten_or_read_as_another_type(flavor):
    with MemoryServer() as etcd:
        async with flavor.connect(etcd.endpoints) as client:
            for item in ("1,", "2.5", "3"):
                await client.queue("q").put(item)
            with pytest.raises(InvalidValue) as first:
                await work(client)
            with pytest.raises(InvalidValue):
                await work(client)
            assert await work(client) == 3
            with pytest.raises(Empty):
                await work(client)
            await client.put(first.value.key, 1)
            assert (await work(client), await work(client, float)) == (1, 2.5)


async def test_a_worker_waits_quietly_behind_an_invalid_item_and_keeps_its_count(autojump_clock):
    async with VirtualEtcd(1).running() as etcd, etcd.connect() as client:
        queue = client.queue("q", value_type=int)
        await queue.put("bad")
        with pytest.raises(InvalidValue):
            async with queue.claim() as claim:
                _ = claim.value
        with pytest.raises(InvalidValue):
            await work(client)
        with pytest.raises(Empty):
            await queue.work(timeout=5).__aenter__()
        assert sum(one.calls["Range"] for one in etcd.member(0).parts.clients.all()) < 30
        async with queue.claim(timeout=0) as claim:
            assert claim.attempt == 2


async def test_a_worker_forgets_the_oldest_invalid_item_beyond_its_limit(autojump_clock, monkeypatch):
    monkeypatch.setattr("trioetcd.client.recipes.queues.worker._SKIPPED_MAX", 2)
    async with VirtualEtcd(1).running() as etcd, etcd.connect() as client:
        for item in "abc":
            await client.queue("q").put(item)
        for item in (b"a", b"b", b"c", b"a"):
            with pytest.raises(InvalidValue) as caught:
                await work(client)
            assert caught.value.value == item
