"""The blocking and asyncio clients, tested against in-memory members that listen on real ports."""

import asyncio
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, asynccontextmanager, contextmanager, suppress
from typing import Any

import pytest

from tests.client.late_answers import answer_when_cancelled
from trioetcd import client as trio_api
from trioetcd.client import aio, blocking
from trioetcd.client.bridge import aio_runner, blocking_runner
from trioetcd.client.bridge.thread import TrioThread
from trioetcd.testing.server import MemoryServer


@pytest.fixture(scope="module")
def etcd() -> Iterator[MemoryServer]:
    with MemoryServer() as server:
        yield server


@pytest.fixture
def client(etcd: MemoryServer) -> Iterator[blocking.Client]:
    with blocking.connect(etcd.endpoints) as client:
        yield client
        client.delete("", prefix=True)


def test_blocking_calls_and_streams_work(client: blocking.Client) -> None:
    client.put("k/1", "a")
    assert client.get_value("k/1") == b"a"
    assert [pair.key for pair in client.scan("k/", prefix=True)] == [b"k/1"]
    with client.watch("k/", prefix=True) as watch, client.mirror("k/", prefix=True) as mirror:
        seen = mirror.revision
        client.txn(success=[trio_api.put_op("k/1", "b"), trio_api.put_op("k/2", "b")])
        assert [event.key for event in next(watch.revisions())] == [b"k/1", b"k/2"]
        assert mirror.wait_changed(since=seen) == watch.next_revision - 1
        assert dict(mirror) == {"k/1": b"b", "k/2": b"b"}
        assert "k/1" in mirror
    with client.snapshot() as pieces:
        assert sum(map(len, pieces)) > 32
    client.compact(watch.next_revision - 1)
    with pytest.raises(trio_api.Compacted):
        client.get("k/1", revision=1)
    assert client.at(client.member_list().members[0].clientURLs[0]).status().version
    assert client.namespace("k/").get_value("1") == b"b"


def repeat_until_it_raises(call: Callable[[], object]) -> None:
    while True:
        call()
        time.sleep(0.05)


def test_updating_a_failed_registration_in_blocking_code_raises_the_cause(client: blocking.Client) -> None:
    with pytest.raises(trio_api.RequestTooLarge), client.register("k") as registration:
        repeat_until_it_raises(lambda: registration.update(bytes(1_600_000)))


def test_setting_aside_a_lost_item_in_blocking_code_raises_lease_lost(client: blocking.Client) -> None:
    def work() -> None:
        with client.queue("jobs").claim(ttl=60) as claim:
            client.delete("__jobs/", prefix=True)
            repeat_until_it_raises(lambda: claim.set_aside("failed"))

    client.queue("jobs").put("job")
    with pytest.raises(trio_api.LeaseLost):
        work()
    assert (client.queue("jobs").qsize(), client.queue("failed").qsize()) == (1, 0)


def test_the_blocking_client_supports_locks_elections_queues_barriers_and_stm(client: blocking.Client) -> None:
    with client.lock("l") as lock, client.read_lock("rw"), client.register("s", "1") as registration:
        assert client.txn(compare=[lock.guard], success=[trio_api.put_op("done", "1")]).succeeded
        registration.update("2")
        with client.election("e").campaign("me") as leadership, client.election("e").observe() as leaders:
            assert next(leaders).value == b"me"
            leadership.proclaim("still me")
            assert next(leaders).value == b"still me"
            assert not leadership.lost
    queue = client.queue("q")
    queue.put("1")
    with queue.work() as item:
        assert item == b"1"
    with client.barrier("b").hold():
        pass
    client.barrier("b").wait()

    def add(txn: blocking.Transaction) -> int:
        value = int(txn.get("n") or b"0") + 1
        txn.put("n", str(value))
        return value

    threads = [threading.Thread(target=client.transact, args=(add,)) for _ in range(5)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert client.transact(add) == 6


def test_a_timeout_leaves_no_lock_key_behind_and_keeps_a_watch_usable(
    client: blocking.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(blocking_runner, "CLEANUP_SECONDS", 60)  # or a busy machine removes the key in the background
    with client.lock("l"):
        with pytest.raises(TimeoutError, match="no response within"), client.within(0.1).lock("l"):
            raise AssertionError("the lock was acquired while another caller held it")
        assert client.get("l/", prefix=True).count == 1
    with ExitStack() as stack:
        watch = despite_timeouts(lambda: stack.enter_context(client.within(0.1).watch("k")))
        with pytest.raises(TimeoutError):
            next(watch)
        client.put("k", "v")
        assert despite_timeouts(lambda: next(watch)).value == b"v"


def despite_timeouts(call: Callable[[], Any]) -> Any:
    """On a busy machine, a short deadline can also end a call that does not have to wait."""
    for _ in range(200):
        with suppress(TimeoutError):
            return call()
    return call()


@pytest.fixture
def thread() -> Iterator[TrioThread]:
    thread = TrioThread()
    yield thread
    thread.stop()


def test_a_blocking_call_that_completes_at_its_deadline_returns_its_result(thread: TrioThread) -> None:
    assert blocking_runner.Runner(thread, 0.001).run(answer_when_cancelled) == "came"


@pytest.fixture
def interrupted(monkeypatch: pytest.MonkeyPatch) -> Callable[[], AbstractContextManager[None]]:
    """A block in which the first wait is interrupted, as by Ctrl-C."""

    @contextmanager
    def block() -> Iterator[None]:
        def interrupt(*_: object) -> None:
            patched.undo()
            raise KeyboardInterrupt

        with monkeypatch.context() as patched:
            patched.setattr(blocking_runner, "wait_any", interrupt)
            yield

    return block


def test_an_interrupted_queue_get_returns_the_dequeued_item_and_defers_keyboard_interrupt(
    client: blocking.Client, interrupted: Callable[[], AbstractContextManager[None]], monkeypatch: pytest.MonkeyPatch
) -> None:
    queue = client.queue("q")
    with interrupted(), pytest.raises(KeyboardInterrupt):
        queue.get()  # the queue is empty, so there is no item to return first
    client.get("k")
    monkeypatch.setattr(trio_api.Queue, "get", lambda *_: answer_when_cancelled())
    with interrupted():
        assert queue.get() == "came"
    with pytest.raises(KeyboardInterrupt):
        client.within(5).get("k")
    client.get("k")
    with interrupted():
        queue.get()
    with pytest.raises(KeyboardInterrupt), client.within(None):
        pass


def test_a_context_manager_entered_at_the_deadline_is_still_exited(thread: TrioThread) -> None:
    left = threading.Event()

    @asynccontextmanager
    async def context() -> AsyncIterator[str]:
        try:
            yield await answer_when_cancelled()
        finally:
            left.set()

    with pytest.raises(TimeoutError, match="no response within"), blocking_runner.Runner(thread, 0.001).hold(context()):
        raise AssertionError("the block was entered after its deadline")
    assert left.is_set()


def test_a_result_that_arrives_during_asyncio_cancellation_is_not_lost(thread: TrioThread) -> None:
    runner = aio_runner.Runner(thread)
    got: list[str] = []

    async def take_all() -> None:
        while True:
            got.append(await runner.run(answer_when_cancelled))

    async def main() -> None:
        async with asyncio.timeout(0.001):
            got.append(await runner.run(answer_when_cancelled))
        await asyncio.sleep(0.001)  # no cancellation is still pending

        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.001):
                await take_all()

        task = asyncio.create_task(take_all())
        await asyncio.sleep(0.001)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task

    asyncio.run(main(), debug=True)
    assert got == ["came"] * 3


def test_the_blocking_client_propagates_exceptions_unchanged(client: blocking.Client) -> None:
    with pytest.raises(trio_api.LeaseNotFound):
        client.put("k", "v", lease=1)
    with pytest.raises(KeyError), client.lease(10):
        raise KeyError
    assert client.leases().leases == []
    with pytest.raises(trio_api.LeaseLost):
        lose_lease(client)
    with pytest.raises(ValueError, match="endpoint"):
        blocking.connect([])


def lose_lease(client: blocking.Client) -> None:
    with client.lease(2) as lease:
        client.lease_revoke(lease)
        while not lease.lost.is_set():
            client.status()


def test_closing_a_client_fails_pending_and_later_calls(etcd: MemoryServer) -> None:
    client = blocking.connect(etcd.endpoints)
    failures: list[str] = []

    def wait() -> None:
        try:
            with client.watch("k") as watch:
                started.set()
                next(watch)
        except RuntimeError as error:
            failures.append(str(error))

    started = threading.Event()
    thread = threading.Thread(target=wait)
    thread.start()
    started.wait()
    client.close()
    thread.join()
    client.close()
    with pytest.raises(RuntimeError, match="this client is closed"):
        client.get("k")
    assert failures[0].startswith("this client")


def run(test: Callable[[aio.Client], Awaitable[None]], etcd: MemoryServer) -> None:
    """Run `test` with a client under asyncio. An async test function would be run by pytest-trio instead."""

    async def main() -> None:
        async with aio.connect(etcd.endpoints) as client:
            await test(client)
            await client.delete("", prefix=True)

    asyncio.run(main(), debug=True)


def test_asyncio_calls_and_streams_work(etcd: MemoryServer) -> None:
    async def test(client: aio.Client) -> None:
        await asyncio.gather(*(client.put(f"k/{number}", str(number)) for number in range(20)))
        assert len([pair async for pair in client.scan("k/", prefix=True, page_size=7)]) == 20
        async with client.watch("k/", prefix=True) as watch, client.lock("l") as lock:
            assert (await client.txn(compare=[lock.guard], success=[trio_api.delete_op("k/1")])).succeeded
            assert (await anext(watch)).is_delete
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.05):
                    await anext(watch)
            await client.put("k/1", "again")
            assert (await anext(watch)).value == b"again"

        async def add(txn: aio.Transaction) -> None:
            txn.put("n", str(int(await txn.get("n") or b"0") + 1))

        await asyncio.gather(*(client.transact(add) for _ in range(5)))
        assert await client.get_value("n") == b"5"

    run(test, etcd)


def test_a_cancelled_asyncio_task_releases_its_lock_and_lease(etcd: MemoryServer) -> None:
    async def hold(client: aio.Client, entered: asyncio.Event) -> None:
        async with client.lock("l"):
            entered.set()
            await asyncio.sleep(60)

    async def test(client: aio.Client) -> None:
        first, second = asyncio.Event(), asyncio.Event()
        tasks = [asyncio.create_task(hold(client, first))]
        await first.wait()
        tasks.append(asyncio.create_task(hold(client, second)))
        async with client.mirror("l/", prefix=True) as line:
            while len(line) < 2:
                await line.wait_changed(since=line.revision)
        for task in reversed(tasks):
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
        assert not second.is_set()
        assert (await client.get("l/", prefix=True)).count == 0
        assert (await client.leases()).leases == []

    run(test, etcd)


def test_losing_a_lease_cancels_the_body_of_the_asyncio_lease_context_manager(etcd: MemoryServer) -> None:
    async def test(client: aio.Client) -> None:
        async def lose() -> None:
            async with client.lease(2) as lease:
                await client.lease_revoke(lease)
                await asyncio.sleep(60)

        with pytest.raises(trio_api.LeaseLost):
            await lose()
        with pytest.raises(KeyError):
            async with client.lease(2):
                raise KeyError
        await asyncio.sleep(0)  # the task is no longer cancelled

    run(test, etcd)
