"""The registry of benchmarks, in report order."""

from collections.abc import Callable
from typing import Any, NamedTuple

from bench import (
    burst,
    capacity,
    clients,
    commands,
    fixtures,
    load,
    maintenance,
    restore,
    rewrite,
    sessions,
    standby,
    stress,
    virtual_time,
    workloads,
)
from bench.distance import report as distance
from bench.floods import report as floods
from bench.libraries import report as libraries
from bench.lists import report as lists
from bench.options import Options
from bench.shapes import report as shapes
from bench.work import report as work


class Benchmark(NamedTuple):
    """A benchmark: `measure` returns JSON-compatible results, and `page` formats them as Markdown."""

    name: str
    what: str
    measure: Callable[[Options], dict[str, Any]]
    page: Callable[[dict[str, Any]], str]


BENCHMARKS = (
    Benchmark(
        "workloads", "Kubernetes, registry and lock traffic over gRPC with TLS", workloads.measure, workloads.page
    ),
    Benchmark("lists", "reading a prefix, in several sizes and ways", lists.measure, lists.page),
    Benchmark("shapes", "CPU time of sorted ranges, TimeToLive, snapshots and more", shapes.measure, shapes.page),
    Benchmark("work", "bytecodes and system calls per request, counted instead of timed", work.measure, work.page),
    Benchmark("stress", "a bystander's latency and errors during failures and overload", stress.measure, stress.page),
    Benchmark("flood-rates", "the `heavy` floods of `stress`, each alone", stress.measure_rates, floods.rates_page),
    Benchmark("sessions", "CPU time of many sessions, and losses at a failover", sessions.measure, sessions.page),
    Benchmark("distance", "round trips across regions, and a narrow link", distance.measure, distance.page),
    Benchmark("growth", "`workloads` at ten times the objects", workloads.measure_growth, workloads.page),
    Benchmark("clients", "the client library compared with other Python clients", clients.measure, clients.page),
    Benchmark(
        "libraries", "CPU time of calls and jobs, compared with aetcd, rq and arq", libraries.measure, libraries.page
    ),
    Benchmark("commands", "`get` and restores, compared with etcdctl and etcdutl", commands.measure, commands.page),
    Benchmark("fixtures", "the pytest fixtures compared with three etcd processes", fixtures.measure, fixtures.page),
    Benchmark("virtual-time", "CPU time of advancing a virtual hour or day", virtual_time.measure, virtual_time.page),
    Benchmark("rewrite", "rewriting and compacting: bytes written, disk use, pauses", rewrite.measure, rewrite.page),
    Benchmark("capacity", "one large member: restart, compaction, a new follower", capacity.measure, capacity.page),
    Benchmark(
        "maintenance", "a large store: snapshot, hash and a follower's catch-up", maintenance.measure, maintenance.page
    ),
    Benchmark("burst", "memory after a million keys are deleted and compacted", burst.measure, burst.page),
    Benchmark("standby", "lag of a standby of etcd, and the write pause at promotion", standby.measure, standby.page),
    Benchmark("restore", "restoring a continuous backup from a slow S3 server", restore.measure, restore.page),
    Benchmark("browse", "`backup list` and `backup log` on a week of backups", restore.measure_browsing, restore.page),
    Benchmark("load", "puts, ranges and transactions through the JSON API", load.measure, load.page),
)


def find_benchmark(name: str) -> Benchmark:
    return next(benchmark for benchmark in BENCHMARKS if benchmark.name == name)
