"""`transact` with the caller's own comparisons."""

import pytest

from tests.client.flavors import FLAVORS, AsyncSyntax, for_each_client
from trioetcd.client import FailedPrecondition, LeaseLost, value_of
from trioetcd.testing.server import MemoryServer


@for_each_client
async def test_a_conflict_repeats_the_function_but_a_false_comparison_raises(flavor):
    def adapted(body):
        def plain(txn):
            with pytest.raises(StopIteration) as stop:
                body(AsyncSyntax(txn)).send(None)
            return stop.value.value

        return plain if flavor is FLAVORS["blocking"] else body

    @adapted
    async def add(txn):
        seen.append(count := await txn.get("count", value_type=int) or 0)
        if not count:
            await client.put("count", 10)
        txn.put("count", count + 1)

    @adapted
    async def read(txn):
        return await txn.get("count")

    with MemoryServer() as etcd:
        async with flavor.connect(etcd.endpoints) as root:
            client, lock, seen = root.namespace("n/"), root.lock("billing"), []
            await lock.acquire()
            await client.put("mode", "open")
            compare = [lock.guard, value_of("mode") == "open"]
            await client.transact(add, compare=compare)
            assert (seen, await client.transact(read, compare=compare)) == ([0, 10], b"11")
            await client.put("mode", "closed")
            with pytest.raises(FailedPrecondition, match="the comparison of b'mode' is false"):
                await client.transact(add, compare=compare)
            await lock.release()
            for function in (add, read):
                with pytest.raises(LeaseLost, match="billing"):
                    await client.transact(function, compare=compare)
            with pytest.raises(TypeError, match=r"write compare=\[guard\]"):
                await client.transact(add, compare=compare[0])
            assert (seen, await client.get_value("count")) == ([0, 10, 11, 11], b"11")
