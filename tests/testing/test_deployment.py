"""Each spawned process has its own identity and signals, and everything around it keeps the real ones."""

from __future__ import annotations

import asyncio
import logging
import multiprocessing
import os
import platform
import signal
import socket
import sys
import time
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from os import getpid

import psutil
import pytest

from trioetcd.client import aio
from trioetcd.testing.aio_virtual import AioVirtualEtcd

pytestmark = pytest.mark.etcd(size=1)

PID, HOST = os.getpid(), socket.gethostname()


def identity():
    host = socket.gethostname()
    assert host == platform.node() == socket.getfqdn() == os.environ["HOSTNAME"]
    return host, getpid(), socket.gethostbyname(host), dict(os.environ).get("ZONE")


async def test_each_run_has_its_own_identity(virtual_etcd_aio):
    async def main():
        assert await asyncio.to_thread(identity) == identity()
        async with aio.connect("etcd:2379") as client, client.lock("job") as lock:
            assert await client.get_value(lock.key) == f"{socket.gethostname()} pid {os.getpid()}".encode()
            seen.append(identity())

    seen = []
    first = virtual_etcd_aio.spawn(main, "a")
    await first.wait()
    await virtual_etcd_aio.spawn(main, "b", env={"HOSTNAME": "web-1", "ZONE": "x"}).wait()
    first.restart()
    await first.wait()
    assert seen == [
        ("a", 5000001, "127.1.0.1", None),
        ("web-1", 5000002, "127.1.0.2", "x"),
        ("a", 5000003, "127.1.0.3", None),
    ]
    assert (getpid(), socket.gethostname(), os.getenv("ZONE")) == (PID, HOST, None)


def own_pid():
    return os.getpid()


@pytest.mark.skipif(sys.platform != "linux", reason="it forks")
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_libraries_and_children_keep_the_real_pid():
    async def main():
        assert psutil.Process(os.getpid()).pid == psutil.Process().pid == logging.makeLogRecord({}).process == PID
        os.kill(os.getpid(), 0)
        child = multiprocessing.get_context("fork").Process(target=lambda: sys.exit(os.getpid() > 5_000_000))
        child.start()
        child.join()
        assert child.exitcode == 0
        with ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as pool:
            assert pool.submit(os.getpid).result() == pool.submit(own_pid).result() != PID

    def state():
        return (
            os.getpid,
            getpid,
            type(os.environ),
            signal.signal,
            psutil.Process.__init__,
            logging.getLogRecordFactory(),
        )

    async def test():
        await etcd.spawn(main, "a").wait()

    before, etcd = state(), AioVirtualEtcd(1)
    etcd.run(test)
    assert state() == before


def interrupt(*_):
    raise KeyboardInterrupt


@pytest.mark.parametrize("handler", [lambda *_: sys.exit(143), signal.default_int_handler, interrupt, signal.SIG_DFL])
@pytest.mark.parametrize("is_own", [False, True])
async def test_a_plain_handler_ends_only_its_process(handler, is_own, virtual_etcd_aio):
    async def main():
        signal.signal(signal.SIGTERM, handler)
        try:
            if is_own:
                await asyncio.to_thread(lambda: os.kill(os.getpid(), signal.SIGTERM))
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0.2)
            cleaned.append(True)

    cleaned, real = [], signal.getsignal(signal.SIGTERM)
    process = virtual_etcd_aio.spawn(main, "a", restart_on=SystemExit if is_own else ())
    await asyncio.sleep(0.1)
    if not is_own:
        process.terminate()
    await process.wait()
    assert (bool(cleaned), process.is_running, signal.getsignal(signal.SIGTERM)) == (callable(handler), False, real)


@pytest.mark.parametrize("where", ["task", "group", "callback", "error"])
async def test_a_supervisor_restarts_a_process_until_the_test_stops_it(where, virtual_etcd_aio):
    async def leave():
        raise KeyError if where == "error" else SystemExit(1)

    async def main():
        pids.append(os.getpid())
        if where == "callback":
            asyncio.get_running_loop().call_soon(sys.exit, 1)
        async with asyncio.TaskGroup() as group:
            if where != "callback":
                _task = (asyncio if where == "task" else group).create_task(leave())
            await asyncio.Event().wait()

    pids = []
    process = virtual_etcd_aio.spawn(main, "a", restart_on=(SystemExit, KeyError))
    await asyncio.sleep(2.5)
    process.terminate()
    await asyncio.sleep(3)
    assert len(set(pids)) == 3


@pytest.mark.parametrize("seconds", [1, 2, 3, 4])
async def test_the_end_of_a_rolling_restart_lets_a_process_finish(seconds, virtual_etcd_aio):
    async def main():
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, (stop := asyncio.Event()).set)
        events.append("up")
        while not stop.is_set():  # noqa: ASYNC110 # these are its steps
            await asyncio.sleep(0.1)
        await asyncio.sleep(5)
        events.append("drained")

    events = []
    virtual_etcd_aio.spawn(main, "a")
    async with virtual_etcd_aio.random_faults("rolling_restart"):
        await asyncio.sleep(3 + seconds)
    await asyncio.sleep(0)
    assert events == ["up", "drained", "up"]


@pytest.mark.parametrize("ending", ["cancel", "shutdown", "cancel_futures", "shutdown in a thread"])
def test_a_queued_call_is_treated_as_on_a_real_loop(ending):
    async def main():
        loop, ran, pool = asyncio.get_running_loop(), [], ThreadPoolExecutor(1)
        calls = [
            loop.run_in_executor(pool, time.sleep, 0.3),
            *(loop.run_in_executor(pool, ran.append, n) for n in "ab"),
        ]
        await asyncio.sleep(0.01)
        if ending == "cancel":
            calls[1].cancel()
            await calls[2]
        if ending == "shutdown in a thread":
            await asyncio.to_thread(pool.shutdown)
        pool.shutdown(cancel_futures=ending == "cancel_futures")
        at_shutdown = [*ran]
        with pytest.raises(RuntimeError, match="after shutdown"):
            loop.run_in_executor(pool, int)
        await asyncio.wait(calls)
        return at_shutdown, ran, [call.cancelled() for call in calls]

    assert AioVirtualEtcd(1).run(main) == asyncio.run(main())
