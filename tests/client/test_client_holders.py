"""A lock ends with its holder: no block keeps its caller alive, and no call waits in silence for its own holder."""

# ruff: noqa: PT012 # the error comes from a later step

import asyncio
import gc
import sys
import threading
import types
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, aclosing, closing, suppress

import pytest
import trio

from tests.client.blocks import BLOCKS
from tests.client.flavors import FLAVORS, PATIENCE_SECONDS, AsyncSyntax, decorating, for_each_client
from trioetcd.client import LeaseLost, aio
from trioetcd.client.blocks import CLEANUP_SECONDS
from trioetcd.client.operations import lease
from trioetcd.client.recipes.locks import lock_attempt
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.server import MemoryServer

ALL_BLOCKS = [*BLOCKS.values(), lambda client: client.lock("l"), lambda client: client.read_lock("rw")]
LIBRARIES = {"asyncio": asyncio, "trio": trio}
for_each_loop = pytest.mark.parametrize("loop", LIBRARIES)


@pytest.fixture
def etcd():
    with MemoryServer() as server:
        yield server


@pytest.fixture
def client(etcd):
    with etcd.connect() as opened:
        yield opened


def fill_queue(client):
    for _ in range(2):
        client.queue("q").put("item")


def is_freed(reference):
    gc.collect()
    return reference() is None


def count_keys(client, prefix):
    return client.get(prefix, prefix=True).count


# -- no block keeps its caller alive


def enter_blocking(client, stack):
    for make in ALL_BLOCKS:
        stack.enter_context(make(client))
    client.lock("acquired").acquire()


def test_blocking_blocks_do_not_keep_their_thread_alive(client):
    fill_queue(client)
    with ExitStack() as stack:
        thread = threading.Thread(target=enter_blocking, args=(client, stack))
        thread.start()
        thread.join()
        reference, thread = weakref.ref(thread), None
        assert count_keys(client, "acquired/") == 1
        assert is_freed(reference)


@pytest.mark.parametrize(("name", "loop"), [("blocking", "asyncio"), ("blocking", "trio"), ("asyncio", "asyncio")])
def test_blocks_do_not_keep_their_task_alive(etcd, client, name, loop):
    async def main():
        async def enter():
            tasks.append(weakref.ref(asyncio.current_task() if loop == "asyncio" else trio.lowlevel.current_task()))
            for make in ALL_BLOCKS:
                await stack.enter_async_context(make(own))
            await own.lock("acquired").acquire()

        async with FLAVORS[name].connect(etcd.endpoints) as own, AsyncExitStack() as stack:
            async with FLAVORS[loop].group() as start:
                await start(enter)
            del start
            await LIBRARIES[loop].sleep(0)
            assert is_freed(tasks[0])

    tasks = []
    fill_queue(client)
    FLAVORS[loop].run(main)


async def test_a_trio_lock_does_not_keep_the_task_that_acquired_it_alive(etcd):
    async def acquire():
        tasks.append(weakref.ref(trio.lowlevel.current_task()))
        await lock.acquire()

    async with FLAVORS["trio"].connect(etcd.endpoints) as client:
        lock, tasks = client.lock("l"), []
        async with trio.open_nursery() as nursery:
            nursery.start_soon(acquire)
        await client.get("k")  # the scheduler refers to the last tasks that it ran
        assert is_freed(tasks[0])
        await lock.release()


@pytest.mark.parametrize("way", ["lock", "campaign", "register", "acquire"])
@pytest.mark.parametrize("name", ["asyncio", "blocking"])
def test_an_unfinished_task_keeps_its_lease_although_the_program_has_no_reference_to_it(etcd, client, name, way):
    async def hold(has_entered):
        async with AsyncExitStack() as stack:
            own = (
                AsyncSyntax(client)
                if name == "blocking"
                else await stack.enter_async_context(aio.connect(etcd.endpoints))
            )
            if way == "acquire":
                await (lock := own.lock("l")).acquire()
                stack.push_async_callback(lock.release)
            else:
                await stack.enter_async_context(
                    own.election("l").campaign() if way == "campaign" else getattr(own, way)("l")
                )
            has_entered.set()
            await asyncio.Event().wait()

    async def main():
        task = weakref.ref(asyncio.create_task(hold(has_entered := asyncio.Event())))
        await has_entered.wait()
        assert not is_freed(task)
        assert count_keys(client, "l") == 1

    asyncio.run(main())
    assert count_keys(client, "l") == 0


def test_an_unfinished_task_keeps_its_blocking_client_open_for_other_callers(etcd):
    async def serve():
        with etcd.connect() as own:
            opened.append(own)
            await asyncio.Event().wait()

    async def main():
        task = weakref.ref(asyncio.create_task(serve()))
        await asyncio.sleep(0)
        assert not is_freed(task)
        assert count_keys(opened[0], "l") == 0

    opened = []
    asyncio.run(main())


@pytest.mark.parametrize("fate", ["closed", "dropped"])
@pytest.mark.filterwarnings("ignore:unclosed:ResourceWarning")
def test_a_task_that_can_never_run_again_gives_up_its_blocking_lock(client, fate):
    async def hold():
        with client.lock("l"):
            await asyncio.Event().wait()

    loop = asyncio.new_event_loop()
    task = weakref.ref(loop.create_task(hold()))
    loop.run_until_complete(asyncio.sleep(0))
    assert (is_freed(task), count_keys(client, "l")) == (False, 1)
    if fate == "closed":
        loop.close()
    else:
        del loop
    assert is_freed(task)
    assert client.lock("l").acquire(timeout=PATIENCE_SECONDS)


def test_a_task_keeps_its_blocking_lock_on_a_loop_whose_timers_are_bounded(client):
    class QtLoop(asyncio.SelectorEventLoop):
        """Like qasync's loop, which passes a delay to Qt as 32 bits of milliseconds."""

        now = 0.0

        def time(self):
            return self.now

        def call_later(self, delay, *arguments, **options):
            int(delay * 1000).to_bytes(4, signed=True)
            return super().call_later(delay, *arguments, **options)

    async def hold():
        with client.lock("l"):
            await asyncio.Event().wait()

    with asyncio.Runner(loop_factory=QtLoop) as runner:
        loop = runner.get_loop()
        task = weakref.ref(loop.create_task(hold()))
        for _ in range(3):
            runner.run(asyncio.sleep(0))
            loop.now += 2**31 / 1000
        assert (is_freed(task), count_keys(client, "l")) == (False, 1)


@pytest.mark.parametrize("loop", ["same", "other"])
def test_a_task_that_outlives_a_client_keeps_nothing_of_it(etcd, loop):
    async def main():
        callbacks = len(asyncio.current_task()._callbacks)
        with ThreadPoolExecutor(1) as pool, closing(asyncio.new_event_loop()) as other:

            async def run(step):
                return await (
                    step if loop == "same" else asyncio.wrap_future(pool.submit(other.run_until_complete, step))
                )

            own = await run((stack := AsyncExitStack()).enter_async_context(aio.connect(etcd.endpoints)))
            async with own.lock("l"):
                pass
            await run(stack.aclose())
        await asyncio.sleep(0)
        assert len(asyncio.current_task()._callbacks) == callbacks

    asyncio.run(main())


# -- leaving in an event loop


@for_each_loop
def test_a_cancelled_block_waits_for_a_slow_revocation_of_a_chosen_id(client, monkeypatch, loop):
    async def revoke(*args, revoke=lease._revoke):
        await trio.sleep(2 * CLEANUP_SECONDS)
        await revoke(*args)

    async def cancel():
        if loop == "asyncio":
            asyncio.current_task().cancel()
        scope.cancel()
        await LIBRARIES[loop].sleep(3600)

    async def main():
        with suppress(asyncio.CancelledError), scope if loop == "trio" else ExitStack(), client.lease(600, lease_id=7):
            await cancel()
        assert client.lease_grant(600, lease_id=7).ID == 7

    scope = trio.CancelScope()
    monkeypatch.setattr(lease, "_revoke", revoke)
    monkeypatch.setattr(lease, "PATIENCE_SECONDS", PATIENCE_SECONDS)
    LIBRARIES[loop].run(main() if loop == "asyncio" else main)


@for_each_loop
def test_a_cancelled_coroutine_releases_its_lock(client, loop):
    async def work(_):
        with client.lock("l"):
            await LIBRARIES[loop].sleep(3600)

    async def main():
        with pytest.raises(TimeoutError):
            await FLAVORS[loop].within(0.1, None, work)

    FLAVORS[loop].run(main)
    assert client.lock("l").acquire(timeout=PATIENCE_SECONDS)


@pytest.mark.parametrize("cleanup", ["plain", "awaits"])
@pytest.mark.parametrize("kind", ["lock", "campaign"])
@for_each_loop
def test_a_generator_that_loses_its_lock_inside_aclosing_raises_lease_lost(etcd, client, loop, kind, cleanup):
    async def main():
        async with FLAVORS[loop].connect(etcd.endpoints) as own:

            @(own.lock("l") if kind == "lock" else own.election("l").campaign())
            async def items():
                try:
                    yield
                finally:
                    if cleanup == "awaits":
                        await LIBRARIES[loop].sleep(0)

            with pytest.raises(LeaseLost):
                async with aclosing(items()) as generator:
                    await anext(generator)
                    client.delete("l/", prefix=True)
                    await LIBRARIES[loop].sleep(PATIENCE_SECONDS)
            await own.put("after", "reached")

    FLAVORS[loop].run(main)
    assert client.get_value("after") == b"reached"


# -- waits that may or may not be nested


@pytest.fixture
def warnings_logged(monkeypatch, caplog):
    monkeypatch.setattr(lock_attempt, "_WARNING_SECONDS", 0.01)
    return lambda: [message for message in caplog.messages if "through the same lock object" in message]


@pytest.mark.parametrize("holder", ["decorated", "acquire"])
@for_each_client
async def test_long_waits_behind_the_same_object_log_one_warning(flavor, etcd, warnings_logged, holder):
    async with flavor.connect(etcd.endpoints) as client:
        lock = client.lock("l")

        @decorating(lock)
        async def inner():
            pass

        async def wait_for_inner():
            await start(inner, inner)
            with pytest.raises(TimeoutError):
                await flavor.within(0.1, client, lambda client: client.lock("l").acquire())
            for _ in range(PATIENCE_SECONDS * 10):
                if not warnings_logged():
                    await start()

        async with flavor.group() as start:
            if holder == "decorated":
                await decorating(lock)(wait_for_inner)()
            else:
                await lock.acquire()
                await wait_for_inner()
                await lock.release()
            (message,) = warnings_logged()
    assert "for the lock b'l'" in message


async def test_other_waits_log_no_warning(autojump_clock, caplog):
    async with MemoryCluster(1) as cluster:
        lock, limited = cluster.client.lock("l"), cluster.client.lock("m", timeout=30)
        async with trio.open_nursery() as nursery:
            for block, seconds in [(lock, 4), (lock, 4), (limited, 15), (limited, 0), (cluster.client.lock("m"), 0)]:
                nursery.start_soon(block(trio.sleep), seconds)
                await trio.sleep(1)
    assert not [message for message in caplog.messages if "same lock object" in message]


def test_a_blocking_lock_works_while_another_thread_imports_asyncio(client, monkeypatch):
    with monkeypatch.context() as patched:
        patched.setitem(sys.modules, "asyncio", types.ModuleType("asyncio"))
        with client.lock("l") as lock:
            assert not lock.lost
