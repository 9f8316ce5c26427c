"""A queue keeps its order after `export` and `import` into a cluster with a lower revision."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from trioetcd.api import messages as m
from trioetcd.client import Client, put_op
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.virtual import VirtualEtcd


@pytest.mark.parametrize("age", [1, 3, 10, 100])
async def test_imported_items_are_delivered_before_new_ones(autojump_clock: object, age: int) -> None:
    async with MemoryCluster(1) as old:
        for _ in range(age):
            await old.client.put("other")
        for number in range(5):
            await old.client.queue("jobs", value_type=int).put(number)
        exported = (await old.client.get("jobs/", prefix=True)).kvs
    async with MemoryCluster(1) as new:
        await new.client.txn(success=[put_op(pair.key, pair.value) for pair in exported])
        queue = new.client.queue("jobs", value_type=int)
        for number in range(5, 25):  # the revision may overtake that of the imported keys
            await queue.put(number)
        assert [await queue.get() for _ in range(25)] == [*range(25)]


async def set_aside(client: Client, numbers: range) -> None:
    for number in numbers:
        await client.queue("jobs").put(str(number))
        async with client.queue("jobs").claim() as claim:
            claim.set_aside("failed")


@pytest.mark.parametrize("age", [1, 100])
async def test_an_item_that_is_set_aside_follows_the_imported_ones(autojump_clock: object, age: int) -> None:
    async with MemoryCluster(1) as old:
        for _ in range(age):
            await old.client.put("other")
        await set_aside(old.client, range(3))
        exported = (await old.client.get("failed/", prefix=True)).kvs
    async with MemoryCluster(1) as new:
        await new.client.txn(success=[put_op(pair.key, pair.value) for pair in exported])
        await set_aside(new.client, range(3, 6))
        failed = new.client.queue("failed", value_type=int)
        assert [await failed.get() for _ in range(await failed.qsize())] == [*range(6)]


@asynccontextmanager
async def worker_that_may_not_read(seed: int) -> AsyncIterator[tuple[Client, Client]]:
    """Yield the clients of root, and of a worker who may only write to the queue `failed`."""
    grants = {b"jobs/": m.PermissionType.READWRITE, b"__jobs/": m.PermissionType.READWRITE}
    async with VirtualEtcd(1, seed=seed).running() as etcd, etcd.connect(credentials=("root", "pw")) as root:
        for name in ("root", "worker"):
            await root.call(m.AuthUserAddRequest(name=name, password="pw"))
            await root.call(m.AuthRoleAddRequest(name=name))
            await root.call(m.AuthUserGrantRoleRequest(user=name, role=name))
        for prefix, kind in (grants | {b"failed/": m.PermissionType.WRITE}).items():
            permission = m.Permission(permType=kind, key=prefix, range_end=prefix[:-1] + b"0")
            await root.call(m.AuthRoleGrantPermissionRequest(name="worker", perm=permission))
        await root.call(m.AuthEnableRequest())
        async with etcd.connect(credentials=("worker", "pw")) as worker:
            yield root, worker


async def test_an_item_that_is_set_aside_blindly_follows_the_imported_ones(autojump_clock: object) -> None:
    async with worker_that_may_not_read(1) as (root, worker):
        await set_aside(worker, range(3))
        exported = (await root.get("failed/", prefix=True)).kvs
    async with worker_that_may_not_read(2) as (root, worker):
        await set_aside(worker, range(3, 4))  # at the revision of the first exported item
        taken = (await root.delete("failed/", prefix=True, prev_kv=True)).prev_kvs
    assert not {pair.key for pair in taken} & {pair.key for pair in exported}
    async with worker_that_may_not_read(3) as (root, worker):
        await root.txn(success=[put_op(pair.key, pair.value) for pair in exported])
        await set_aside(worker, range(3, 6))
        failed = root.queue("failed", value_type=int)
        assert [await failed.get() for _ in range(await failed.qsize())] == [*range(6)]
