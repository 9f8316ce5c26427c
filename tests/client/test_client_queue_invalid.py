"""Queue items that do not decode."""

from __future__ import annotations

from queue import Empty

import pytest

from trioetcd.client import InvalidValue
from trioetcd.testing.virtual import VirtualEtcd


async def test_a_worker_skips_an_invalid_item_until_it_is_rewritten_or_read_as_another_type(autojump_clock):
    async def work(value_type):
        async with client.queue("q", value_type=value_type).work(timeout=0) as item:
            return item

    async with VirtualEtcd(1).running() as etcd, etcd.connect() as client:
        for item in ("1,", "2.5", "3"):
            await client.queue("q").put(item)
        with pytest.raises(InvalidValue) as first:
            await work(int)
        with pytest.raises(InvalidValue):
            await work(int)
        assert await work(int) == 3
        with pytest.raises(Empty):
            await work(int)
        await client.put(first.value.key, 1)
        assert (await work(int), await work(float)) == (1, 2.5)
