"""A lock ends with its holder: no block keeps its caller alive, and no call waits in silence for its own holder."""

# ruff: noqa: PT012, PT031 # the error or warning comes from a later step

from __future__ import annotations

import asyncio
import gc
import sys
import threading
import types
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, aclosing, closing, suppress
from functools import partial

import pytest
import trio

from tests.client.blocks import BLOCKS
from tests.client.flavors import FLAVORS, PATIENCE_SECONDS, for_each_client
from tests.harness.calls import wait_for
from trioetcd.client import LeaseLost, LockTimeout, aio
from trioetcd.client.blocks import CLEANUP_SECONDS
from trioetcd.client.operations import lease
from trioetcd.client.recipes import lock_attempt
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


def bare(value):
    return getattr(value, "target", value)


def fill_queue(client):
    for _ in range(2):
        client.queue("q").put("item")


def is_freed(reference):
    gc.collect()
    return reference() is None


def count_keys(client, prefix):
    return client.get(prefix, prefix=True).count


async def until(loop, condition):
    while not condition():
        await LIBRARIES[loop].sleep(0.001)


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


@pytest.mark.slow(quick_cases=1)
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


@pytest.mark.parametrize("way", ["lock", "register", "acquire"])
def test_an_unfinished_task_keeps_its_lease_although_the_program_has_no_reference_to_it(etcd, client, way):
    async def hold(has_entered):
        async with aio.connect(etcd.endpoints) as own, AsyncExitStack() as stack:
            if way == "acquire":
                await (lock := own.lock("l")).acquire()
                stack.push_async_callback(lock.release)
            else:
                await stack.enter_async_context(getattr(own, way)("l"))
            has_entered.set()
            await asyncio.Event().wait()

    async def main():
        task = weakref.ref(asyncio.create_task(hold(has_entered := asyncio.Event())))
        await has_entered.wait()
        assert not is_freed(task)
        assert count_keys(client, "l") == 1

    asyncio.run(main())
    assert count_keys(client, "l") == 0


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


# -- a blocking call on the loop of a decorated coroutine


@pytest.mark.slow(quick_cases=2)
@pytest.mark.parametrize("state", ["holds", "waits"])
@pytest.mark.parametrize("kinds", ["lock lock", "read_lock write_lock", "write_lock read_lock"])
@for_each_loop
def test_a_call_that_would_freeze_the_loop_is_refused(etcd, client, loop, kinds, state):
    first = partial(getattr(client.namespace("a/"), kinds.split()[0]), "l")
    second, has_tried = partial(getattr(client, kinds.split()[1]), "a/l"), threading.Event()

    @first()
    async def work():
        await until(loop, has_tried.is_set)

    async def main():
        async with FLAVORS[loop].group() as start:
            with ExitStack() as stack:
                stack.callback(has_tried.set)
                if state == "waits":
                    other = stack.enter_context(etcd.connect())
                    stack.enter_context((other.lock if kinds == "lock lock" else other.write_lock)("a/l"))
                await start(work)
                await until(loop, lambda: count_keys(client, "a/l/") == 1 + (state == "waits"))
                for call in (second()(int), second().acquire):
                    with pytest.raises(RuntimeError, match="would block the event loop"):
                        call()
                with pytest.raises(LockTimeout):
                    second(timeout=0)(int)()
                with pytest.raises(TimeoutError):
                    getattr(client.within(0.05), kinds.split()[1])("a/l").acquire()
                assert client.lock("another")(int)() == 0
                in_thread = pool.submit(second()(int))  # as the message suggests
        assert (in_thread.result(PATIENCE_SECONDS), second()(int)()) == (0, 0)

    with ThreadPoolExecutor(1) as pool:
        FLAVORS[loop].run(main)


@for_each_loop
def test_a_blocking_reader_shares_the_lock_with_a_coroutine_on_its_loop(client, loop):
    @client.read_lock("l")
    async def read():
        assert client.read_lock("l")(int)() == 0

    FLAVORS[loop].run(read)


# -- leaving in an event loop


@pytest.fixture
def revocations(monkeypatch):
    """Keeps blocks with a lease from finishing their exit, as an outage does, until `allowed` is set."""
    state = types.SimpleNamespace(waiting=0, allowed=threading.Event())

    async def release(*args, release=lease._release, **options):
        state.waiting += 1
        with trio.move_on_after(PATIENCE_SECONDS / 10, shield=True):
            await until("trio", state.allowed.is_set)
        state.waiting -= 1
        await release(*args, **options)

    monkeypatch.setattr(lease, "_release", release)
    return state


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("kind", ["lock", "register"])
@for_each_loop
def test_coroutines_leave_without_blocking_their_loop_and_return_once_they_have_left(client, revocations, loop, kind):
    async def job(name):
        await getattr(client, kind)(name)(LIBRARIES[loop].sleep)(0)
        assert count_keys(client, name) == 0

    async def main():
        async with FLAVORS[loop].group() as start:
            await start(*(partial(job, f"job-{number}") for number in range(5)))
            await until(loop, lambda: revocations.waiting == 5)
            revocations.allowed.set()
            assert client.lock("job-0")(int)() == 0  # a coroutine that is leaving no longer needs its loop

    FLAVORS[loop].run(main)


def test_a_cancelled_waiter_no_longer_needs_its_loop(client, revocations):
    async def main():
        waiter = asyncio.create_task(client.lock("l")(asyncio.sleep)(0))
        await until("asyncio", lambda: count_keys(client, "l/") == 2)
        waiter.cancel()
        await until("asyncio", lambda: revocations.waiting)
        client.delete(holder.key)
        threading.Timer(0.1, revocations.allowed.set).start()
        assert client.lock("l")(int)() == 0

    (holder := client.lock("l")).acquire()
    asyncio.run(main())


@pytest.mark.slow
@pytest.mark.parametrize("use", ["statement", "decorator"])
@for_each_loop
def test_a_cancelled_block_waits_for_a_slow_revocation_of_a_chosen_id(client, monkeypatch, loop, use):
    async def revoke(*args, revoke=lease._revoke):
        await trio.sleep(2 * CLEANUP_SECONDS)
        await revoke(*args)

    async def cancel():
        if loop == "asyncio":
            asyncio.current_task().cancel()
        scope.cancel()
        await LIBRARIES[loop].sleep(3600)

    async def main():
        with suppress(asyncio.CancelledError), scope if loop == "trio" else ExitStack():
            if use == "decorator":
                await client.lease(600, lease_id=7)(cancel)()
            else:
                with client.lease(600, lease_id=7):
                    await cancel()
        assert client.lease_grant(600, lease_id=7).ID == 7

    scope = trio.CancelScope()
    monkeypatch.setattr(lease, "_revoke", revoke)
    monkeypatch.setattr(lease, "PATIENCE_SECONDS", PATIENCE_SECONDS)
    LIBRARIES[loop].run(main() if loop == "asyncio" else main)


@for_each_loop
def test_a_cancelled_coroutine_releases_its_lock(client, loop):
    @client.lock("l")
    async def work(_):
        await LIBRARIES[loop].sleep(3600)

    async def main():
        with pytest.raises(TimeoutError):
            await FLAVORS[loop].within(0.1, None, work)

    FLAVORS[loop].run(main)
    assert client.lock("l").acquire(timeout=PATIENCE_SECONDS)


@pytest.mark.slow(quick_cases=2)
@pytest.mark.parametrize("cleanup", ["plain", "awaits"])
@pytest.mark.parametrize("kind", ["lock", "campaign"])
@pytest.mark.parametrize(
    ("name", "loop"), [("trio", "trio"), ("asyncio", "asyncio"), ("blocking", "asyncio"), ("blocking", "trio")]
)
def test_a_generator_that_loses_its_lock_inside_aclosing_raises_lease_lost(etcd, client, name, loop, kind, cleanup):
    async def main():
        async with FLAVORS[name].connect(etcd.endpoints) as own:

            @bare(own.lock("l") if kind == "lock" else own.election("l").campaign())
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
                    if name == "blocking":  # nothing cancels its reader
                        with pytest.raises(LeaseLost):
                            await own.barrier("closed").wait()
                    else:
                        await LIBRARIES[loop].sleep(PATIENCE_SECONDS)
            await own.put("after", "reached")

    client.put("closed")
    FLAVORS[loop].run(main)
    assert client.get_value("after") == b"reached"


# -- waits that may or may not be nested


def test_a_pooled_thread_starts_two_independent_generators_in_one_context(client):
    @client.lock("l")
    def stream():
        yield

    first, second = stream(), stream()
    with ThreadPoolExecutor(1) as pool:
        pool.submit(next, first).result()
        waiting = pool.submit(next, second)
        wait_for(lambda: waiting.done() or count_keys(client, "l/") == 2 or None, "a waiter", seconds_max=60)
        first.close()
        waiting.result(PATIENCE_SECONDS)
    second.close()


@pytest.fixture
def warnings_logged(monkeypatch, caplog):
    monkeypatch.setattr(lock_attempt, "_WARNING_SECONDS", 0.01)
    return lambda: [message for message in caplog.messages if "through the same lock object" in message]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("holder", ["decorated", "acquire"])
@for_each_client
async def test_long_waits_behind_the_same_object_log_one_warning(flavor, etcd, warnings_logged, holder):
    async with flavor.connect(etcd.endpoints) as client:
        lock = client.lock("l")

        @bare(lock)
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
                await bare(lock)(wait_for_inner)()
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


# -- a body that would run outside its block


@pytest.mark.parametrize("kind", ["lock", "register"])
async def test_a_plain_function_that_returns_a_coroutine_warns(client, kind):
    block = getattr(client, kind)("l")

    async def view():
        return count_keys(client, "l")

    with pytest.warns(RuntimeWarning, match="view will run after its block has exited; decorate that") as caught:
        response = block(lambda: view())()  # noqa: PLW0108 # like Django's `dispatch`
    assert [one.filename for one in caught] == [__file__]
    assert (await response, await block(view)()) == (0, 1)


@for_each_client
async def test_a_plain_function_that_returns_an_async_generator_warns(flavor, etcd):
    async def items():
        yield

    async with flavor.connect(etcd.endpoints) as client:
        with pytest.warns(RuntimeWarning, match="items will run after its block has exited"):
            result = bare(client.lock("l"))(lambda: items())()  # noqa: PLW0108 # it hides the generator
            if flavor is not FLAVORS["blocking"]:
                await result


def test_a_blocking_lock_works_while_another_thread_imports_asyncio(client, monkeypatch):
    with monkeypatch.context() as patched:
        patched.setitem(sys.modules, "asyncio", types.ModuleType("asyncio"))
        with client.lock("l") as lock:
            assert not lock.lost
