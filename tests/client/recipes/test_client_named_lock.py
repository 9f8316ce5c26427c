"""Reusable lock objects in the Trio, asyncio and blocking clients, and what a lock costs the server."""

# the exception is raised on leaving a block

import gc
from random import Random

import pytest
import trio

from tests.client.flavors import for_each_client
from trioetcd.api import messages as m
from trioetcd.client import LeaseLost, put_op
from trioetcd.client.transport.channel import Channel
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.server import MemoryServer

KINDS = ["lock", "read_lock", "write_lock"]


@pytest.fixture
def etcd():
    with MemoryServer() as server:
        yield server


@pytest.mark.parametrize("kind", KINDS)
@for_each_client
async def test_a_lock_object_can_be_entered_again_but_is_not_reentrant(flavor, etcd, kind):
    async with flavor.connect(etcd.endpoints) as client:
        lock = getattr(client, kind)("name")
        async with lock as first:
            with pytest.raises(RuntimeError, match="not reentrant"):
                async with lock:
                    pass
            with pytest.raises(RuntimeError, match="not reentrant"):
                await lock.acquire()
            with pytest.raises(RuntimeError, match="releases it on exit"):
                await lock.release()
            assert (lock.key, lock.lost, await lock.locked()) == (first.key, False, True)
        async with lock as second:
            assert lock.revision == second.revision > first.revision
        assert (lock.lost, await lock.locked()) == (True, False)


async def test_a_cancelled_release_returns_after_the_lock_is_free(autojump_clock):
    async with MemoryCluster(1, disk_seconds=0.05) as cluster:
        lock = cluster.client.lock("name")
        assert await lock.acquire()
        with trio.move_on_after(0) as scope:
            await lock.release()
        assert scope.cancelled_caught
        assert not await lock.locked()


@for_each_client
async def test_acquire_and_release_work_as_in_threading(flavor, etcd):
    async with flavor.connect(etcd.endpoints) as client:
        ours, theirs = client.lock("name"), client.lock("name", timeout=0)
        assert await ours.acquire()
        assert (await client.txn(compare=[ours.guard])).succeeded
        assert (await client.get(ours.key)).kvs[0].lease == ours.lease.id
        assert await theirs.locked()
        assert not await theirs.acquire()
        for lock in (ours, theirs):
            assert not await lock.acquire(blocking=False)
            assert not await lock.acquire(timeout=0.01)
        with pytest.raises(RuntimeError, match="not been acquired"):
            await theirs.release()
        with pytest.raises(RuntimeError, match="not been acquired"):
            _ = theirs.guard
        for options in ({"blocking": False, "timeout": 1}, {"timeout": -2}):
            with pytest.raises(ValueError, match="timeout"):
                await theirs.acquire(**options)
        async with flavor.group() as start:
            await start(ours.release)
        assert await theirs.acquire()
        await theirs.release()
        assert (await client.leases()).leases == []


@for_each_client
async def test_a_lost_lock_interrupts_no_call_after_acquire_and_release_reports_it(flavor, etcd):
    async with flavor.connect(etcd.endpoints) as client:
        lock = client.lock("name")
        await lock.acquire()
        await client.delete(lock.key)
        await lock.lease.lost.wait()
        assert lock.lost
        assert not (await client.txn(compare=[lock.guard])).succeeded
        with pytest.raises(LeaseLost):
            await lock.release()
        assert await lock.acquire(blocking=False)


@for_each_client
async def test_callers_that_share_a_lock_object_exclude_each_other(flavor, etcd):
    async def increment():
        for _ in range(3):
            async with lock:
                await client.put("n", str(int(await client.get_value("n") or 0) + 1))

    async with flavor.connect(etcd.endpoints) as client:
        lock = client.lock("name")
        async with flavor.group() as start:
            await start(increment, increment, increment)
        assert await client.get_value("n") == b"9"


@for_each_client
async def test_an_acquire_that_times_out_leaves_the_object_usable(flavor, etcd):
    async with flavor.connect(etcd.endpoints) as client:
        locks = []

        async def acquire(view):
            locks.append(view.lock("name"))
            await locks[0].acquire()

        async with client.lock("name"):
            with pytest.raises(TimeoutError):
                await flavor.within(0.3, client, acquire)
        with pytest.raises(RuntimeError, match="not been acquired"):
            await locks[0].release()
        async with client.lock("name", timeout=30):
            assert len((await client.leases()).leases) == 1


@for_each_client
async def test_an_acquired_lock_outlives_its_object_but_not_its_client(flavor, etcd):
    with etcd.connect() as other:
        async with flavor.connect(etcd.endpoints) as client:
            assert await client.lock("name", ttl=60).acquire()
            gc.collect(0)
            assert not other.lock("name").acquire(blocking=False)
        assert other.leases().leases == []


def test_a_blocking_lock_decorates_a_function(etcd):
    with etcd.connect() as client:

        @client.read_lock("name")
        def count(depth):
            return count(depth - 1) if depth else len(client.leases().leases)

        assert count(1) == 2


# -- unrelated keys


@pytest.mark.parametrize("pattern", ["%08d", "data-%d", "item/%d", "cafe/%d"])
@pytest.mark.parametrize("kind", KINDS)
async def test_a_lock_does_not_load_the_unrelated_keys_under_its_name(autojump_clock, monkeypatch, kind, pattern):
    loaded = []

    async def record(channel, request, *args, call=Channel.call, **options):
        response = await call(channel, request, *args, **options)
        if isinstance(request, m.RangeRequest):  # sorting and filtering load the whole range
            loaded.append(response.count if request.sort_order or request.max_create_revision else len(response.kvs))
        return response

    async with MemoryCluster(1) as cluster:
        client = cluster.client
        for start in range(0, 500, 100):
            await client.txn(success=[put_op("big/" + pattern % n, "") for n in range(start, start + 100)])
        monkeypatch.setattr(Channel, "call", record)
        async with getattr(client, kind)("big"):
            assert sum(loaded) < 100


async def test_every_waiter_is_found_among_keys_that_resemble_lease_ids(autojump_clock, monkeypatch):
    monkeypatch.setattr("trioetcd.client.recipes.locks.key_queue._PAGE_SIZES", (1, 1))
    random = Random(0)
    async with MemoryCluster(1) as cluster:
        client = cluster.client
        names = {bytes(random.choices(b"-./019:afg\xff", k=random.randint(0, 3))) for _ in range(100)}
        names |= {b"7" + b"f" * 16, b"7" * 16 + b"/"}
        await client.txn(success=[put_op(b"e/" + name, "") for name in names])
        ids = [1, 0xA, 0xF, 0x10, 0x1F, 0x9A, 0xFF, 0xA01, -1, -0xA, 0x7777777777777778, 2**63 - 1]
        for lease in random.sample(ids, len(ids)):
            await client.lease_grant(600, lease_id=lease)
            await client.delete(f"e/{lease:x}")
            await client.put(f"e/{lease:x}", "", lease=lease)
            assert (await client.election("e").leader()).lease == lease
            assert not await client.lock("e").acquire(blocking=False)
            await client.lease_revoke(lease)
        with trio.fail_after(1):
            assert await client.lock("e").acquire()
