"""Semaphores: their limit and order, and which slot each caller of a shared object sees and releases."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack
from contextvars import Context
from itertools import permutations
from random import Random

import pytest
import trio

from tests.client.flavors import FLAVORS, decorating, for_each_client
from trioetcd.api import messages as m
from trioetcd.client import LeaseLost, LockTimeout
from trioetcd.client.transport.channel import Channel
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.server import MemoryServer


@pytest.fixture(scope="module")
def server():
    with MemoryServer() as server:
        yield server


@pytest.fixture
def etcd(server):
    yield server
    with server.connect() as client:
        assert not client.get("", prefix=True)


@pytest.mark.parametrize(("limits", "is_shared"), [([3], False), ([3], True), ([1, 2, 4], False)])
async def test_the_holders_reach_the_largest_limit_and_never_exceed_it(autojump_clock, limits, is_shared):
    random, inside, counts = Random(0), [], []

    async def hold(semaphore):
        async with semaphore:
            inside.append(None)
            counts.append(len(inside))
            await trio.sleep(random.uniform(0, 1))
            inside.pop()

    async with MemoryCluster(1) as cluster, trio.open_nursery() as nursery:
        shared = cluster.client.semaphore("s", 3)
        for number in range(16):
            nursery.start_soon(
                hold, shared if is_shared else cluster.client.semaphore("s", limits[-1 - number // 6 % len(limits)])
            )
            await trio.sleep(0.01)
    assert (max(counts), len(counts)) == (max(limits), 16)


async def test_waiters_enter_in_order_and_a_release_wakes_at_most_the_limit(autojump_clock, monkeypatch):
    reads, entered = [], []

    async def record(channel, request, *args, call=Channel.call, **options):
        if isinstance(request, m.RangeRequest):
            reads.append(request)
        return await call(channel, request, *args, **options)

    async def hold(number):
        async with cluster.client.semaphore("s", 3):
            entered.append(number)
            await leave[number].wait()

    monkeypatch.setattr(Channel, "call", record)
    leave = [trio.Event() for _ in range(10)]
    async with MemoryCluster(1) as cluster, trio.open_nursery() as nursery:
        for number in range(10):
            nursery.start_soon(hold, number)
            await trio.sleep(0.1)
        for step, number in enumerate([1, 3, 2, 0, 6, 4, 5, 9, 8, 7]):
            assert entered == [*range(min(10, 3 + step))]
            reads.clear()
            leave[number].set()
            await trio.sleep(0.1)
            assert len(reads) <= 3


@for_each_client
async def test_it_has_the_interface_of_a_lock_without_a_fencing_token(flavor, etcd):
    async with flavor.connect(etcd.endpoints) as client:
        semaphore = client.semaphore("s", 2, owner="me")
        with pytest.raises(RuntimeError, match="this semaphore object has not been acquired"):
            await semaphore.release()
        async with semaphore as first:
            assert (await semaphore.locked(), semaphore.state, semaphore.key) == (False, "held", first.key)
            assert await client.get_value(first.key) == b"me (limit 2)"
            for holder in (first, semaphore):
                with pytest.raises(AttributeError, match="fence writes with `guard`"):
                    _ = holder.revision
            with pytest.raises(RuntimeError, match="this semaphore is held by a `with` block"):
                await semaphore.release()
            async with semaphore as second:
                assert (await semaphore.locked(), semaphore.guard) == (True, second.guard)
                with pytest.raises(RuntimeError, match="every slot of this semaphore"):
                    await semaphore.acquire()
                with pytest.raises(LockTimeout, match="the semaphore b's' is still held by 'me"):
                    async with client.semaphore("s", 2, timeout=0):
                        pass
            assert [bool(await client.txn(compare=[one.guard])) for one in (first, second)] == [True, False]


@for_each_client
async def test_a_bad_limit_is_refused(flavor, etcd):
    async with flavor.connect(etcd.endpoints) as client:
        for limit, error in [(0, ValueError), (-1, ValueError), (None, ValueError), (1.5, TypeError)]:
            with pytest.raises(error, match="limit"):
                client.semaphore("s", limit)


@for_each_client
async def test_decorated_calls_nest_up_to_the_limit(flavor, etcd):
    async with flavor.connect(etcd.endpoints) as client:

        @decorating(client.semaphore("s", 2))
        async def nest(depth):
            return await nest(depth - 1) if depth > 1 else (await client.get("s/", prefix=True)).count

        assert await nest(2) == 2
        with pytest.raises(RuntimeError, match="every slot of this semaphore"):
            await nest(3)


@for_each_client
async def test_other_callers_release_acquired_slots_and_a_lost_one_counts_first(flavor, etcd):
    async def release_lost():
        with pytest.raises(RuntimeError, match="none is known to be the caller's"):
            _ = semaphore.guard
        with pytest.raises(LeaseLost, match="the semaphore b's' was lost"):
            await semaphore.release()

    async with flavor.connect(etcd.endpoints) as client:
        semaphore = client.semaphore("s", 2)
        assert await semaphore.acquire()
        assert await semaphore.acquire()
        assert not await semaphore.acquire(blocking=False)
        lease = semaphore.lease
        await client.lease_revoke(lease.id)
        await lease.lost.wait()
        assert await semaphore.acquire()
        for release, left in [(release_lost, 2), (semaphore.release, 1), (semaphore.release, 0)]:
            async with flavor.group() as start:
                await start(release)
            assert (await client.get("s/", prefix=True)).count == left


def in_statement(semaphore):
    with semaphore as slot:
        yield slot


def in_stack(semaphore):
    with ExitStack() as stack:
        yield stack.enter_context(semaphore)


@pytest.mark.parametrize("order", [*permutations(range(3))])
@pytest.mark.parametrize("block", [in_statement, in_stack])
def test_a_block_releases_its_own_slot_in_any_thread(etcd, block, order):
    """As FastAPI runs a dependency: each step in another context, and in whichever thread is free."""
    with etcd.connect() as client, ThreadPoolExecutor(1) as first, ThreadPoolExecutor(1) as second:
        semaphore = client.semaphore("s", 3)
        blocks = [block(semaphore) for _ in order]
        slots = [
            pool.submit(Context().run, next, one).result()
            for pool, one in zip([first, first, second], blocks, strict=True)
        ]
        for done, number in enumerate(order, 1):
            second.submit(Context().run, next, blocks[number], None).result()
            assert [bool(client.txn(compare=[one.guard])) for one in slots] == [n not in order[:done] for n in range(3)]


def test_an_exit_by_hand_that_could_be_any_blocks_is_refused(etcd):
    with etcd.connect() as client, ThreadPoolExecutor(1) as pool:
        semaphore = client.semaphore("s", 2)
        theirs, ours = pool.submit(semaphore.__enter__).result(), semaphore.__enter__()
        with pytest.raises(RuntimeError, match="none is known to be the caller's"):
            Context().run(semaphore.__exit__, None, None, None)
        pool.submit(semaphore.__exit__, None, None, None).result()
        assert [bool(client.txn(compare=[one.guard])) for one in (theirs, ours)] == [False, True]
        pool.submit(semaphore.__exit__, None, None, None).result()


def test_an_exit_by_hand_that_raised_is_not_paired_with_the_next_entry(etcd):
    """A wrapper forwards both methods, and the traceback keeps the failed exit's arguments alive."""
    with etcd.connect() as client:
        semaphore = client.semaphore("s", 2)
        lease = semaphore.__enter__().lease
        client.lease_revoke(lease.id)
        lease.lost.wait()
        with pytest.raises(LeaseLost) as _caught:
            semaphore.__exit__(None, None, None)
        slot = semaphore.__enter__()
        semaphore.__exit__(None, None, None)
        assert not client.txn(compare=[slot.guard])


def test_asyncio_blocks_may_exit_out_of_order(etcd):
    async def main():
        async with FLAVORS["asyncio"].connect(etcd.endpoints) as client, AsyncExitStack() as later:
            semaphore = client.semaphore("s", 2)
            async with semaphore as first:
                second = await later.enter_async_context(semaphore)
            assert [bool(await client.txn(compare=[one.guard])) for one in (first, second)] == [False, True]

    FLAVORS["asyncio"].run(main)
