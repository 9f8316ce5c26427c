"""`put(ttl=)`. The tests of the command's `--ttl` cover expiry and lost responses."""

from __future__ import annotations

import pytest

from tests.client.flavors import for_each_client
from trioetcd.client import KeyNotFound
from trioetcd.testing.server import MemoryServer
from trioetcd.testing.virtual import VirtualEtcd


@pytest.mark.slow(quick_cases=1)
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
