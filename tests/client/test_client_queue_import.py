"""A queue keeps its order after `export` and `import` into a cluster with a lower revision."""

from __future__ import annotations

import pytest

from trioetcd.client import put_op
from trioetcd.testing.cluster import MemoryCluster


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
