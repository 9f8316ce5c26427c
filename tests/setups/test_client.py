"""Every public operation of the client in every supported setup."""

import hashlib
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
import trio

from tests.client.operation_cases import CALLS, OPERATIONS, TTL
from tests.setups.clusters import PREFIX, SETUPS, Cluster, Workshop
from tests.setups.launcher import PATIENCE_SECONDS
from trioetcd.api import messages as m
from trioetcd.client import Client, Compacted, EtcdError, connect, put_op, value_of

pytestmark = pytest.mark.process

_SNAPSHOTS = ("Client.snapshot", "Snapshot.__anext__")
REFUSALS = {
    "not-root": dict.fromkeys(("Client.compact", *_SNAPSHOTS), "permission denied"),
    "learner": dict.fromkeys(OPERATIONS.keys() - {"Client.status", *_SNAPSHOTS}, "not supported for learner"),
    "etcd-proxy": dict.fromkeys(("Client.history", "History.__anext__"), "the endpoint is etcd's gRPC proxy"),
}

RESULTS: dict[str, Callable[[Client], Awaitable[None]]] = {}
"""Checks for the operations whose case in `OPERATIONS` only shows that they can be repeated."""


def result_of(*names: str) -> Callable[[Any], None]:
    return lambda check: RESULTS.update(dict.fromkeys(names, check))


@result_of("Client.put", "Client.get", "Client.get_value", "Client.delete")
async def _(client):
    revision = (await client.put("k", large := b"x" * 100_000)).header.revision
    assert [(one.key, one.mod_revision) for one in (await client.get("", prefix=True)).kvs] == [(b"k", revision)]
    assert await client.get_value("k") == large
    assert (await client.delete("k")).deleted == 1


@result_of("Client.put_if_absent", "Client.put_if_unchanged", "Client.txn")
async def _(client):
    assert [await client.put_if_absent("k", value) for value in "12"] == [True, False]
    revision = (await client.get("k")).kvs[0].mod_revision
    assert [await client.put_if_unchanged("k", value, mod_revision=revision) for value in "34"] == [True, False]
    assert (await client.txn(compare=[value_of("k") == "3"], success=[put_op("k", "5")])).succeeded
    assert await client.get_value("k") == b"5"


@result_of("Client.compact")
async def _(client):
    await client.put("k")
    await client.compact(revision := (await client.put("k")).header.revision)
    with pytest.raises(Compacted):
        await client.get("k", revision=revision - 1)


@result_of(*(f"Client.lease{end}" for end in ("_grant", "_keep_alive", "_time_to_live", "_revoke")))
async def _(client):
    number = (await client.lease_grant(TTL)).ID
    await client.put("k", lease=number)
    assert (await client.lease_keep_alive(number)).TTL == TTL
    assert (await client.lease_time_to_live(number, keys=True)).keys == [b"k"]
    await client.lease_revoke(number)
    assert await client.get_value("k") is None


@result_of("Client.snapshot")
async def _(client):
    async with client.snapshot() as chunks:
        data = b"".join([chunk async for chunk in chunks])
    assert hashlib.sha256(data[:-32]).digest() == data[-32:]


@result_of("Client.leases")
async def _(client):
    async with client.lease(TTL) as lease:
        assert lease.id in [one.ID for one in (await client.leases()).leases]


@result_of("Client.status")
async def _(client):
    status = await client.status()
    assert status.leader
    assert status.dbSize > 0


@result_of("Client.member_list", "Client.call")
async def _(client):
    members = (await client.member_list()).members
    assert all(one.clientURLs for one in members)
    assert (await client.call(m.MemberListRequest())).members == members != []


@result_of("Election.leader", "Election.statistics")
async def _(client):
    assert await client.election("e").leader() is None
    async with client.election("e").campaign("1", ttl=TTL):
        assert (await client.election("e").leader()).value == b"1"
        assert [holder.owner for holder in (await client.election("e").statistics()).holders] == [b"1"]


@result_of("NamedLock.locked", "NamedLock.statistics", "Client.lock")
async def _(client):
    async with client.lock("name", ttl=TTL) as lock:
        assert await client.lock("name").locked()
        assert [holder.key for holder in (await client.lock("name").statistics()).holders] == [lock.key]
        assert not await client.lock("name", ttl=TTL).acquire(blocking=False)
    assert not await client.lock("name").locked()


@result_of("Client.read_lock", "Client.write_lock")
async def _(client):
    async with client.read_lock("name", ttl=TTL), client.read_lock("name", ttl=TTL):
        assert not await client.write_lock("name", ttl=TTL).acquire(blocking=False)
    async with client.write_lock("name", ttl=TTL):
        assert not await client.read_lock("name", ttl=TTL).acquire(blocking=False)


@result_of("Client.register")
async def _(client):
    async with client.register("k", "here", ttl=TTL):
        assert await client.get_value("k") == b"here"
    assert await client.get_value("k") is None


@result_of("Barrier.wait", "Barrier.hold")
async def _(client):
    async def wait() -> None:
        await client.barrier("k").wait()
        assert is_released

    async with trio.open_nursery() as nursery, client.barrier("k").hold(ttl=TTL):
        is_released = False
        nursery.start_soon(wait)
        await client.put("meanwhile")
        is_released = True


def test_every_single_call_has_a_check_of_its_result() -> None:
    assert CALLS.keys() - RESULTS.keys() == set()
    assert RESULTS.keys() - OPERATIONS.keys() == set()


async def run(name: str, client: Client) -> None:
    if name in RESULTS:
        await RESULTS[name](client)
    else:
        async with OPERATIONS[name](client) as case:
            await case.check([await case.call()])


async def check(setup: str, name: str, client: Client) -> None:
    if pattern := REFUSALS.get(setup, {}).get(name):
        with pytest.RaisesGroup(
            pytest.RaisesExc(EtcdError, match=pattern), allow_unwrapped=True, flatten_subgroups=True
        ):
            await run(name, client)
    else:
        await run(name, client)


@pytest.mark.parametrize("setup", SETUPS)
def test_operations(workshop: Workshop, setup: str) -> None:
    async def check_all(cluster: Cluster) -> None:
        options = cluster.client_options() | ({"retry_seconds": 0} if setup == "learner" else {})
        async with connect(cluster.endpoints, **options) as client:
            for name in {RESULTS.get(name, name): name for name in OPERATIONS}.values():  # each check once
                try:
                    with trio.fail_after(PATIENCE_SECONDS):
                        await check(setup, name, client.namespace(f"{PREFIX}{name}/"))
                except BaseException as error:
                    error.add_note(f"in {name}")
                    raise

    with workshop.cluster(SETUPS[setup]) as cluster:
        trio.run(check_all, cluster)
