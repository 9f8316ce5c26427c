"""The clients inside other programs' machinery: finalizers, signal handlers, thread pools, asyncio and anyio."""

# the exception is raised on leaving a block

import asyncio
import gc
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from contextvars import Context

import anyio
import pytest
import trio

from tests.client.late_answers import answer_when_cancelled
from trioetcd.client import LeaseLost, aio
from trioetcd.client.bridge import aio_runner
from trioetcd.client.bridge.thread import TrioThread
from trioetcd.client.result import Result, wait_any
from trioetcd.embed.blocking import embed
from trioetcd.testing.server import MemoryServer

BLOCKS = {
    "watch": lambda client: client.watch("k"),
    "mirror": lambda client: client.mirror("k"),
    "lock": lambda client: client.lock("name", ttl=60),
}


@pytest.fixture
def etcd():
    with MemoryServer() as server:
        yield server


@pytest.fixture
def thread():
    thread = TrioThread()
    yield thread
    thread.stop()


def run_script(script: str, etcd: MemoryServer) -> str:
    """Run a program that would deadlock the test process if it failed."""
    command = [sys.executable, "-c", f"import signal; signal.alarm(60)\n{script}", *etcd.endpoints]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


def in_client_thread(client, function):
    result = Result()

    def run():
        try:
            result.set(function())
        except RuntimeError as error:
            result.finish(error)

    client.runner.thread.run_soon(run)
    assert wait_any([result], 30), "the client's thread is deadlocked"
    return result.get()


# -- finalizers and signal handlers


@pytest.mark.parametrize("block", BLOCKS)
def test_collecting_an_unfinished_block_in_the_client_thread_closes_the_block(etcd, block):
    def follow():
        with BLOCKS[block](client):
            yield

    client = etcd.connect()
    gc.disable()
    try:
        cycle = [follow()]
        cycle.append(cycle)
        next(cycle[0])
        del cycle
        in_client_thread(client, gc.collect)
    finally:
        gc.enable()
    with client, client.within(30).lock("name"):
        assert len(client.leases().leases) == 1


def test_a_call_from_the_client_thread_is_refused_and_a_release_or_close_is_not(etcd):
    client = etcd.connect()
    with pytest.raises(RuntimeError, match="make this call from another thread"):
        in_client_thread(client, lambda: client.get("k"))
    assert client.get("k").header.revision
    lock = client.lock("name", ttl=60)
    assert lock.acquire()
    in_client_thread(client, lock.release)
    assert lock.acquire(timeout=30)
    in_client_thread(client, client.close)
    client.close()
    with etcd.connect() as other:
        assert other.leases().leases == []


IN_A_MIRROR_READ = """
import sys
from trioetcd.client.blocking import connect

class Key(str):
    def encode(self, *_, **__):  # runs where a signal handler could: while the mirror is locked
        for value in "123":
            client.put("k", value)
        return b"k"

with connect(sys.argv[1:]) as client, client.mirror("k") as mirror:
    mirror.get(Key())
    while mirror.get("k") != b"3":
        mirror.wait_changed(since=mirror.revision - 1)
    print("done")
"""
IN_A_CALL = """
import sys
from trioetcd.client.blocking import connect

def close(frame, event, _):  # runs where a signal handler could: while a call is being passed to the client's thread
    if frame.f_code.co_name == "wakeup_thread_and_signal_safe":
        sys.setprofile(None)
        client.close()

client = connect(sys.argv[1:])
sys.setprofile(close)
try:
    client.barrier("b").wait()
    client.get("k")
except RuntimeError:
    print("done")
"""


@pytest.mark.process
@pytest.mark.parametrize("script", [IN_A_MIRROR_READ, IN_A_CALL], ids=["mirror", "call"])
def test_a_signal_handler_can_use_the_client_that_it_interrupted(etcd, script):
    assert run_script(script, etcd) == "done\n"


# -- thread pools


def test_a_lost_lock_fails_only_the_request_that_holds_it(etcd):
    """As in FastAPI, each step of a request runs in a new context, and its dependency may exit in another thread."""

    @contextmanager
    def dependency():
        with client.lock("name") as lock:
            yield lock

    with etcd.connect() as client, ThreadPoolExecutor(1) as pool, ThreadPoolExecutor(1) as other_pool:
        block, context = dependency(), Context()
        lock = pool.submit(context.run, block.__enter__).result()
        client.lease_revoke(lock.lease)
        lock.lease.lost.wait()
        pool.submit(Context().run, client.put, "unrelated").result()
        with pytest.raises(LeaseLost):
            other_pool.submit(context.run, client.put, "same request").result()
        with pytest.raises(LeaseLost):
            other_pool.submit(Context().run, block.__exit__, None, None, None).result()
        pool.submit(context.run, client.put, "after the block").result()


# -- shutdown


@pytest.mark.parametrize("ending", ["cancelled", "running", "scope"])
def test_leaving_an_asyncio_client_revokes_the_leases_of_other_tasks(etcd, ending):
    async def campaign(client, elected):
        async with client.election("e").campaign(ttl=60):
            elected.set()
            await asyncio.Event().wait()

    async def main():
        elected = asyncio.Event()
        with anyio.CancelScope() as scope:
            async with aio.connect(etcd.endpoints) as client:
                task = asyncio.create_task(campaign(client, elected))
                await elected.wait()
                if ending == "cancelled":
                    task.cancel()
                elif ending == "scope":
                    scope.cancel()
                    await anyio.sleep_forever()
        assert client.runner.thread.is_stopping
        with etcd.connect() as other:
            assert other.leases().leases == []
        with pytest.raises(asyncio.CancelledError if ending == "cancelled" else RuntimeError):
            await task

    asyncio.run(main())


def test_leaving_an_embedded_member_revokes_the_leases_of_other_threads(tmp_path):
    with embed(tmp_path) as client:
        block = client.lease(600)
        Context().run(block.__enter__)
    with suppress(RuntimeError):
        block.__exit__(None, None, None)
    with embed(tmp_path) as client:
        assert client.leases().leases == []


# -- anyio


def test_an_anyio_scope_catches_a_cancellation_that_coincides_with_a_result(thread):
    runner = aio_runner.Runner(thread)

    async def main():
        with anyio.move_on_after(0.001) as scope:
            assert await runner.run(answer_when_cancelled) == "came"
            await anyio.sleep_forever()
        assert scope.cancelled_caught
        with anyio.move_on_after(0.001) as scope:
            await runner.run(answer_when_cancelled)
            with anyio.CancelScope(shield=True):
                await anyio.sleep(0.01)
            assert not scope.cancelled_caught
        assert not scope.cancelled_caught
        assert asyncio.current_task().cancelling() == 0

    asyncio.run(main())


def test_a_deferred_cancellation_keeps_its_message(thread):
    async def call():
        await aio_runner.Runner(thread).run(answer_when_cancelled)
        await asyncio.Event().wait()

    async def main():
        task = asyncio.create_task(call())
        await asyncio.sleep(0)
        task.cancel("the reason")
        with pytest.raises(asyncio.CancelledError, match="the reason"):
            await task

    asyncio.run(main())


def test_an_anyio_scope_catches_its_cancellation_while_a_lost_lease_is_cancelling_a_call(etcd):
    async def main():
        loop = asyncio.get_running_loop()

        async def slow_to_cancel():
            try:
                await trio.sleep_forever()
            finally:
                loop.call_soon_threadsafe(scope.cancel)
                with trio.CancelScope(shield=True):
                    await trio.sleep(0.05)

        async with aio.connect(etcd.endpoints) as client:
            with suppress(LeaseLost), anyio.CancelScope() as scope:
                async with client.lock("name") as lock:
                    revoking = asyncio.create_task(client.lease_revoke(lock.lease))
                    await client.runner.run(slow_to_cancel)
            await revoking
            assert asyncio.current_task().cancelling() == 0

    asyncio.run(main())
