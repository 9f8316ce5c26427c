"""A member's startup, which every test with `virtual_etcd` pays three times, builds each table once."""

from tests.harness.work import counting
from trioetcd.testing.simulation import simulate
from trioetcd.testing.virtual import VirtualEtcd


def test_each_member_builds_its_table_of_methods_once() -> None:
    async def start() -> None:
        async with VirtualEtcd().running() as etcd:
            for number in range(3):
                async with etcd.connect(number) as client:
                    await client.get("key")

    with counting() as work:
        simulate(start)
    _, calls = work.by_function()["trioetcd/node/service/registry.py:methods_of"]
    assert calls == 3
