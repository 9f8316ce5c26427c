"""Writes with `ttl=`. The tests of the command's `--ttl` cover expiry and lost responses."""

from functools import partial

import pytest
import trio

from tests.client.flavors import for_each_client
from trioetcd.client import EtcdError, KeyNotFound, put_op
from trioetcd.testing.server import MemoryServer
from trioetcd.testing.virtual import VirtualEtcd


@for_each_client
async def test_a_key_outlasts_its_client_and_expires_unless_it_is_rewritten(flavor):
    with MemoryServer() as etcd:
        async with flavor.connect(etcd.endpoints) as root:
            client = root.namespace("n/")
            for key in ("expires", "extended", "permanent"):
                await client.put(key, "old", ttl=600)
            assert (await client.put("extended", ttl=6000, ignore_value=True, prev_kv=True)).prev_kv.key == b"extended"
            await client.put("permanent", "new")
        etcd.advance(700)
        with etcd.connect() as reader:
            left = {pair.key: pair.value for pair in reader.scan("", prefix=True)}
        assert left == {b"n/extended": b"old", b"n/permanent": b"new"}


async def lease_count(client):
    await trio.sleep(3)
    return len((await client.leases()).leases)


@for_each_client
async def test_a_repeated_put_leaves_one_lease_for_each_key(flavor):
    with MemoryServer() as etcd:
        async with flavor.connect(etcd.endpoints) as client:
            await client.put("k", "outside", ttl=600)
            for number in range(3):
                revision = (await client.namespace("n/").put("k", "", ttl=600 + number)).header.revision
                assert await client.put_if_unchanged("n/k", "inside", mod_revision=revision, ttl=600)
        with etcd.connect() as reader:
            assert [pair.value for pair in reader.scan("", prefix=True)] == [b"outside", b"inside"]
            assert len(reader.leases().leases) == 2


async def test_concurrent_puts_leave_one_lease(autojump_clock):
    async with VirtualEtcd(1, latency=0.01).running() as etcd, etcd.connect(transport="json") as client:
        async with trio.open_nursery() as nursery:
            for _ in range(20):
                nursery.start_soon(partial(client.put, "k", "value", ttl=600))
        assert (await lease_count(client), await client.get_value("k")) == (1, b"value")


async def test_a_replaced_lease_stays_if_it_has_a_key_outside_the_namespace(autojump_clock):
    async with VirtualEtcd(1).running() as etcd, etcd.connect() as client:
        await client.namespace("n/").put("k", ttl=600)
        await client.put("other", "kept", lease=(await client.get("n/k")).kvs[0].lease)
        await client.namespace("n/").put("k", ttl=600)
        assert (await lease_count(client), await client.get_value("other")) == (2, b"kept")


@pytest.mark.parametrize("seconds", [0, 1])
async def test_a_program_may_revoke_the_previous_lease_itself(autojump_clock, seconds):
    async with VirtualEtcd(1).running() as etcd, etcd.connect() as client:
        await client.put("k", "old", ttl=600)
        previous = (await client.put("k", "new", ttl=600, prev_kv=True)).prev_kv.lease
        await trio.sleep(seconds)
        await client.lease_revoke(previous)
        assert (await lease_count(client), await client.get_value("k")) == (1, b"new")


@pytest.mark.parametrize("seconds", [0, 0.01, 0.02, 0.03, 1])
async def test_a_program_may_promptly_attach_a_key_to_the_previous_lease(autojump_clock, seconds):
    async with VirtualEtcd(1, latency=0.01).running() as etcd, etcd.connect() as client:
        await client.put("k", "old", ttl=600)
        old = (await client.put("k", "new", ttl=600, prev_kv=True)).prev_kv
        await trio.sleep(seconds)
        await client.put("previous", old.value, lease=old.lease)
        assert (await lease_count(client), await client.get_value("previous")) == (2, b"old")


async def test_a_failed_put_leaves_the_old_value_its_time(autojump_clock):
    async with VirtualEtcd(1).running() as etcd, etcd.connect() as client:
        await client.put("k", "old", ttl=6)
        for expected in (b"old", None):
            with pytest.raises(EtcdError, match="value is provided"):
                await client.put("k", "new", ttl=6, ignore_value=True)
            await trio.sleep(4)
            assert await client.get_value("k") == expected


async def test_only_the_latest_keys_are_remembered(autojump_clock, monkeypatch):
    monkeypatch.setattr("trioetcd.client.operations.ttl_leases.KEYS_MAX", 2)
    async with VirtualEtcd(1).running() as etcd, etcd.connect() as client:
        for key in "abacab":
            await client.put(key, ttl=600)
        assert await lease_count(client) == 4


async def test_a_refused_put_leaves_no_key_and_no_lease(autojump_clock):
    async with VirtualEtcd(1).running() as etcd, etcd.connect() as client:
        for options, error, message in [
            ({"ttl": 0}, ValueError, "at least 1 second"),
            ({"ttl": -1}, ValueError, "at least 1 second"),
            ({"ttl": 1.5}, TypeError, "int for ttl"),
            ({"lease": 7}, ValueError, "cannot be used with lease"),
            ({"ignore_lease": True}, ValueError, "ignore_lease"),
            ({"value": None}, TypeError, "None"),
            ({"ignore_value": True}, KeyNotFound, "key not found"),
        ]:
            with pytest.raises(error, match=message):
                await client.put("k", **{"ttl": 600} | options)
            assert ((await client.leases()).leases, await client.get_value("k")) == ([], None)


@for_each_client
async def test_a_conditional_put_expires_and_a_duplicate_neither_extends_it_nor_leaves_a_lease(flavor):
    with MemoryServer() as etcd:
        async with flavor.connect(etcd.endpoints) as root:
            client = root.namespace("n/")
            assert await client.put_if_absent("request", "first", ttl=600)
            assert not await client.put_if_absent("request", "second", ttl=6000)
            revision = (await client.put("changed", "old")).header.revision
            assert await client.put_if_unchanged("changed", "new", mod_revision=revision, ttl=6000)
            assert not await client.put_if_unchanged("changed", "late", mod_revision=revision, ttl=600)
            assert len((await client.leases()).leases) == 2
        with etcd.connect() as reader:
            etcd.advance(700)
            assert {pair.key: pair.value for pair in reader.scan("", prefix=True)} == {b"n/changed": b"new"}
            etcd.advance(6000)
            assert reader.get_value("n/changed") is None


async def test_a_refused_conditional_put_leaves_no_key_and_no_lease(autojump_clock):
    async with VirtualEtcd(1).running() as etcd, etcd.connect() as client:
        for options, error, message in [
            ({"ttl": 0}, ValueError, "at least 1 second"),
            ({"lease": 7}, ValueError, "cannot be used with lease"),
            ({"mod_revision": 2**63}, ValueError, "mod_revision must be an integer"),
            ({"value": None}, TypeError, "None"),
            ({"value": bytes(1_600_000)}, EtcdError, "too large"),
        ]:
            with pytest.raises(error, match=message):
                await client.put_if_unchanged("k", **{"value": "", "mod_revision": 0, "ttl": 600} | options)
            assert ((await client.leases()).leases, await client.get_value("k")) == ([], None)


async def test_an_operation_with_a_ttl_names_a_remedy_that_works(autojump_clock):
    with pytest.raises(TypeError, match=r"call client.lease_grant\(ttl\) first, and pass its result as lease="):
        put_op("k", "", ttl=5)
    async with VirtualEtcd(1).running() as etcd, etcd.connect() as client:
        await client.txn(success=[put_op("k", "", lease=await client.lease_grant(5))])
        assert await client.get_value("k") == b""
        await etcd.advance(6)
        assert await client.get_value("k") is None
