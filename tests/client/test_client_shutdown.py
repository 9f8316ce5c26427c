"""Closing or dropping a client never gives a lock to another client while its holder still runs."""

import asyncio
import gc
import threading
import time
import warnings
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.client.flavors import PATIENCE_SECONDS
from trioetcd.client import aio, put_op
from trioetcd.testing.server import MemoryServer

CLEANUP_SECONDS = 0.2
"""Enough for a premature revocation to arrive. The tests also pass if it takes longer."""
HOLDERS = {
    "lock": lambda client: client.lock("name", ttl=600),
    "campaign": lambda client: client.election("name").campaign(ttl=600),
}


@pytest.fixture
def etcd(monkeypatch):
    monkeypatch.setattr("trioetcd.client.bridge.thread._EVICTION_SECONDS", PATIENCE_SECONDS, raising=False)
    with MemoryServer() as server:
        yield server


@pytest.fixture
def is_locked(etcd):
    with etcd.connect() as other:
        yield other.lock("name").locked


@pytest.mark.parametrize("is_cancelled", [True, False], ids=["cancelled", "running"])
@pytest.mark.parametrize("holder", HOLDERS)
def test_leaving_an_asyncio_client_waits_for_the_cleanup_of_a_task_inside_a_lock(etcd, is_locked, holder, is_cancelled):
    async def work(client, entered):
        async with client.watch("k"), HOLDERS[holder](client) as lock:
            try:
                entered.set()
                await asyncio.Event().wait()
            finally:
                await asyncio.sleep(CLEANUP_SECONDS)
                written = await client.txn(compare=[lock.guard], success=[put_op("k", "saved")])
                seen.append((written.succeeded, lock.lost, is_locked()))

    async def main():
        async with aio.connect(etcd.endpoints) as client:
            task = asyncio.create_task(work(client, entered := asyncio.Event()))
            await entered.wait()
            if is_cancelled:
                task.cancel()
        assert (seen, is_locked()) == ([(True, False, True)], False)
        with pytest.raises(asyncio.CancelledError if is_cancelled else RuntimeError):
            await task

    seen = []
    asyncio.run(main())


def test_closing_a_blocking_client_waits_for_a_thread_inside_a_lock(etcd, is_locked):
    def work():
        with client.lock("name", ttl=600) as lock:
            entered.set()
            assert lock.lease.lost.wait(PATIENCE_SECONDS)
            time.sleep(CLEANUP_SECONDS)
            seen.append((lock.lost, is_locked()))
            client.get("k")

    entered, seen = threading.Event(), []
    with ThreadPoolExecutor(1) as pool:
        with etcd.connect() as client:
            worker = pool.submit(work)
            assert entered.wait(PATIENCE_SECONDS)
        assert (seen, is_locked()) == ([(True, True)], False)
        with pytest.raises(RuntimeError, match="this client is closed"):
            worker.result()


def test_the_lease_of_a_thread_that_does_not_leave_its_lock_is_left_to_expire(etcd, is_locked, monkeypatch):
    def work():
        with client.lock("name", ttl=600):
            entered.set()
            closed.wait(PATIENCE_SECONDS)

    monkeypatch.setattr("trioetcd.client.bridge.thread._EVICTION_SECONDS", 0.05, raising=False)
    entered, closed = threading.Event(), threading.Event()
    with ThreadPoolExecutor(1) as pool:
        with etcd.connect() as client:
            worker = pool.submit(work)
            assert entered.wait(PATIENCE_SECONDS)
        closed.set()
        with pytest.raises(RuntimeError, match="this client is closed"):
            worker.result()
    assert is_locked()


def test_an_acquired_lock_keeps_a_blocking_client_that_nothing_refers_to(etcd, is_locked):
    def become_the_only_instance():
        client = etcd.connect()
        threads.append(client.runner.thread)
        return client.lock("name", ttl=600).acquire(blocking=False)

    threads = []
    with warnings.catch_warnings(record=True, action="always") as caught:
        assert become_the_only_instance()
        gc.collect()
    try:
        assert (caught, threads[0].is_stopping, is_locked()) == ([], False, True)
    finally:
        threads[0].stop()


def test_a_released_lock_no_longer_keeps_its_client(etcd):
    client = etcd.connect()
    lock = client.lock("name")
    lock.acquire()
    lock.release()
    with pytest.warns(ResourceWarning, match="was not closed"):  # noqa: PT031 # either statement may free it
        del client, lock
        gc.collect()


def test_closing_an_asyncio_client_puts_back_the_item_of_a_cancelled_get(etcd):
    def wait_removed():
        deadline = time.monotonic() + PATIENCE_SECONDS
        while other.get("jobs/", prefix=True).count:
            assert time.monotonic() < deadline

    async def main():
        async with aio.connect(etcd.endpoints) as client:
            task = asyncio.create_task(client.queue("jobs").get())
            await asyncio.sleep(0)
            wait_removed()  # blocks the loop, so the task does not see its item
            asyncio.get_running_loop().call_soon(time.sleep, CLEANUP_SECONDS)  # closing starts before the task resumes
            task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task

    with etcd.connect() as other:
        other.queue("jobs").put("item")
        asyncio.run(main())
        assert [pair.value for pair in other.get("jobs/", prefix=True).kvs] == [b"item"]
