"""The `clients` and `libraries` benchmarks measure a client and add it to their reports."""

import os
from contextlib import nullcontext

import pytest
import trio

from bench import client_versions, clients, large_reads, readers, recipes
from bench.callers import CLIENTS
from bench.libraries import calls, jobs
from bench.libraries import report as libraries
from bench.measure import BenchError
from tests.harness.servers import lone_member, running
from trioetcd.testing.server import MemoryServer


def test_the_client_benchmark_reports_throughput_latency_and_cpu_use() -> None:
    with MemoryServer() as server:
        port = int(server.endpoints[0].rpartition(":")[2])
        figures = clients.run("trioetcd", "get", 0.2, port=port, pid=os.getpid())
    assert figures["rate"] > 50
    assert 0 < figures["p50_ms"] <= figures["p99_ms"]
    assert figures["client_cores"] > 0
    assert figures["server_cores"] > 0
    with pytest.raises(BenchError, match="the client nobody failed"):
        clients.run("nobody", "get", 0.2, port=port, pid=os.getpid())


def test_the_client_benchmark_times_scans_and_watches() -> None:
    with MemoryServer() as server:
        reads = clients.measure_reads(server.port, items=200, rounds=1)
    assert [*reads] == [*clients.READS]
    assert all(seconds > 0 for by_client in reads.values() for seconds in by_client.values())


def test_the_report_shows_the_speedup_over_other_client_libraries() -> None:
    figures = {"rate": 1000.0, "p50_ms": 1.0, "p99_ms": 2.0, "client_cores": 0.5, "server_cores": 1.0}
    by_client = {name: figures | {"rate": 3000.0 if name == clients.OURS else 1000.0} for name in CLIENTS}
    reads = {"etcd": {"scan": {"Trio": 0.2, "asyncio": 0.3, "blocking": 0.1, "aetcd": 0.2}}}
    page = " ".join(clients.page({"servers": {"etcd": {"get": by_client}}, "reads": reads}).split())
    assert "| etcd | scan | 0.20 (1.0) | 0.30 (1.5) | 0.10 (0.5) | 0.20 (1.0) |" in page
    assert "| etcd | get | trioetcd | 3,000 | 1.0/2.0 | 0.50 + 1.00 | |" in page
    assert "| etcd | get | aetcd | 1,000 | 1.0/2.0 | 0.50 + 1.00 | 3.0 |" in page


def test_the_client_benchmark_counts_the_transactions_of_queue_workers() -> None:
    with MemoryServer() as server:
        results = recipes.measure(server.endpoints[0], os.getpid(), sizes=(20, 100), items=10)
    assert results["queue, 1 busy workers"]["transactions"] == 2
    assert results["queue, 32 busy workers"]["transactions"] >= 2
    assert "| memory | queue, 100 waiting items | 2.00 |" in " ".join(recipes.page({"memory": results}).split())


def test_the_report_pairs_the_turns_of_two_client_versions() -> None:
    old, new = ([{"cpu_us": cpu} for cpu in turns] for turns in ((10.0, 20.0, 40.0), (5.0, 30.0, 32.0)))
    page = " ".join(clients.page({"versions": {"scan": {"0.5.0": old, client_versions.CURRENT: new}}}).split())
    assert "| scan | trioetcd | 30.0 | 0.80 (0.50 to 1.50) |" in page


async def test_the_client_benchmark_reports_what_large_reads_cost_the_server(tmp_path) -> None:
    with running(server := lone_member("trioetcd", tmp_path)):
        results = await large_reads.measure(server.client_port, server.pid, 200, (10, 50), 10)
    assert len(results) == 4
    assert all(seconds > 0 for seconds in results.values())
    page = clients.page({"servers": {}, "reads": {}, "large_reads": {"etcd": results}})
    assert "| etcd | scan of 200 keys |" in " ".join(page.split())


def test_the_library_benchmark_times_every_line_of_our_clients_and_queues() -> None:
    steps = []
    with MemoryServer() as server:
        job = readers.Job(server.port, b"stored/", 3, 0)
        job = job._replace(revision=trio.run(readers.store, job))
        for name in ("asyncio", "blocking"):
            figures = calls.CLIENTS[name][1](job)
            assert [line for line, cpu in figures.items() if cpu > 0] == [*calls.SINGLE, "range", "watch", "mirror"]
            jobs.QUEUES[name][1](server.port, 2, lambda step: nullcontext(steps.append(step)))
    assert steps == ["put", "work"] * 2


def test_the_library_report_pairs_the_turns_and_adds_the_cpu_time_of_client_and_server() -> None:
    samples = {
        "calls": {name: [{"get": 10.0}, {"get": 40.0}] for name in calls.CLIENTS} | {"aetcd": [{"get": 20.0}] * 2},
        "jobs": {name: [{"client": 500.0, "server": 500.0}] for name in jobs.QUEUES},
    }
    samples["jobs"]["arq"] = [{"client": 150.0, "server": 100.0}]
    page = " ".join(libraries.page(samples).split())
    assert "| 20 | 25 | 1.25 (0.50 to 2.00) | 1.25 (0.50 to 2.00) | 1.00 (1.00 to 1.00) |" in page
    assert "| arq | 4,000 | 150 | 100 |" in page
    assert "| asyncio / arq | 0.25 (0.25 to 0.25) |" in page
