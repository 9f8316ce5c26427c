"""Mirrors with `keep_last_valid`."""

from __future__ import annotations

import pytest

from tests.client.answers import MEMBER
from tests.client.flavors import for_each_client
from trioetcd.testing.server import MemoryServer
from trioetcd.testing.virtual import VirtualEtcd


@pytest.mark.slow(quick_cases=1)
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
            async with client.mirror("k", value_type=int, keep_last_valid=True) as mirror:
                assert ("k" in mirror, "k" in mirror.errors) == (False, True)
                assert await after(client.put("k", "1")) == (1, [])
                assert await after(client.put("k", "2,")) == (1, [b"2,"])
                assert await after(client.put("k", "3,")) == (1, [b"3,"])
                assert mirror.pair("k").value == b"1"
                assert await after(client.put("k", "4")) == (4, [])
                assert await after(client.put("k", "5,")) == (4, [b"5,"])
                assert await after(client.delete("k")) == (None, [])
                assert await after(client.put("k", "6,")) == (None, [b"6,"])
            with pytest.raises(ValueError, match="needs a value_type"):
                await client.mirror("k", keep_last_valid=True).__aenter__()
    assert (caplog.text.count("keeps the last valid value"), caplog.text.count("omits a key")) == (3, 2)


async def test_a_reload_keeps_the_values_of_keys_that_were_never_deleted(autojump_clock):
    async def dial(endpoint):
        if is_cut:
            raise ConnectionRefusedError
        return await etcd.client_options["open_stream"](endpoint)

    is_cut = False
    async with VirtualEtcd(**MEMBER).running() as etcd, etcd.connect(open_stream=dial) as client:
        for key in ("before", "during", "deleted", "recreated"):
            await client.put(key, 1)
        async with client.mirror("", prefix=True, value_type=int, keep_last_valid=True) as mirror:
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
            assert dict(mirror) == {b"before": 1, b"during": 1}
            assert set(mirror.errors) == {b"before", b"during", b"recreated"}
