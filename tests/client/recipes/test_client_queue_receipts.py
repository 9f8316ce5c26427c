"""`Queue.get` delivers its item exactly once although a response is lost, and leaves no key behind."""

from contextlib import suppress
from queue import Empty

import pytest
import trio

from tests.client.flavors import for_each_client
from tests.client.recipes.lossy_queues import lost, queues
from trioetcd.api import messages as m
from trioetcd.api.errors import ErrorKind
from trioetcd.client import NoSpace, Unavailable
from trioetcd.testing.server import MemoryServer


@pytest.mark.parametrize("transport", ["grpc", "json"])
@for_each_client
async def test_an_item_is_delivered_although_the_response_to_its_removal_is_lost(flavor, transport):
    with MemoryServer() as etcd:
        async with flavor.connect(etcd.endpoints, transport=transport) as client:
            queue = client.queue("q")
            await queue.put("1")
            await queue.put("2")
            etcd.lose_response()
            assert [await queue.get(), await queue.get()] == [b"1", b"2"]
        with etcd.connect() as other:
            assert not other.get("", prefix=True)


@pytest.mark.parametrize("error", [lost(), NoSpace(*ErrorKind.NO_SPACE.value)], ids=["lost", "etcd's quota"])
@pytest.mark.parametrize("is_applied", [False, True])
@pytest.mark.parametrize("others", [0, 2])
async def test_no_item_is_lost_or_repeated_if_other_consumers_continue(autojump_clock, error, is_applied, others):
    async def fault(send):
        if is_applied:
            await send()
        taken.extend([await client.queue("q").get() for _ in range(others)])
        await trio.sleep(1)  # their receipts have replaced this one, and are deleted too
        raise error

    taken = []
    async with queues("1", "2", "3") as (_, client, faulty):
        taken.append(await faulty(fault).get())
        with suppress(Empty):
            while True:
                taken.append(await client.queue("q").get_nowait())
        assert sorted(taken) == [b"1", b"2", b"3"]


async def test_an_earlier_compaction_does_not_hide_the_receipt(autojump_clock):
    async def fault(send):
        await send()
        await client.put("other")
        raise lost()

    async with queues("1") as (etcd, client, faulty):
        for _ in range(20):
            await client.put("other")
        await etcd.compact()
        assert await faulty(fault).get() == b"1"


async def test_the_first_error_is_raised_and_logged_if_the_receipt_was_compacted(autojump_clock, caplog):
    async def fault(send):
        await send()
        await client.put("other")
        await etcd.compact()
        raise lost()

    async with queues("1") as (etcd, client, faulty):
        with pytest.raises(Unavailable, match="the connection broke"):
            await faulty(fault).get()
    assert "may have lost an item" in caplog.text


async def test_the_next_consumer_deletes_the_receipt_of_one_that_died(autojump_clock):
    async with queues("1") as (_, client, _), client.watch("__q/", prefix=True) as watch:
        await client.queue("q").get()
        receipt = await anext(watch)
        await trio.sleep(1)
        await client.put(receipt.key, receipt.value)
        with pytest.raises(Empty):
            await client.queue("q").get_nowait()


async def test_a_full_cluster_still_delivers_items(autojump_clock):
    async with queues("1") as (etcd, client, _):
        await client.call(m.AlarmRequest(m.AlarmAction.ACTIVATE, etcd.member(0).id, m.AlarmType.NOSPACE))
        assert await client.queue("q").get() == b"1"


async def test_a_busy_consumer_writes_about_once_per_item(autojump_clock):
    async with queues(*map(str, range(30))) as (_, client, _):
        before = (await client.get("k")).header.revision
        for _ in range(30):
            await client.queue("q").get()
        assert (await client.get("k")).header.revision - before <= 33
