"""Clients that are used from another event loop, or from a process that was forked without Python's hooks."""

import asyncio
import gc
import subprocess
import sys
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack
from unittest import mock

import pytest

from trioetcd.client import aio
from trioetcd.testing.server import MemoryServer


@pytest.fixture(scope="module")
def etcd():
    with MemoryServer() as server:
        yield server


@pytest.fixture
def opened(etcd, request):
    """A client and its mirror, whose own loop is idle, like that of pytest-asyncio's session fixtures."""

    async def hold():
        async with AsyncExitStack() as stack:
            client = (await stack.enter_async_context(aio.connect(etcd.endpoints))).namespace(request.node.name)
            mirror = await stack.enter_async_context(client.mirror("k"))
            assert "k" not in mirror
            entered.set_result((client, mirror))
            await done.wait()

    with asyncio.Runner() as session:
        loop = session.get_loop()
        entered, done, task = loop.create_future(), asyncio.Event(), loop.create_task(hold())
        yield loop.run_until_complete(entered)
        done.set()
        loop.run_until_complete(task)


async def wait_synced(mirror, _revision):
    await mirror.wait_synced()


async def wait_changed(mirror, revision):
    await mirror.wait_changed(since=revision - 1)


async def iterate(mirror, revision):
    async for seen in mirror.changes():
        if seen >= revision:
            return


@pytest.mark.parametrize("wait", [wait_synced, wait_changed, iterate])
def test_a_mirror_is_current_in_every_loop_and_outside_of_any(opened, wait):
    client, mirror = opened

    async def write(value):
        async with asyncio.timeout(10):
            await wait(mirror, (await client.put("k", value)).header.revision)
        assert dict(mirror) == {"k": value}

    for value in (b"1", b"2"):
        asyncio.run(write(value))
        assert mirror["k"] == value


def test_an_iterator_of_changes_continues_in_another_loop(opened):
    client, mirror = opened

    async def start():
        changes = mirror.changes()
        await anext(changes)
        return changes

    async def resume(changes):
        async with asyncio.timeout(10):
            assert (await client.put("k")).header.revision == await anext(changes)

    asyncio.run(resume(asyncio.run(start())))


def test_a_task_of_another_loop_sees_one_revision_between_two_awaits(etcd, opened, request):
    _, mirror = opened

    async def read_twice():
        before = mirror.revision
        with etcd.connect() as other:
            revision = other.put(f"{request.node.name}k").header.revision
        with ThreadPoolExecutor(1) as pool:
            pool.submit(asyncio.run, mirror.wait_synced()).result()
        assert mirror.revision == before
        await asyncio.sleep(0)
        assert mirror.revision == revision

    asyncio.run(read_twice())


def test_a_mirror_does_not_keep_closed_loops(opened):
    _, mirror = opened

    async def read():
        assert not mirror
        return weakref.ref(asyncio.get_running_loop())

    loops = [asyncio.run(read()) for _ in range(3)]
    gc.collect()
    assert [loop() for loop in loops[:2]] == [None, None]


@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_a_mirror_does_not_keep_loops_that_were_dropped_without_closing(opened):
    client, mirror = opened

    class Loop(asyncio.SelectorEventLoop):
        def __del__(self):
            """asyncio's own finalizer raises if the collector has closed the loop's sockets first."""

    async def read():
        assert not mirror
        return weakref.ref(asyncio.get_running_loop())

    loop = Loop().run_until_complete(read())
    gc.collect()
    assert loop() is None

    async def write():
        await client.put("k")
        await mirror.wait_synced()
        assert len(mirror) == 1

    asyncio.run(write())


def test_an_idle_loop_queues_a_bounded_number_of_updates_and_then_catches_up(opened):
    client, mirror = opened

    async def write(rounds):
        for _ in range(rounds):
            await asyncio.gather(*(client.put("k", str(number)) for number in range(100)))
        await mirror.wait_synced()
        return mirror.revision, dict(mirror)

    async def read():
        return mirror.revision, dict(mirror)

    with asyncio.Runner() as idle:
        idle.run(read())
        loop = idle.get_loop()
        with mock.patch.object(loop, "call_soon_threadsafe", wraps=loop.call_soon_threadsafe) as schedule:
            asyncio.run(write(11))
            queued = schedule.call_count
            asyncio.run(client.delete("k"))
            written = asyncio.run(write(0))
            assert schedule.call_count == queued
        assert idle.run(read()) == written
        written = asyncio.run(write(1))
        assert idle.run(read()) == written


FORKING_AS_UWSGI = """
import ctypes, os, sys
from trioetcd.client.blocking import connect

client = connect(f"http://localhost:{sys.argv[1]}")
client.put("k", "v")
with client.mirror("k") as mirror:
    if (child := ctypes.PyDLL(None).fork()) == 0:
        client.within(10).put("k", "from the worker")
        mirror.wait_synced()
        with connect(f"http://localhost:{sys.argv[1]}") as own:
            print(mirror["k"], own.within(10).get_value("k"), flush=True)
        os._exit(0)
    os.waitpid(child, 0)
client.close()
"""


@pytest.mark.process
def test_a_worker_that_was_forked_without_hooks_resolves_host_names(etcd):
    command = [sys.executable, "-c", FORKING_AS_UWSGI, str(etcd.port)]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)
    assert (done.stdout, done.stderr) == ("b'from the worker' b'from the worker'\n", "")
