"""Libraries that read the clocks themselves behave on virtual time as their manuals say they do on real time."""

import asyncio
import time
from datetime import UTC, datetime

import cachetools
import cachetools.func
import pytest
import stamina
import tenacity
from apscheduler.schedulers.asyncio import AsyncIOScheduler
from croniter import croniter

pytestmark = pytest.mark.etcd(size=1, start="2030-01-01T00:00:05Z")

ON_IMPORT = cachetools.TTLCache(10, ttl=5)


@cachetools.func.ttl_cache(ttl=5)
def cached_object():
    return object()


def seconds():
    return round(time.time() - datetime(2030, 1, 1, 0, 0, 5, tzinfo=UTC).timestamp(), 1)


@pytest.mark.parametrize("is_async", [True, False], ids=["async", "in a thread"])
async def test_tenacity_gives_up_after_its_delay(is_async, virtual_etcd_aio):
    def fail():
        attempts.append(seconds())
        raise KeyError

    async def fail_async():
        fail()

    attempts = []
    retry = tenacity.retry(stop=tenacity.stop_after_delay(10), wait=tenacity.wait_fixed(3), reraise=True)
    with pytest.raises(KeyError):
        await (retry(fail_async)() if is_async else asyncio.to_thread(retry(fail)))
    assert (attempts, seconds()) == ([0, 3, 6, 9, 12], 12)


async def test_stamina_gives_up_at_its_timeout(virtual_etcd_aio):
    @stamina.retry(on=KeyError, attempts=None, timeout=10, wait_initial=3, wait_max=3, wait_jitter=0)
    async def fail():
        attempts.append(seconds())
        raise KeyError

    attempts = []
    with pytest.raises(KeyError):
        await fail()
    assert attempts == [0, 3, 6, 9]  # it begins no wait that would end after the timeout


async def test_cachetools_expires_its_items(virtual_etcd_aio):
    caches, first = [ON_IMPORT, cachetools.TTLCache(10, ttl=5)], cached_object()
    for cache in caches:
        cache["k"] = "v"
    for is_kept in (True, False):
        await asyncio.sleep(4)
        assert [*("k" in cache for cache in caches), cached_object() is first] == [is_kept] * 3


async def test_apscheduler_runs_each_job_on_time(virtual_etcd_aio):
    async def note(name):
        runs[name].append(seconds())

    runs, scheduler = {"interval": [], "cron": [], "thread": []}, AsyncIOScheduler(timezone=UTC)
    scheduler.add_job(note, "interval", ["interval"], seconds=5)
    scheduler.add_job(note, "cron", ["cron"], second="*/10")
    scheduler.add_job(lambda: runs["thread"].append(seconds()), "interval", seconds=12)
    scheduler.start()
    await asyncio.sleep(31)
    scheduler.shutdown()
    assert runs == {"interval": [5, 10, 15, 20, 25, 30], "cron": [5, 15, 25], "thread": [12, 24]}


async def test_croniter_finds_each_next_minute(virtual_etcd_aio):
    runs = []
    for _ in range(3):
        await virtual_etcd_aio.advance(croniter("* * * * *").get_next(float) - time.time())
        runs.append(seconds())
    assert runs == [55, 115, 175]
