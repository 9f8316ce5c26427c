"""A waiter in a long queue enters exactly at its turn, after few requests that return few keys."""

from collections import Counter
from random import Random

import pytest
import trio

from trioetcd.api import messages as m
from trioetcd.api.errors import ErrorKind
from trioetcd.client import Client, Compacted, EtcdError, LeaseLost, LockTimeout, put_op
from trioetcd.client.operations.calls import Calls
from trioetcd.client.transport.channel import Channel
from trioetcd.testing.cluster import MemoryCluster


@pytest.fixture
def traffic(monkeypatch):
    """Count reads and watches. The tests' own calls are all writes."""
    counts = Counter()

    async def call(channel, request, *args, plain=Channel.call, **options):
        response = await plain(channel, request, *args, **options)
        if isinstance(request, m.RangeRequest):
            counts.update(requests=1, keys=len(response.kvs), sorted=bool(request.sort_order))
        return response

    def stream(channel, request, plain=Channel.stream, **options):
        counts.update(requests=isinstance(request, m.WatchRequest))
        return plain(channel, request, **options)

    monkeypatch.setattr(Channel, "call", call)
    monkeypatch.setattr(Channel, "stream", stream)
    return counts


async def line_up(client: Client, count: int, folder: str = "l") -> list[str]:
    """Create the keys of other clients, whose order of arrival is unrelated to their names."""
    leases = Random(count).sample(range(0x1000, 0x8000), count)
    for lease in leases:
        await client.put(f"{folder}/{lease:x}", f"{lease:x}", lease=await client.lease_grant(600, lease_id=lease))
    return [f"{folder}/{lease:x}" for lease in leases]


async def enter_behind(client: Client, lock, leaving: list[str], limit: int = 1) -> None:
    async with trio.open_nursery() as nursery:
        nursery.start_soon(lock.acquire)
        for key in leaving[: len(leaving) - limit + 1]:
            await trio.sleep(0.01)
            assert lock.state == "waiting"
            await client.delete(key)
        await trio.sleep(0.01)
        assert lock.state == "held"


@pytest.mark.parametrize(("kind", "folder"), [("lock", "l"), ("write_lock", "l/read"), ("read_lock", "l/write")])
async def test_a_lock_reads_few_keys_of_a_long_queue(autojump_clock, traffic, kind, folder):
    async with MemoryCluster(1) as cluster:
        client = cluster.client
        await enter_behind(client, getattr(client, kind)("l", ttl=600), await line_up(client, 30, folder))
        assert traffic["keys"] <= 11
        assert traffic["requests"] <= 5


@pytest.mark.parametrize("limit", [2, 7, 20])
async def test_a_semaphore_needs_few_requests_for_any_limit(autojump_clock, traffic, limit):
    async with MemoryCluster(1) as cluster:
        client = cluster.client
        await enter_behind(client, client.semaphore("l", limit, ttl=600), await line_up(client, 40), limit)
        assert traffic["requests"] <= 8


@pytest.mark.parametrize("has_unrelated_keys", [False, True])
@pytest.mark.parametrize("limit", [1, 2, 3])
async def test_a_waiter_enters_at_its_turn_in_whatever_order_others_leave(autojump_clock, limit, has_unrelated_keys):
    """The unrelated keys are newer than the waiters, and follow them in key order, so a first read misses them."""
    async with MemoryCluster(1) as cluster:
        client = cluster.client
        keys = await line_up(client, 26)
        if has_unrelated_keys:
            await client.txn(success=[put_op(f"l/f{number}", "") for number in range(4)])
        await enter_behind(client, client.semaphore("l", limit, ttl=600), Random(limit).sample(keys, len(keys)), limit)


async def test_a_waiter_does_not_make_the_server_sort_many_unrelated_keys(autojump_clock, monkeypatch, traffic):
    monkeypatch.setattr("trioetcd.client.recipes.locks.key_queue._PAGE_SIZES", (4, 32))
    async with MemoryCluster(1) as cluster:
        client = cluster.client
        await client.txn(success=[put_op(f"l/data-{number}", "") for number in range(30)])
        await enter_behind(client, client.lock("l", ttl=600), await line_up(client, 10))
        assert traffic["sorted"] == 0


@pytest.mark.parametrize("timeout", [0, 1])
async def test_a_timeout_names_the_holder_of_a_long_queue(autojump_clock, traffic, timeout):
    async with MemoryCluster(1) as cluster:
        holder = (await line_up(cluster.client, 20))[0].removeprefix("l/")
        with pytest.raises(LockTimeout, match=f"still held by '{holder}'"):
            async with cluster.client.lock("l", timeout=timeout):
                pass
        assert traffic["keys"] <= 12


@pytest.mark.parametrize(
    "failures",
    [[], [Compacted(*ErrorKind.COMPACTED.value)], [EtcdError(*ErrorKind.REQUEST_TOO_MANY_REQUESTS.value)] * 100],
    ids=["watched", "compacted", "refused"],
)
async def test_a_slot_without_a_lease_is_taken_until_its_former_lease_ends(autojump_clock, monkeypatch, failures):
    def watch(*args, plain=Calls.watch, **options):
        if error := next(errors, None):
            raise error
        return plain(*args, **options)

    errors = iter(failures)
    monkeypatch.setattr(Calls, "watch", watch)
    async with MemoryCluster(1) as cluster, trio.open_nursery() as nursery:
        client, semaphore = cluster.client, cluster.client.semaphore("l", 2, ttl=600)
        first, second, _ = await line_up(client, 3)
        nursery.start_soon(semaphore.acquire)
        await trio.sleep(0.1)
        await client.put(first, "detached")
        await client.delete(second)
        await trio.sleep(2)
        assert semaphore.state == "waiting"
        await client.lease_revoke(int(first.removeprefix("l/"), 16))
        await trio.sleep(0.6)
        assert semaphore.state == "held"


async def test_a_waiter_whose_key_has_lost_its_lease_does_not_enter(autojump_clock):
    """Later callers ignore such a key, so they would hold the lock too."""

    async def wait_in_vain():
        with pytest.raises(LeaseLost, match="written without its lease while waiting"):
            await client.lock("l").acquire()

    async with MemoryCluster(1) as cluster, trio.open_nursery() as nursery:
        client = cluster.client
        (holder,) = await line_up(client, 1)
        nursery.start_soon(wait_in_vain)
        await trio.sleep(0.1)
        (waiter,) = (pair.key for pair in (await client.get("l/", prefix=True)).kvs if pair.key != holder.encode())
        await client.put(waiter, "detached")
        await client.delete(holder)
