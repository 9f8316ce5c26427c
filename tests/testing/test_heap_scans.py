"""Only the first test on virtual time searches the heap, unless a clock has a new holder."""

import asyncio
import time
from types import SimpleNamespace

import pytest

from tests.testing.projects import OURS, run_pytest
from trioetcd.testing import AioVirtualEtcd

COUNTING = """
import asyncio, gc, time
import cachetools, pytest, trio

pytestmark = pytest.mark.etcd(size=1)
SCANS = []
for name in ("get_objects", "get_referrers", "collect"):
    setattr(gc, name, lambda *args, real=getattr(gc, name): SCANS.append(real) or real(*args))

@pytest.fixture
def cache(etcd_seed, monkeypatch):
    monkeypatch.setattr(time, "perf_counter", lambda: 0)
    yield cachetools.TTLCache(1, ttl=1)
    assert SCANS == [] or etcd_seed == 0
    SCANS.clear()

@pytest.mark.etcd_seeds(4)
async def test_asyncio(cache, virtual_etcd_aio):
    async def main():
        async with virtual_etcd_aio.connect() as client:
            await asyncio.gather(client.put("k"), asyncio.to_thread(time.sleep, 1))

    cache["k"] = "v"
    await virtual_etcd_aio.spawn(main, "a").wait()
    assert "k" not in cache

@pytest.mark.etcd_seeds(4)
async def test_trio(cache, virtual_etcd):
    cache["k"] = "v"
    await trio.sleep(1.1)
    assert "k" not in cache
"""


@pytest.mark.process
def test_later_seeds_do_not_scan_the_heap(tmp_path):
    (tmp_path / "test_app.py").write_text(COUNTING)
    output = run_pytest(tmp_path, OURS)
    assert "= 8 passed in" in output, output


def test_a_holder_is_found_even_if_it_replaces_another():
    async def measure():
        began = holders[-1].clock()
        await etcd.advance(3600)
        return holders[-1].clock() - began

    holders = [SimpleNamespace(clock=time.monotonic)]
    for change in ("none", "none", "new object", "moved reference"):
        if change == "new object":
            holders[0] = SimpleNamespace(clock=time.monotonic)
        elif change == "moved reference":
            holders.append(SimpleNamespace(clock=vars(holders[0]).pop("clock")))
        etcd = AioVirtualEtcd(1)
        assert etcd.run(measure) >= 3600


@pytest.mark.parametrize("has_factory", [False, True])
def test_the_error_of_a_plain_task_is_found(has_factory):
    async def crash():
        raise KeyError

    async def main():
        loop = asyncio.get_running_loop()
        loop.set_task_factory(lambda loop, coroutine, **options: asyncio.Task(coroutine, loop=loop, **options))
        kept.append(loop.create_task(crash()) if has_factory else asyncio.Task(crash()))
        await asyncio.sleep(0.1)

    kept = []
    with pytest.raises(KeyError, match="No task awaited"):
        AioVirtualEtcd(1).run(main)
