"""A lock, a semaphore or an election reports its holders and waiters."""

import pytest

from tests.client.flavors import for_each_client
from trioetcd.api import messages as m
from trioetcd.client import Contender, PermissionDenied
from trioetcd.client.recipes.locks.statistics import group_locks
from trioetcd.testing.server import MemoryServer


@pytest.fixture
def etcd():
    with MemoryServer() as server:
        yield server


async def join(client, key, lease, value=b""):
    await client.put(key, value, lease=await client.lease_grant(600, lease_id=lease))


def owners(statistics):
    return [[contender.owner.decode() for contender in side] for side in (statistics.holders, statistics.waiters)]


@for_each_client
async def test_each_recipe_reports_its_holders_and_then_its_waiters_in_order(flavor, etcd):
    async with flavor.connect(etcd.endpoints) as root:
        client = root.namespace("red:")
        assert owners(await client.lock("l").statistics()) == [[], []]
        async with client.lock("l", owner="first") as lock, client.semaphore("l", 2, owner="second"):
            await join(client, "l/9", 9, "third")
            await join(client, "l/1", 1, "fourth")
            await client.put("l/2", "unrelated", lease=1)
            statistics = await client.lock("l").statistics()
            assert owners(statistics) == [["first", "second"], ["third", "fourth"]]
            assert statistics == await client.semaphore("l", 7).statistics()
            assert statistics.holders[0] == Contender(
                owner=b"first", holds=True, mode="", limit=1, lease=lock.lease.id, key=lock.key, revision=lock.revision
            )
        async with client.read_lock("l", owner="a"), client.read_lock("l", owner="b"):
            await join(client, "l/write/1234567890123456789", 3)
            await join(client, "l/read/4", 4, "c")
            for side in (client.read_lock("l"), client.write_lock("l")):
                statistics = await side.statistics()
                assert owners(statistics) == [["a", "b"], ["", "c"]]
                assert [contender.mode for contender in statistics.contenders] == ["read", "read", "write", "read"]
        async with client.election("e").campaign("leader"):
            await join(client, "e/5", 5, "standby (limit 2)")
            assert owners(await client.election("e").statistics()) == [["leader"], ["standby (limit 2)"]]


@for_each_client
async def test_permission_to_read_the_lock_is_enough(flavor, etcd):
    with etcd.connect() as root:
        root.put("l/1", "holder", lease=root.lease_grant(600, lease_id=1))
        for name in ("root", "reader"):
            root.call(m.AuthRoleAddRequest(name=name))
            root.call(m.AuthUserAddRequest(name=name, password="secret"))
            root.call(m.AuthUserGrantRoleRequest(user=name, role=name))
        root.call(m.AuthRoleGrantPermissionRequest(name="reader", perm=m.Permission(key=b"l/", range_end=b"l0")))
        root.call(m.AuthEnableRequest())
    async with flavor.connect(etcd.endpoints, credentials=("reader", "secret")) as client:
        for recipe in (client.lock, client.election):
            assert owners(await recipe("l").statistics()) == [["holder"], []]
            with pytest.raises(PermissionDenied):
                await recipe("other").statistics()


def test_keys_are_grouped_by_name_and_kind():
    keys = [("s/", b"a (limit 2)"), ("l/write/", b""), ("l/", b"host pid 7"), ("e/", b"10.0.0.7:80"), ("s/", b"")]
    pairs = [
        m.KeyValue(key=f"{folder}{number}".encode(), value=value, lease=number, create_revision=number)
        for number, (folder, value) in enumerate(keys, 1)
    ]
    assert [(kind, lock.name, *owners(lock)) for kind, lock in group_locks([m.KeyValue(key=b"s/9"), *pairs[::-1]])] == [
        ("election or registration", b"e", ["10.0.0.7:80"], []),
        ("lock", b"l", ["host pid 7"], []),
        ("read-write lock", b"l", [""], []),
        ("semaphore", b"s", ["a"], [""]),
    ]
