"""Every cell of a lock's state table, in all three clients, with healthy, frozen and restarted members."""

import asyncio
import inspect
import itertools
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, suppress
from functools import partial
from unittest.mock import create_autospec

import pytest
import trio

from tests.client.flavors import FLAVORS, for_each_client
from trioetcd.client import LeaseLost, LockTimeout, Unavailable, aio
from trioetcd.client.bridge.blocking_runner import Runner
from trioetcd.client.operations import lease
from trioetcd.testing.server import MemoryServer
from trioetcd.testing.virtual import VirtualEtcd

TTL = 3600
PATIENCE_SECONDS = 90
POLL_SECONDS = 0.05
NAMES = (f"lock-{number}" for number in itertools.count())


async def enter(lock):
    async with lock:
        return True


async def guard(lock, client):
    assert lock.key.endswith(b"/%x" % lock.lease.id)
    assert lock.revision > 0
    return (await client.txn(compare=[lock.guard])).succeeded


METHODS = {
    "acquire": lambda lock, _: lock.acquire(blocking=False),
    "enter": lambda lock, _: enter(lock),
    "release": lambda lock, _: lock.release(),
    "guard": guard,
    "locked": lambda lock, _: lock.locked(),
}
# The outcome of each method, and the state after it. The lock has `timeout=0`, so a caller that would wait fails.
TABLE = {
    "free": {
        "acquire": (True, "held"),
        "enter": (True, "free"),
        "release": (RuntimeError, "free"),
        "guard": (RuntimeError, "free"),
        "locked": (False, "free"),
    },
    "waiting": {
        "acquire": (False, "waiting"),
        "enter": (LockTimeout, "waiting"),
        "release": (RuntimeError, "waiting"),
        "guard": (RuntimeError, "waiting"),
        "locked": (True, "waiting"),
    },
    "held": {
        "acquire": (False, "held"),
        "enter": (LockTimeout, "held"),
        "release": (None, "free"),
        "guard": (True, "held"),
        "locked": (True, "held"),
    },
    "lost": {
        "acquire": (True, "held"),
        "enter": (True, "free"),
        "release": (LeaseLost, "free"),
        "guard": (False, "lost"),
        "locked": (False, "lost"),
    },
    "releasing": {
        "acquire": (False, "releasing"),
        "enter": (LockTimeout, "releasing"),
        "release": (RuntimeError, "releasing"),
        "guard": (RuntimeError, "releasing"),
        "locked": (True, "releasing"),
    },
}


@pytest.fixture(scope="module")
def etcd():
    with MemoryServer(3, election_timeout=1000) as server:
        yield server


@pytest.fixture
def delayed(monkeypatch):
    """The IDs of the leases whose blocks cannot finish exiting."""
    ids = set()

    async def release(one, *args, release=lease._release, **options):
        with trio.CancelScope(shield=True):
            while one.id in ids:  # noqa: ASYNC110 # changed by another thread
                await trio.sleep(POLL_SECONDS)
        await release(one, *args, **options)

    monkeypatch.setattr(lease, "_release", release)
    return ids


async def until(flavor, condition):
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not condition():
        assert time.monotonic() < deadline
        if flavor is FLAVORS["blocking"]:
            time.sleep(POLL_SECONDS)  # noqa: ASYNC251 # there is no event loop
        else:
            await (trio if flavor is FLAVORS["trio"] else asyncio).sleep(POLL_SECONDS)


@asynccontextmanager
async def lock_in(state, flavor, client, other, delayed):
    """`other` is a blocking client of the healthy members."""
    name = next(NAMES)
    lock, rival = client.lock(name, ttl=TTL, timeout=0), other.lock(name, ttl=TTL)
    if state in ("held", "lost", "releasing"):
        assert await lock.acquire(timeout=PATIENCE_SECONDS)
    async with flavor.group() as start:
        if state == "waiting":
            rival.acquire()
            await start(lambda: lock.acquire(timeout=TTL))
            await until(flavor, lambda: other.get(f"{name}/", prefix=True).count == 2)
        elif state == "lost":
            other.delete(lock.key)
        elif state == "releasing":
            delayed.add(lease_id := lock.lease.id)
            await start(lock.release)
        await until(flavor, lambda: lock.state == state)
        try:
            yield lock
        finally:
            if state == "releasing":
                delayed.remove(lease_id)
            elif state == "waiting":
                rival.release()
    if state == "waiting":
        assert lock.state == "held"
    with suppress(RuntimeError, LeaseLost):
        await lock.release()
    await until(flavor, lambda: not rival.locked())


async def outcome(call):
    try:
        return await call
    except (RuntimeError, LeaseLost, LockTimeout) as error:
        return type(error)


@pytest.mark.parametrize("member", ["healthy", "frozen", "restarted"])
@for_each_client
async def test_every_method_is_defined_in_every_state(flavor, etcd, delayed, monkeypatch, member):
    """Each cell has its own lock and task. Once all are in their states, the fault hits the client's member."""

    async def walk(state, method):
        async with lock_in(state, flavor, client, other, delayed) as lock:
            assert lock.lost == (state != "held")
            prepared.append(lock)
            await until(flavor, lambda: has_failed)
            found[state][method] = await outcome(METHODS[method](lock, client)), lock.state
            walked.append(lock)

    monkeypatch.setattr("tests.client.flavors.PATIENCE_SECONDS", PATIENCE_SECONDS)
    monkeypatch.setattr("trioetcd.client.transport.grpc_transport._SILENCE_SECONDS", 1 if member == "frozen" else 5)
    monkeypatch.setattr("trioetcd.client.recipes.timeouts._RESPONSE_SECONDS", PATIENCE_SECONDS)
    cells, found = [*itertools.product(TABLE, METHODS)], {state: {} for state in TABLE}
    prepared, walked, has_failed = [], [], False
    leader = etcd.leader()
    own = (leader + 1) % 3
    endpoints = [etcd.endpoints[number] for number in (own, leader, (leader + 2) % 3)]
    with etcd.connect(leader, transport="json") as other:
        async with flavor.connect(endpoints) as client, flavor.group() as start:
            await start(*(partial(walk, *cell) for cell in cells))
            await until(flavor, lambda: len(prepared) == len(cells))
            if member == "frozen":
                etcd.pause(own)
            elif member == "restarted":
                etcd.kill(own)
                etcd.start(own)
            has_failed = True
            await until(flavor, lambda: len(walked) == len(cells))
            etcd.resume(own)
    assert found == TABLE


@for_each_client
async def test_a_caller_whose_lock_was_lost_cannot_use_or_release_the_lock_of_its_successor(flavor, etcd):
    async def succeed():
        assert await lock.acquire()
        steps.append("acquired")
        await until(flavor, lambda: "checked" in steps)
        assert await guard(lock, client)
        await lock.release()

    async with flavor.connect(etcd.endpoints) as client, flavor.group() as start:
        lock, steps = client.lock(next(NAMES), ttl=TTL), []
        await lock.acquire()
        await start(succeed)
        await client.delete(lock.key)
        await until(flavor, lambda: steps)
        assert lock.lost
        assert not await guard(lock, client)
        assert await outcome(lock.release()) is LeaseLost
        steps.append("checked")


@pytest.mark.parametrize("through", [partial(asyncio.wait_for, timeout=PATIENCE_SECONDS), asyncio.shield])
def test_a_task_remains_the_caller_if_another_task_runs_its_call(etcd, through):
    async def main():
        async def succeed():
            assert await through(lock.acquire())
            has_acquired.set()
            await may_release.wait()
            assert await guard(lock, client)
            await through(lock.release())

        async with FLAVORS["asyncio"].connect(etcd.endpoints) as client:
            lock, has_acquired, may_release = client.lock(next(NAMES), ttl=TTL), asyncio.Event(), asyncio.Event()
            assert await through(lock.acquire())
            await client.delete(lock.key)
            successor = asyncio.create_task(succeed())
            await has_acquired.wait()
            assert not await guard(lock, client)
            assert await outcome(through(lock.release())) is LeaseLost
            may_release.set()
            await successor
            assert lock.state == "free"

    asyncio.run(main())


async def elsewhere(flavor, call):
    """Return the outcome of a call in a task or thread that has then exited."""

    async def run():
        found.append(await outcome(call()))

    found = []
    if flavor is FLAVORS["blocking"]:
        with ThreadPoolExecutor(1) as pool:
            pool.submit(flavor.run, run).result()
    else:
        async with flavor.group() as start:
            await start(run)
    return found[0]


@pytest.mark.parametrize("is_first_own", [False, True])
@for_each_client
async def test_a_release_that_could_belong_to_a_lost_acquisition_frees_nothing(flavor, etcd, is_first_own):
    """The caller may be late after its loss, or may have acquired the lock again through a helper."""
    async with flavor.connect(etcd.endpoints) as client:
        lock = client.lock(next(NAMES), ttl=TTL)
        assert await (lock.acquire() if is_first_own else elsewhere(flavor, lock.acquire))
        await client.delete(lock.key)
        assert await elsewhere(flavor, lock.acquire)
        assert lock.state == "held"
        with pytest.raises(RuntimeError, match=r"the lock is still held.*call `release` once for each `acquire`"):
            await lock.release()
        assert await guard(lock, client)
        await lock.release()
        assert (lock.state, await lock.locked()) == ("free", False)


@for_each_client
async def test_a_lost_acquisition_of_a_caller_that_has_exited_does_not_hinder_the_next(flavor, etcd):
    async with flavor.connect(etcd.endpoints) as client:
        lock = client.lock(next(NAMES), ttl=TTL)
        assert await elsewhere(flavor, lock.acquire)
        await client.delete(lock.key)
        await lock.acquire()
        await lock.release()
        assert await elsewhere(flavor, lock.acquire)
        await lock.release()  # without a lost acquisition, any caller may release
        assert (lock.state, await lock.locked()) == ("free", False)


@for_each_client
async def test_a_third_callers_release_does_not_give_the_loser_its_successors_guard(flavor, etcd):
    async def succeed():
        assert await lock.acquire()
        steps.append("acquired")
        await until(flavor, lambda: "checked" in steps)

    async with flavor.connect(etcd.endpoints) as client, flavor.group() as start:
        lock, steps = client.lock(next(NAMES), ttl=TTL), []
        await lock.acquire()
        await client.delete(lock.key)
        await start(succeed)
        await until(flavor, lambda: steps)
        assert await elsewhere(flavor, lock.release) is RuntimeError
        assert (lock.lost, await guard(lock, client)) == (True, False)
        assert await elsewhere(flavor, lock.release) is None
        assert (await outcome(lock.release()), await lock.locked()) == (LeaseLost, False)
        steps.append("checked")


def test_a_task_that_awaits_a_call_of_its_parent_is_the_caller(etcd):
    async def work(acquiring, releasing, has_acquired, may_release):
        await acquiring
        has_acquired.set()
        await may_release.wait()
        return lock.lost, await outcome(releasing)

    async def start():
        has_acquired, may_release = asyncio.Event(), asyncio.Event()
        task = asyncio.create_task(work(lock.acquire(), lock.release(), has_acquired, may_release))
        await has_acquired.wait()
        return task, may_release

    async def main():
        nonlocal lock
        async with FLAVORS["asyncio"].connect(etcd.endpoints) as client:
            lock = client.lock(next(NAMES), ttl=TTL)
            first = await start()
            await client.delete(lock.key)
            for (task, may_release), expected in [(first, (True, LeaseLost)), (await start(), (False, None))]:
                may_release.set()
                assert await task == expected

    lock = None
    asyncio.run(main())


def test_the_asyncio_methods_still_look_like_coroutine_functions():
    mock = create_autospec(aio.NamedLock, instance=True)
    for name in ("acquire", "release"):
        assert inspect.iscoroutinefunction(getattr(aio.NamedLock, name))
        asyncio.run(getattr(mock, name)())
        getattr(mock, name).assert_awaited_once()


def test_a_lost_lock_can_be_acquired_again_through_wait_for(etcd):
    async def main():
        async with FLAVORS["asyncio"].connect(etcd.endpoints) as client:
            lock = client.lock(next(NAMES), ttl=TTL)
            await lock.acquire()
            await client.delete(lock.key)
            await lock.lease.lost.wait()
            assert await asyncio.wait_for(lock.acquire(), PATIENCE_SECONDS)
            assert await guard(lock, client)
            await lock.release()
            assert lock.state == "free"

    asyncio.run(main())


@pytest.mark.parametrize("fault", ["pause", "kill"])
async def test_a_lock_can_be_acquired_again_after_an_outage_longer_than_its_ttl(autojump_clock, fault):
    async with VirtualEtcd(1).running() as etcd, etcd.connect() as client:
        lock = client.lock("name", ttl=10)
        await lock.acquire()
        await getattr(etcd, fault)(0)
        await trio.sleep(15)
        await (etcd.resume if fault == "pause" else etcd.start)(0)
        assert lock.lost
        with trio.fail_after(5):  # a restarted member has extended the lost lease by its TTL
            assert await lock.acquire(blocking=False)
        assert await guard(lock, client)


async def test_a_waiter_that_loses_its_place_in_an_outage_leaves_the_object_free(autojump_clock):
    async with VirtualEtcd(1).running() as etcd, etcd.connect() as client, client.lock("name", ttl=TTL):
        lock = client.lock("name", ttl=10)
        async with trio.open_nursery() as nursery:

            async def wait():
                with pytest.raises((LeaseLost, Unavailable)):
                    await lock.acquire()

            nursery.start_soon(wait)
            await trio.sleep(1)
            await etcd.pause(0)
        await etcd.resume(0)
        assert lock.state == "free"


def test_a_thread_that_wakes_up_late_with_a_lost_lock_does_not_displace_its_successor(etcd, monkeypatch):
    def enter_slowly(runner, block, enter=Runner.enter):
        enter(runner, block)
        if threading.current_thread() is not threading.main_thread():
            has_acquired.set()
            assert may_wake.wait(PATIENCE_SECONDS)

    has_acquired, may_wake, name = threading.Event(), threading.Event(), next(NAMES)
    monkeypatch.setattr(Runner, "enter", enter_slowly)
    with etcd.connect() as client, ThreadPoolExecutor(1) as pool:
        lock = client.lock(name, ttl=TTL)
        late = pool.submit(lock.acquire)
        assert has_acquired.wait(PATIENCE_SECONDS)
        client.delete(f"{name}/", prefix=True)
        with lock:
            may_wake.set()
            assert late.result()
            assert (lock.state, pool.submit(lambda: lock.state).result()) == ("held", "lost")
        assert not lock.locked()
