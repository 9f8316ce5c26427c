"""Delayed items are never early, are found however they are ordered, and cost other jobs little."""

# the exception is raised on leaving a block

import math
from queue import Empty
from random import Random

import pytest
import trio

from tests.client.flavors import for_each_client
from tests.client.recipes.lossy_queues import lost, queues
from trioetcd.api import messages as m
from trioetcd.client import InvalidValue, LeaseNotFound, PermissionDenied, Unavailable, blocking, put_op, version_of
from trioetcd.client.recipes import delays
from trioetcd.client.transport.channel import Channel
from trioetcd.testing.server import MemoryServer

DAY = 86_400
TTL_MIN = 8
"""That of the member in `queues`."""


async def store_delayed(client, dues, seconds):
    """Write delayed items in bulk, with one lease."""
    lease = await client.lease_grant(seconds)
    for start in range(0, len(dues), 50):
        names = [b"%017d-1-0" % due for due in dues[start : start + 50]]
        timers = [put_op(b"__q/~~claim/" + name, "", lease=lease.ID) for name in names]
        await client.txn(success=[*timers, *(put_op(b"__q/~~item/" + name, "bulk") for name in names)])


@pytest.mark.slow(quick_cases=1)
@for_each_client
async def test_a_retried_item_waits_and_keeps_its_count(flavor):
    with MemoryServer() as etcd:
        async with flavor.connect(etcd.endpoints) as client:
            queue = client.namespace("n/").queue("app/q")
            assert await queue.put("job", delay=600)
            for attempt in (1, 3, 5):
                with pytest.raises(Empty):
                    await queue.get_nowait()
                assert await queue.qsize() == 0
                etcd.advance(601)
                assert await queue.qsize() == 1
                async with queue.claim() as item:
                    assert (item.value, item.attempt, await queue.qsize()) == (b"job", attempt, 0)
                    item.retry_after(0)
                async with queue.claim(timeout=0) as item:
                    item.retry_after(600)
                    if item.attempt == 6:
                        item.set_aside("failed")
            assert [pair.value for pair in (await client.get("", prefix=True)).kvs] == [b"job"]
            assert await client.queue("n/failed").qsize() == 1


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("delay", [0.1, 9, 20.5])
async def test_a_waiting_consumer_gets_the_item_soon_after_its_delay(autojump_clock, delay):
    async with queues() as (_, client, _):
        started_at = trio.current_time()
        await client.queue("q").put("late", delay=delay + 10)
        await client.queue("q").put("soon", delay=delay)
        for value, seconds in [(b"soon", delay), (b"late", delay + 10)]:
            assert await client.queue("q").get() == value
            assert seconds <= trio.current_time() - started_at <= max(seconds, TTL_MIN) + 3


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(("is_applied", "outage"), [(False, 0), (True, 0), (False, 9), (True, 9)])
async def test_a_lost_request_or_response_neither_shortens_a_retry_nor_repeats_its_item(
    autojump_clock, is_applied, outage
):
    async def fault(send):
        if is_applied:
            await send()
        await trio.sleep(outage)
        raise lost()

    async with queues("job") as (_, client, faulty):
        queue = faulty(None)
        async with queue.claim() as item:
            queue._channel.fault, started_at = fault, trio.current_time()
            item.retry_after(5)
        async with client.queue("q").claim() as item:
            assert (item.attempt, trio.current_time() - started_at >= 5) == (2, True)
        assert not await client.get("", prefix=True)


async def test_a_put_whose_response_is_lost_is_still_delayed(autojump_clock):
    async def fault(send):
        await send()
        raise lost()

    async with queues() as (_, client, faulty):
        started_at = trio.current_time()
        with pytest.raises(Unavailable):
            await faulty(fault).put("job", delay=20)
        assert await client.queue("q").get() == b"job"
        assert trio.current_time() - started_at >= 20


@pytest.mark.long(ci_cases=1)
@pytest.mark.slow
@pytest.mark.parametrize("delay", [20, 200])
async def test_a_failover_does_not_shorten_a_delay(virtual_etcd, delay):
    async with virtual_etcd.connect() as client:
        started_at = trio.current_time()
        await client.queue("q").put("job", delay=delay)
        await virtual_etcd.advance(delay - 5)
        await virtual_etcd.kill(await virtual_etcd.leader())
        async with client.queue("q").work():
            assert trio.current_time() - started_at >= delay


async def test_a_refused_put_leaves_nothing(autojump_clock):
    async with queues() as (_, client, _):
        queue = client.queue("q")
        for delay in (-1, math.nan, math.inf, 1e10):
            with pytest.raises(ValueError, match="a delay must be from 0 to"):
                await queue.put("job", delay=delay)
        assert not await queue.put("job", delay=DAY, compare=[version_of("k") == 1])
        with pytest.raises(LeaseNotFound):
            await queue.put("job", delay=DAY, success=[put_op("k", "", lease=1)])
        assert not await client.get("", prefix=True)
        assert not (await client.leases()).leases


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
async def test_due_items_are_found_whatever_their_producers_clocks_said(autojump_clock, seed):
    dues = Random(seed).sample(range(1000), 105)
    async with queues() as (_, client, _):
        await store_delayed(client, dues[:100], DAY)
        await store_delayed(client, dues[100:], 2)
        await trio.sleep(TTL_MIN + 2)
        queue = client.queue("q")
        assert [await queue.qsize(), *[await queue.get_nowait() for _ in range(5)]] == [5, *[b"bulk"] * 5]
        with pytest.raises(Empty):
            await queue.get_nowait()
        await client.delete("__q/", prefix=True)


async def test_deleted_and_invalid_delayed_items_hide_no_others(autojump_clock):
    async with queues() as (_, client, _):
        await store_delayed(client, range(20), DAY)
        await client.delete("__q/~~item/", prefix=True)
        queue = client.queue("q", value_type=int)
        await queue.put("invalid", delay=2)
        await queue.put(7, delay=5)
        with pytest.raises(InvalidValue):
            async with queue.work():
                pass
        async with queue.work() as number:
            assert number == 7
        await client.delete("__q/", prefix=True)


@pytest.mark.slow
async def test_the_traffic_of_a_job_and_of_qsize_does_not_grow_with_the_delayed_items(autojump_clock, monkeypatch):
    async def call(channel, request, *args, call=Channel.call, **options):
        response = await call(channel, request, *args, **options)
        reads = [one.response for one in response.responses] if isinstance(response, m.TxnResponse) else [response]
        sizes.append(sum(len(getattr(one, "kvs", ())) for one in reads))
        return response

    async def measure():
        for _ in range(2):  # the first finds out that there are delayed items
            await queue.put("job")
            sizes.clear()
            assert await queue.qsize() == 1
            async with queue.work():
                pass
        return len(sizes), sum(sizes)

    sizes = []
    monkeypatch.setattr(Channel, "call", call)
    async with queues() as (_, client, _):
        queue = client.queue("q")
        requests, keys = await measure()
        await store_delayed(client, range(2000), DAY)
        assert await measure() == (requests + 1, keys + 2 * (1 + delays._SPARE_KEYS))
        await client.delete("__q/", prefix=True)
        assert await measure() == (requests, keys)


@pytest.mark.slow
@pytest.mark.etcd(auth=True)
def test_a_delay_needs_no_prefix_beyond_those_of_a_consumer(etcd):
    with etcd.connect() as root:
        root.call(m.AuthRoleAddRequest(name="worker"))
        root.call(m.AuthUserAddRequest(name="worker", password="secret"))
        root.call(m.AuthUserGrantRoleRequest(user="worker", role="worker"))

        def allow(folder):
            permission = m.Permission(m.PermissionType.READWRITE, folder + b"/", folder + b"0")
            root.call(m.AuthRoleGrantPermissionRequest(name="worker", perm=permission))

        with blocking.connect(etcd.endpoints, credentials=("worker", "secret")) as client:
            allow(b"q")
            with pytest.raises(PermissionDenied, match="__q/"):
                client.queue("q").put("job", delay=600)
            assert not root.leases().leases
            allow(b"__q")
            client.queue("q").put("job", delay=600)
            etcd.advance(601)
            with client.queue("q").claim(timeout=0) as item:
                item.retry_after(600)
            assert client.queue("q").qsize() == 0
