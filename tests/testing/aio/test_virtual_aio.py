"""Asyncio programs on `AioVirtualEtcd`: their clients reach the simulation, and all other clients are refused."""

import asyncio
import inspect
import logging
import random
import socket
from contextlib import ExitStack, asynccontextmanager, suppress

import pytest
import trio

from trioetcd.client import LeaseLost, Tls, aio, blocking, connect, simulation
from trioetcd.embed.aio import embed
from trioetcd.testing.aio_virtual import AioVirtualEtcd
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.virtual import VirtualEtcd

REAL_NETWORK = r"tried to reach the real address 127\.0\.0\.1:\d+\. .* use etcd_cluster"


@pytest.fixture
def addresses():
    """Three addresses of the program's real cluster, which nothing may connect to."""
    with ExitStack() as stack:
        listeners = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(3)]
        yield [f"127.0.0.1:{one.getsockname()[1]}" for one in listeners]
        for listener in listeners:
            listener.setblocking(False)
            with pytest.raises(BlockingIOError):
                listener.accept()


def now():
    return asyncio.get_running_loop().time()


@pytest.mark.parametrize("form", ["plain", "environment", "https", "login", "json", "auto", "proxy"])
def test_a_programs_own_connect_reaches_the_cluster(form, addresses, monkeypatch):
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", addresses[0])
    monkeypatch.setenv("HTTPS_PROXY", f"http://{addresses[1]}")
    etcd = AioVirtualEtcd(1, auth=form == "login")
    endpoints, options = {
        "plain": (f"http://{addresses[0]}", {}),
        "environment": (None, {}),
        "https": (f"https://{addresses[0]}", {"tls": Tls(ca="only/in/production.pem")}),
        "login": (f"http://root:root-password@{addresses[0]}", {}),
        "json": (f"https://{addresses[0]}", {"transport": "json"}),
        "auto": (addresses, {"transport": "auto"}),
        "proxy": (addresses[0], {"use_proxy": True}),
    }[form]

    async def main():
        async with etcd.connect() as ours, ours.watch("k") as watch, aio.connect(endpoints, **options) as theirs:
            await theirs.put("k", "v")
            return (await anext(watch)).value

    assert etcd.run(main) == b"v"


async def test_each_address_keeps_its_own_member(virtual_etcd_aio, addresses):
    answers = []
    for address in [*addresses, addresses[1], virtual_etcd_aio.endpoints[2]]:
        async with aio.connect(address) as client:
            answers.append((await client.get("k")).header.member_id)
    assert answers == [virtual_etcd_aio.member(number).id for number in (0, 1, 2, 1, 2)]


async def test_requests_take_virtual_time_and_leases_expire_on_the_loops_clock(virtual_etcd_aio):
    async with virtual_etcd_aio.connect() as client, client.watch("k") as watch:
        began = now()
        await client.put("k", "v", ttl=5)
        assert 0 < now() - began < 0.1
        await anext(watch)
        await anext(watch)
        assert 5 <= now() - began < 6


@pytest.mark.etcd(size=1)
@pytest.mark.parametrize("is_calling", [False, True])
async def test_a_lost_lock_interrupts_its_block(virtual_etcd_aio, is_calling):
    async def hold():
        async with client.lock("job", ttl=3):
            await virtual_etcd_aio.pause(0)
            await (client.get("k") if is_calling else asyncio.Event().wait())

    async with virtual_etcd_aio.connect() as client:
        began = now()
        with pytest.raises(LeaseLost):
            await hold()
        assert now() - began < 6
        await virtual_etcd_aio.resume(0)


@pytest.mark.etcd(size=1)
async def test_a_call_in_a_block_that_is_still_exiting_waits_for_the_simulation(virtual_etcd_aio):
    """The real client blocks its thread for this moment, which here would stop the cluster too."""

    @asynccontextmanager
    async def failing_slowly():
        with trio.move_on_after(1):
            yield
        await trio.sleep(1)
        raise KeyError

    async def hold():
        # The client's own blocks without a lease exit too quickly.
        async with virtual_etcd_aio._running().hold(failing_slowly()):
            with suppress(asyncio.CancelledError):
                await asyncio.Event().wait()
            await virtual_etcd_aio.leader()

    with pytest.raises(KeyError):
        await hold()


@pytest.mark.etcd(size=1)
async def test_a_test_may_close_its_client_under_its_tasks(virtual_etcd_aio):
    async def hold():
        async with client.lock("job"):
            await asyncio.Event().wait()

    async def follow():
        async with client.watch("k") as watch:
            await anext(watch)

    async def poll():
        while True:
            await client.get("k")

    async with virtual_etcd_aio.connect() as client:
        tasks = [asyncio.create_task(one()) for one in (hold, follow, poll, client.queue("q").get)]
        await asyncio.sleep(0.2)
    await asyncio.sleep(0.2)
    assert all(task.done() for task in tasks)
    with pytest.raises(RuntimeError, match="this client is closed"):
        await client.get("k")
    with pytest.raises(RuntimeError, match="this client is closed"):
        client.runner.thread.run_soon(print)


async def test_faults_and_their_errors_reach_the_test(virtual_etcd_aio, caplog):
    etcd = virtual_etcd_aio
    caplog.set_level(logging.INFO, "trioetcd.client")
    async with etcd.connect(old := await etcd.leader(), (old + 1) % 3) as client:
        await client.put("k", "v")
        await etcd.kill(old)
        assert await etcd.leader() != old
        assert await client.get_value("k") == b"v"
    assert f"kill  member=m{old}" in etcd.logs()
    assert f"connected to {etcd.endpoints[old]}" in caplog.text
    with pytest.raises(IndexError, match="from 0 to 2"):
        await etcd.kill(3)
    await etcd.start(old)
    await etcd.in_trio(etcd.cluster.add_member)
    assert len(etcd.endpoints) == 4


@pytest.mark.etcd(size=1)
async def test_random_faults_is_a_block_that_passes_errors_on(virtual_etcd_aio):
    with pytest.raises(KeyError):
        async with virtual_etcd_aio.random_faults("cut_connections"):
            raise KeyError
    with pytest.raises(ValueError, match="'flood'"):
        async with virtual_etcd_aio.random_faults("flood"):
            pass
    with pytest.warns(RuntimeWarning, match=r"never entered.*async with .*random_faults\(\.\.\.\)"):
        virtual_etcd_aio.random_faults()


def test_it_has_every_method_of_virtual_etcd_with_the_same_parameters():
    def describe(kind):
        members = {name: one for name, one in vars(kind).items() if not name.startswith("_")}
        return {name: callable(one) and [*inspect.signature(one).parameters.values()] for name, one in members.items()}

    ours, theirs = describe(AioVirtualEtcd), describe(VirtualEtcd)
    del ours["run"], ours["in_trio"], ours["spawn"], theirs["running"]
    assert ours == theirs


# -- other clients


def use_blocking(address):
    with blocking.connect(address) as client:
        client.get("k")


async def use_async(connect, address):
    async with connect(address) as client:
        await client.get("k")


@pytest.mark.parametrize("kind", ["blocking", "blocking in a thread", "asyncio in a thread", "trio in a thread"])
def test_a_client_on_real_time_fails_the_run_even_if_the_program_catches_errors(kind, addresses):
    async def main():
        with suppress(Exception):
            if kind == "blocking":
                use_blocking(addresses)
            elif kind == "blocking in a thread":
                await asyncio.to_thread(use_blocking, addresses)
            elif kind == "asyncio in a thread":
                await asyncio.to_thread(asyncio.run, use_async(aio.connect, addresses))
            else:
                await asyncio.to_thread(trio.run, use_async, connect, addresses)

    with pytest.raises(RuntimeError, match=REAL_NETWORK):
        AioVirtualEtcd(1).run(main)


def test_a_call_of_an_earlier_client_is_refused_without_harming_it(etcd, monkeypatch):
    async def call():
        client.put("k", "v")

    monkeypatch.setattr("trioetcd.testing.offline.MEMORY_SERVER_PORTS", set())  # it stands for a real cluster
    with etcd.connect() as client, client.lock("job", ttl=600) as lock:
        with pytest.raises(RuntimeError, match=REAL_NETWORK):
            AioVirtualEtcd(1).run(call)
        assert client.txn(compare=[lock.guard]).succeeded
        assert client.get_value("k") is None


def test_a_blocking_client_that_is_only_opened_is_not_refused(addresses):
    async def main():
        with blocking.connect(addresses):
            return await use_async(aio.connect, addresses) is None

    assert AioVirtualEtcd(1).run(main)


def test_a_simulated_client_is_refused_in_another_thread():
    async def main():
        async with etcd.connect() as client:
            await asyncio.to_thread(asyncio.run, client.get("k"))

    with pytest.raises(RuntimeError, match="called from another thread"):
        (etcd := AioVirtualEtcd(1)).run(main)


def test_an_embedded_member_is_refused(tmp_path):
    async def main():
        async with embed(tmp_path / "data"):
            pass

    with pytest.raises(RuntimeError, match=r"embedded member needs real threads and files; use `aio\.connect`"):
        AioVirtualEtcd(1).run(main)
    assert not (tmp_path / "data").exists()


def test_the_trio_client_names_the_asyncio_client(addresses):
    with pytest.raises(RuntimeError, match=r"trioetcd\.client\.aio is for asyncio"):
        AioVirtualEtcd(1).run(lambda: use_async(connect, addresses))


# -- the run


def test_the_seed_decides_the_random_module_and_a_run_leaves_nothing_behind():
    async def main():
        return random.random()

    state = random.getstate()
    first, again, other = (AioVirtualEtcd(1, seed=seed).run(main) for seed in (1, 1, 2))
    assert first == again != other
    assert random.getstate() == state
    assert (simulation.ACTIVE, "connect" in vars(socket.socket), trio.lowlevel.in_trio_run()) == ([], False, False)


def test_the_time_limit_ends_a_program_that_holds_a_lock():
    async def main():
        async with etcd.connect() as client, client.lock("job"):
            await asyncio.Event().wait()

    with pytest.raises(TimeoutError, match=r"(?s)still running after 2 virtual seconds.*await asyncio\.Event"):
        (etcd := AioVirtualEtcd(1)).run(main, seconds=2)


def test_a_cluster_that_cannot_start_raises_its_error(monkeypatch):
    monkeypatch.delattr(MemoryCluster, "wait_leader")
    with pytest.raises(AttributeError, match="wait_leader"):
        AioVirtualEtcd(1).run(lambda: asyncio.sleep(0))
    assert not trio.lowlevel.in_trio_run()


def test_misuse_of_run_is_explained():
    etcd = AioVirtualEtcd(1)
    for use in (lambda: etcd.endpoints, etcd.connect, lambda: etcd.member(0)):
        with pytest.raises(RuntimeError, match="runs only during its test"):
            use()
    with pytest.raises(TypeError, match=r"as in `run\(main\)`"):
        etcd.run(coroutine := asyncio.sleep(0))
    etcd.run(lambda: coroutine)
    with pytest.raises(RuntimeError, match="has already run"):
        etcd.run(lambda: asyncio.sleep(0))
