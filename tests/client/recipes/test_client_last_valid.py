"""Typed mirrors whose keys have values that do not decode."""

import json

import pytest

from tests.client.answers import MEMBER
from tests.client.flavors import for_each_client
from trioetcd.client import InvalidValue
from trioetcd.testing.server import MemoryServer
from trioetcd.testing.virtual import VirtualEtcd


@for_each_client
async def test_a_typo_keeps_the_value_until_it_is_corrected_or_deleted(flavor, caplog):
    async def after(write):
        await write
        await client.put("elsewhere")  # `wait_synced` then has to count the keys
        await mirror.wait_synced()
        assert mirror.snapshot().get("k") == mirror.get("k")
        return mirror.get("k"), [error.value for error in mirror.errors.values()]

    with MemoryServer() as etcd:
        async with flavor.connect(etcd.endpoints) as client:
            await client.put("k", "0,")
            async with client.mirror("k", value_type=int) as mirror:
                assert ("k" in mirror, "k" in mirror.errors) == (True, True)
                assert await after(client.put("k", "1")) == (1, [])
                assert await after(client.put("k", "2,")) == (1, [b"2,"])
                assert await after(client.put("k", "3,")) == (1, [b"3,"])
                assert mirror.pair("k").value == b"1"
                assert await after(client.put("k", "4")) == (4, [])
                assert await after(client.put("k", "5,")) == (4, [b"5,"])
                assert await after(client.delete("k")) == (None, [])
                assert await after(client.put("k", "6,")) == (None, [b"6,"])
    assert [caplog.text.count(text) for text in ("keeps the last valid", "has no valid value", "omits")] == [3, 1, 1]


@for_each_client
async def test_only_reading_the_value_of_a_key_that_was_never_valid_raises(flavor):
    with MemoryServer() as etcd:
        async with flavor.connect(etcd.endpoints) as client:
            await client.put("bad", "1,")
            await client.put("good", 2)
            async with client.mirror("", prefix=True, value_type=int) as entered:
                mirror = getattr(entered, "target", entered)
                assert ([*mirror], [*mirror.keys()], mirror["good"]) == (["bad", "good"], ["bad", "good"], 2)
                assert mirror.pair("bad").value == b"1,"
                for read in (lambda one: one["bad"], lambda one: one.get("bad", 0), dict, lambda one: [*one.values()]):
                    for contents in (mirror, mirror.snapshot()):
                        with pytest.raises(InvalidValue, match="keep_last_valid=False") as caught:
                            read(contents)
                        assert (caught.value.key, caught.value.value) == (b"bad", b"1,")
            async with client.mirror("", prefix=True, value_type=int, keep_last_valid=False) as mirror:
                assert dict(mirror.items()) == {"good": 2}
                await client.put("good", "2,")
                await mirror.wait_synced()
                assert (dict(mirror.items()), set(mirror.errors)) == ({}, {"bad", "good"})


async def test_a_reload_keeps_the_values_of_keys_that_were_never_deleted(autojump_clock):
    async def dial(endpoint):
        if is_cut:
            raise ConnectionRefusedError
        return await etcd.client_options["open_stream"](endpoint)

    is_cut = False
    async with VirtualEtcd(**MEMBER).running() as etcd, etcd.connect(open_stream=dial) as client:
        for key in ("before", "during", "deleted", "recreated"):
            await client.put(key, 1)
        async with client.mirror("", prefix=True, value_type=int) as mirror:
            for key in ("before", "deleted"):
                await client.put(key, "2,")
            await mirror.wait_synced()
            is_cut = True
            await etcd.cut_connections()
            async with etcd.connect() as other:
                for key in ("deleted", "recreated"):
                    await other.delete(key)
                for key in ("during", "recreated"):
                    await other.put(key, "2,")
            await etcd.compact()
            is_cut = False
            await mirror.wait_synced()
            assert (len(mirror), mirror["before"], mirror["during"]) == (2, 1, 1)
            assert set(mirror.errors) == {"before", "during", "recreated"}


@for_each_client
async def test_a_typo_in_a_new_setting_raises_only_in_a_new_mirror(flavor):
    with MemoryServer() as etcd:
        async with flavor.connect(etcd.endpoints) as client:
            await client.put("old", 1)
            async with client.mirror("", prefix=True, value_type=int) as running:
                for typo in ("2,", "3,"):
                    await client.put("new", typo)
                    await running.wait_synced()
                    config = getattr(running, "target", running)
                    assert json.dumps({"new": 0, "old": 0, **config}) == '{"new": 0, "old": 1}'
                    assert (config.get(b"new"), config[b"old"], [*config.errors]) == (None, 1, ["new"])
                async with client.mirror("new", value_type=int) as started:
                    with pytest.raises(InvalidValue):
                        started["new"]
                await client.put("new", 2)
                await running.wait_synced()
                assert (running["new"], running.errors) == (2, {})
