"""The registry of benchmarks, in report order."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from bench import (
    capacity,
    catch_up,
    clients,
    durability,
    fixtures,
    grpc,
    keys,
    layers,
    rewrite,
    scale,
    standby,
    stress,
    waits,
    workloads,
)
from bench.load import LOADS, measure_members
from bench.options import Options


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
    Benchmark("stress", "a bystander's latency and errors during failures and overload", stress.measure, stress.page),
    Benchmark("growth", "`workloads` at ten times the objects", workloads.measure_growth, workloads.page),
    Benchmark(
        "load",
        "JSON API on one member: puts, ranges, transactions, leases",
        partial(measure_members, "load"),
        LOADS["load"].page,
    ),
    Benchmark("three", "JSON API on three members, through the leader", LOADS["three"].measure, LOADS["three"].page),
    Benchmark("watch", "JSON watches: fan-out, latency, many watchers", LOADS["watch"].measure, LOADS["watch"].page),
    Benchmark("large", "JSON API with large values", LOADS["large"].measure, LOADS["large"].page),
    Benchmark(
        "neighbours",
        "JSON API with a busy process on every CPU",
        partial(measure_members, "neighbours"),
        LOADS["neighbours"].page,
    ),
    Benchmark(
        "quota",
        "JSON API with a quota of half a CPU per member",
        partial(measure_members, "quota"),
        LOADS["quota"].page,
    ),
    Benchmark("auth", "JSON API with authentication, as a non-root user", LOADS["auth"].measure, LOADS["auth"].page),
    Benchmark("grpc", "gRPC with etcd's own benchmark tool", grpc.measure, grpc.page),
    Benchmark("clients", "the client library compared with other Python clients", clients.measure, clients.page),
    Benchmark("fixtures", "the pytest fixtures compared with three etcd processes", fixtures.measure, fixtures.page),
    Benchmark("keys", "many keys: memory, startup time, disk use", keys.measure, keys.page),
    Benchmark("rewrite", "rewriting and compacting: bytes written, disk use, pauses", rewrite.measure, rewrite.page),
    Benchmark("capacity", "one large member: restart, compaction, a new follower", capacity.measure, capacity.page),
    Benchmark("scale", "cost per lease, watcher and key", scale.measure, scale.page),
    Benchmark("waits", "latency of other clients during one large request", waits.measure, waits.page),
    Benchmark("catch-up", "time for a restarted follower to catch up", catch_up.measure, catch_up.page),
    Benchmark("standby", "lag of a standby of etcd, and the write pause at promotion", standby.measure, standby.page),
    Benchmark("layers", "CPU time per operation, by layer", layers.measure, layers.page),
    Benchmark("durability", "survival of acknowledged writes after crashes", durability.measure, durability.page),
)


def find_benchmark(name: str) -> Benchmark:
    return next(benchmark for benchmark in BENCHMARKS if benchmark.name == name)
