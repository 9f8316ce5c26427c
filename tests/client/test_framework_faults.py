"""The programs of docs/FRAMEWORKS.md and examples/ keep their promises after faults, and on a used store."""

import re
import runpy
import sys
from contextlib import nullcontext
from functools import partial
from textwrap import dedent
from types import ModuleType, SimpleNamespace

import pytest
import trio
from celery.signals import task_retry
from fastapi.testclient import TestClient

from tests.harness.servers import REPOSITORY
from trioetcd.client import decode_value
from trioetcd.client.recipes.locks import key_queue
from trioetcd.testing import cluster as cluster_module
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.server import MemoryServer
from trioetcd.testing.simulation import simulate
from trioetcd.testing.virtual import VirtualEtcd

PAGE = (REPOSITORY / "docs/FRAMEWORKS.md").read_text()
FILES = dict(re.findall(r"^```python frameworks\n# (\S+)\n(.*?)^```$", PAGE, re.MULTILINE | re.DOTALL))


def load(name):
    module = ModuleType(name.removesuffix(".py").replace("/", "."))
    exec(FILES[name], vars(module))
    return module


@pytest.fixture
def etcd():
    with MemoryServer() as server:
        yield server


@pytest.fixture
def client(etcd):
    with etcd.connect() as client:
        yield client


@pytest.fixture
def run_report(etcd, client, monkeypatch):
    """Run the Celery task with its retries. Their delays pass on the cluster's clock."""
    monkeypatch.setitem(sys.modules, "shop", SimpleNamespace(cluster=SimpleNamespace(client=client)))
    tasks = load("shop/tasks.py")

    def wait(reason, **_):
        etcd.advance(reason.when)

    task_retry.connect(wait)
    yield lambda day: tasks.report.apply([day]).state
    task_retry.disconnect(wait)


def test_a_report_whose_lease_ends_before_its_write_is_retried(run_report, etcd, client, monkeypatch):
    txn, delays = type(client).txn, [60]

    def expire_first(self, **request):
        if delays:
            etcd.advance(delays.pop())
        return txn(self, **request)

    monkeypatch.setattr(key_queue, "abandon_if_deleted", lambda *_, **__: nullcontext())  # the holder notices too late
    monkeypatch.setattr(type(client), "txn", expire_first)
    assert (run_report("monday"), client.get_value("reports/monday")) == ("SUCCESS", b"done")


def test_a_report_outlasts_the_lock_of_a_killed_worker(run_report, client):
    lease = client.lease_grant(10)  # nobody renews it
    client.put(f"locks/report-monday/{lease.ID:x}", lease=lease)
    assert (run_report("monday"), client.get_value("reports/monday")) == ("SUCCESS", b"done")


def test_a_report_is_written_after_a_lost_response_and_again_on_a_compacted_store(run_report, etcd, client):
    for _ in range(2):
        client.delete("reports/monday")
        etcd.compact()
        etcd.lose_response()
        assert (run_report("monday"), client.get_value("reports/monday")) == ("SUCCESS", b"done")


def test_the_fastapi_service_starts_again_on_a_compacted_store(etcd, client, monkeypatch):
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", etcd.endpoints[0])
    monkeypatch.setattr("logging.basicConfig", lambda **_: None)
    for key in ("cleanup/notes", "locks/order-7/notes", "locks/order-70", "configuration"):
        client.put(key, b"\xff")
    for greeting in ("Hi", "Hey"):
        client.put("config/greeting", greeting)
        client.delete("orders/7")
        client.delete("cleaned-by")
        etcd.compact()
        with client.watch("cleaned-by") as watch, TestClient(load("service.py").app) as http:
            next(watch)
            assert http.get("/greeting").json() == greeting
            assert http.post("/orders/7/ship").status_code == 200
            assert client.get_value("orders/7") == b"shipped"


@pytest.mark.parametrize("seed", range(2))
def test_the_scheduler_numbers_its_jobs_without_gaps_through_faults_and_a_restart(seed):
    example = SimpleNamespace(**runpy.run_path(str(REPOSITORY / "examples/scheduler.py")))

    async def outage(etcd):
        await etcd.kill(0)
        await trio.sleep(45)  # longer than the lease, and than the client's retries
        await etcd.start(0)

    async def run():
        async with VirtualEtcd(1, seed=seed).running() as etcd, etcd.connect() as client:
            jobs = []
            for fault in (VirtualEtcd.lose_response, VirtualEtcd.compact, outage):
                async with etcd.connect() as own, trio.open_nursery() as nursery:
                    for name in ("first", "second"):
                        nursery.start_soon(example.run_scheduler, own, name)
                    await trio.sleep(2.5)
                    before = (await client.get("jobs/", prefix=True)).count
                    await fault(etcd)
                    await trio.sleep(15)
                    nursery.cancel_scope.cancel()
                jobs = (await client.get("jobs/", prefix=True)).kvs
                assert len(jobs) > before + 5
            return jobs

    jobs = simulate(run, seed=seed)
    assert [(decode_value(job, example.Job).number, job.version) for job in jobs] == [
        (number + 1, 1) for number in range(len(jobs))
    ]


@pytest.mark.parametrize("seed", range(4))
def test_the_example_of_a_memory_cluster_passes(seed):
    names = {"MemoryCluster": partial(MemoryCluster, seed=seed)}
    exec(dedent(cluster_module.__doc__.split("\n\n")[1]), names)
    simulate(names["test_a_leader_is_replaced"], None, seed=seed)
