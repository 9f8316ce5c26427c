"""The guarantees of the recipes and of watches, for the Trio, asyncio and blocking clients."""

# ruff: noqa: PT012 # the exception is raised on leaving a block

import asyncio
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from tests.client.flavors import FLAVORS, Flavor, for_each_client
from tests.harness.servers import lone_member, running
from trioetcd import client as trio_api
from trioetcd.api import messages as m
from trioetcd.client import LeaseLost, aio, blocking, put_op
from trioetcd.testing.server import MemoryServer
from trioetcd.testing.virtual import VirtualEtcd

HOLDERS = {
    "lock": lambda client: client.lock("name", ttl=60),
    "read_lock": lambda client: client.read_lock("name", ttl=60),
    "campaign": lambda client: client.election("name").campaign(ttl=60),
    "barrier": lambda client: client.barrier("name").hold(ttl=60),
    "work": lambda client: client.queue("app/queue").work(ttl=60),
}


@pytest.fixture
def etcd() -> Iterator[MemoryServer]:
    with MemoryServer() as server:
        yield server


async def keys(client: Any) -> list[bytes]:
    return [pair.key for pair in (await client.get("", prefix=True)).kvs]


def add_app_user(root: blocking.Client, access: m.PermissionType) -> None:
    root.call(m.AuthRoleAddRequest(name="app"))
    permission = m.Permission(permType=access, key=b"app/", range_end=b"app0")
    root.call(m.AuthRoleGrantPermissionRequest(name="app", perm=permission))
    root.call(m.AuthUserAddRequest(name="app", password="secret"))
    root.call(m.AuthUserGrantRoleRequest(user="app", role="app"))


# -- transactions


def audit_with_trio(endpoints: list[str]) -> list[bytes]:
    async def audit(txn: trio_api.Transaction) -> list[bytes]:
        async def read(key: str) -> None:
            values.append(await txn.get(key))

        values = []
        async with trio.open_nursery() as nursery:
            for key in "ab":
                nursery.start_soon(read, key)
        return values

    async def main() -> list[bytes]:
        async with trio_api.connect(endpoints) as client:
            return await client.transact(audit)

    return trio.run(main)


def audit_with_asyncio(endpoints: list[str]) -> list[bytes]:
    async def audit(txn: aio.Transaction) -> list[bytes]:
        async with asyncio.TaskGroup() as group:
            reads = [group.create_task(txn.get(key)) for key in "ab"]
        return [read.result() for read in reads]

    async def main() -> list[bytes]:
        async with aio.connect(endpoints) as client:
            return await client.transact(audit)

    return asyncio.run(main())


def audit_with_threads(endpoints: list[str]) -> list[bytes]:
    with blocking.connect(endpoints) as client, ThreadPoolExecutor() as pool:
        return client.transact(lambda txn: [*pool.map(txn.get, "ab")])


@pytest.mark.parametrize("compacts", [False, True], ids=["write", "write-and-compaction"])
@pytest.mark.parametrize("audit", [audit_with_trio, audit_with_asyncio, audit_with_threads], ids=list(FLAVORS))
def test_concurrent_reads_inside_an_stm_transaction_see_the_same_revision(
    etcd: MemoryServer, monkeypatch: pytest.MonkeyPatch, audit: Callable[[list[str]], list[bytes]], compacts: bool
) -> None:
    get = trio_api.Client.get
    started, changed = [], trio.Event()

    async def get_around_a_write(client: trio_api.Client, key: bytes, **options: Any) -> m.RangeResponse:
        """Change both keys after the first read, before any other read is sent."""
        started.append(key)
        if len(started) > 1:
            await changed.wait()
            return await get(client, key, **options)
        await trio.sleep(0.1)  # for the other read to start
        found = await get(client, key, **options)
        written = await client.txn(success=[put_op("a", "new"), put_op("b", "new")])
        if compacts:
            await client.compact(written.header.revision)
        changed.set()
        return found

    with etcd.connect() as client:
        client.txn(success=[put_op("a", "old"), put_op("b", "old")])
    monkeypatch.setattr(trio_api.Client, "get", get_around_a_write)
    assert audit(etcd.endpoints) == [b"new" if compacts else b"old"] * 2


# -- queues


@pytest.mark.parametrize("method", ["get", "work"])
@for_each_client
async def test_a_queue_ignores_unrelated_keys_under_its_prefix(flavor: Flavor, etcd: MemoryServer, method: str) -> None:
    async def take(client: Any) -> bytes:
        if method == "get":
            return await client.queue("jobs").get()
        async with client.queue("jobs").work() as item:
            return item

    async with flavor.connect(etcd.endpoints) as client, client.lease(60, lease_id=1 << 62) as lease:
        await client.put(f"jobs/{lease.id:x}", "the key of a lock looks like an item", lease=lease)
        async with client.election("jobs/scheduler").campaign("leader"):
            await client.put("jobs/config", "setting")
            await client.queue("jobs/failed").put("nested")
            others = await keys(client)
            await client.queue("jobs").put("ours")
            await client.put("jobs/1700000000000000000", "from the Go client")
            assert [await take(client), await take(client)] == [b"ours", b"from the Go client"]
            with pytest.raises(TimeoutError):
                await flavor.within(0.2, client, take)
            assert await keys(client) == others


@for_each_client
async def test_a_queue_needs_permission_only_for_its_own_prefix(flavor: Flavor) -> None:
    with MemoryServer(auth=True) as etcd, etcd.connect() as root:
        add_app_user(root, m.PermissionType.READWRITE)
        async with flavor.connect(etcd.endpoints, credentials=("app", "secret")) as client:
            queue = client.queue("app/jobs")
            for item in "1234":
                await queue.put(item)
            with root.queue("app/jobs").work() as first:
                async with queue.work() as second:
                    assert (first, second) == (b"1", b"2")
                    assert root.queue("app/jobs").get() == b"3"
                    assert await queue.get() == b"4"
                    with pytest.raises(TimeoutError):
                        await flavor.within(0.2, client, lambda client: client.queue("app/jobs").get())
            with pytest.raises(trio_api.PermissionDenied, match="b'app/' and b'__app/'"):
                await client.queue("app").get()
        assert root.get("", prefix=True).count == 0


@for_each_client
async def test_a_namespaced_client_skips_a_queue_item_claimed_outside_the_namespace(
    flavor: Flavor, etcd: MemoryServer
) -> None:
    async with flavor.connect(etcd.endpoints) as client:
        queue = client.queue("app/jobs")
        await queue.put("claimed")
        await queue.put("free")
        async with queue.work():
            assert await client.namespace("app/").queue("jobs").get() == b"free"


@for_each_client
async def test_a_worker_does_not_delete_a_queue_item_claimed_by_another_worker(
    flavor: Flavor, etcd: MemoryServer
) -> None:
    async with flavor.connect(etcd.endpoints) as client, client.lease(60) as other:
        await client.queue("jobs").put("item")
        with pytest.raises(LeaseLost):
            async with client.queue("jobs").work():
                (claim,) = (await client.get("__jobs/", prefix=True)).kvs
                await client.put(claim.key, lease=other.id)
        assert (await client.get("jobs/", prefix=True)).count == 1


# -- holders


@pytest.mark.parametrize("compacts", [False, True], ids=["deleted", "deleted-and-compacted"])
@pytest.mark.parametrize("holder", HOLDERS)
@for_each_client
async def test_deleting_a_leased_lock_election_or_queue_key_raises_a_lease_lost_error_in_the_holder(
    flavor: Flavor, etcd: MemoryServer, holder: str, compacts: bool
) -> None:
    async with flavor.connect(etcd.endpoints) as client:
        await client.queue("app/queue").put("item")
        with etcd.connect() as other, pytest.raises(LeaseLost, match="was deleted"):
            async with HOLDERS[holder](client):
                for pair in other.get("", prefix=True).kvs:
                    if pair.lease:
                        other.delete(pair.key)
                if compacts:
                    other.compact(other.put("unrelated").header.revision)
                await flavor.within(10, client, lambda client: client.queue("empty").get())
        assert (await client.leases()).leases == []


@pytest.mark.parametrize(
    ("held", "wanted"), [("lock", "lock"), ("read_lock", "write_lock"), ("write_lock", "read_lock")]
)
@pytest.mark.parametrize("timeout", [0, 0.1])
@for_each_client
async def test_a_lock_timeout_limits_acquisition_but_not_how_long_the_lock_is_held(
    flavor: Flavor, etcd: MemoryServer, held: str, wanted: str, timeout: float
) -> None:
    async with flavor.connect(etcd.endpoints) as client:
        async with getattr(client, held)("name", timeout=timeout) as lock:
            for _ in range(2):  # together, these outlast the holder's own timeout
                with pytest.raises(trio_api.LockTimeout, match="name"):
                    async with getattr(client, wanted)("name", timeout=timeout):
                        pytest.fail("the lock was acquired twice")
            assert await keys(client) == [lock.key]
        async with getattr(client, wanted)("name", timeout=timeout) as lock:
            assert await keys(client) == [lock.key]


@pytest.mark.parametrize("timeout", [-1, float("nan")])
@for_each_client
async def test_an_invalid_lock_timeout_is_rejected(flavor: Flavor, etcd: MemoryServer, timeout: float) -> None:
    async with flavor.connect(etcd.endpoints) as client:
        with pytest.raises(ValueError, match="timeout must be"):
            async with client.lock("name", timeout=timeout):
                pass


async def test_locking_during_an_outage_raises_an_unavailable_error_instead_of_a_lock_timeout(
    autojump_clock: MockClock,
) -> None:
    async with VirtualEtcd(1).running() as etcd, etcd.connect() as client:
        await client.put("connected")
        await etcd.pause(0)
        started_at = trio.current_time()
        with pytest.raises(trio_api.Unavailable, match="did not respond in time"):
            async with client.lock("name", timeout=1):
                pytest.fail("the lock was acquired without a server")
        assert 6 <= trio.current_time() - started_at < 7


# -- registrations


@for_each_client
async def test_a_service_registration_needs_only_write_permission(flavor: Flavor) -> None:
    with MemoryServer(auth=True) as etcd, etcd.connect() as root:
        add_app_user(root, m.PermissionType.WRITE)
        async with flavor.connect(etcd.endpoints, credentials=("app", "secret")) as client:
            async with client.register("app/service", "up"):
                with pytest.raises(trio_api.PermissionDenied):  # the registration's watch is rejected meanwhile
                    async with client.watch("app/service"):
                        pass
                assert root.get_value("app/service") == b"up"
            assert root.get_value("app/service") is None


@for_each_client
async def test_a_service_registration_is_restored_after_another_instance_deletes_the_key(
    flavor: Flavor, etcd: MemoryServer
) -> None:
    async def next_change(watch: Any) -> bytes | None:
        event = await anext(watch)
        return None if event.is_delete else event.value

    async def run(client: Any) -> list[bytes | None]:
        async with client.watch("service") as watch, client.register("service", "first"):
            async with client.register("service", "second"):
                pass
            changes = [await next_change(watch) for _ in range(4)]
            await client.delete("service")
            return changes + [await next_change(watch) for _ in range(2)]

    async with flavor.connect(etcd.endpoints) as client:
        assert await flavor.within(10, client, run) == [b"first", b"second", None, b"first", None, b"first"]
        assert await keys(client) == []


# -- watches


@pytest.mark.parametrize("wire", ["grpc", "json"])
@for_each_client
async def test_an_idle_watch_survives_a_compaction_and_a_restart(flavor: Flavor, etcd: MemoryServer, wire: str) -> None:
    async with flavor.connect(etcd.endpoints, transport=wire) as client, client.watch("quiet") as watch:
        await client.put("quiet", "before")
        assert (await anext(watch)).value == b"before"
        for _ in range(3):
            await client.put("busy")
        etcd.compact()
        await client.get("busy")  # the progress notification arrives no later than this response
        etcd.kill(0)
        etcd.start(0)
        with etcd.connect() as other:
            other.put("quiet", "after")
        assert [event.value for event in (await watch.next_response()).events] == [b"after"]


@pytest.mark.process
def test_progress_notifications_from_etcd_let_an_idle_watch_resume_after_a_compaction(tmp_path: Path) -> None:
    server = lone_member("newest-etcd", tmp_path, extra=["--watch-progress-notify-interval=100ms"])
    with running(server), blocking.connect([server.client_url]) as client, client.watch("quiet") as watch:
        for _ in range(3):
            revision = client.put("busy").header.revision
        client.compact(revision)
        with client.watch("other", progress_notify=True) as other:
            for _ in range(2):  # a full interval passes between them
                other.next_response()
        server.kill()
        server.spawn()
        server.wait_ready()
        with blocking.connect([server.client_url]) as writer:
            writer.put("quiet", "after")
        assert next(watch).value == b"after"
