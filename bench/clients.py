"""Compares trioetcd's client library with other Python clients on the same server.

Each client runs in its own process with 64 closed-loop callers: tasks for async clients, threads for the others. If Go
is installed, etcd's Go client also runs, on one connection, to show the server's limit. The servers then have
the large revisions of an old store, which etcd cannot restore without etcdutl.

A second table compares the CPU time of scans and watches in our three clients and in aetcd. A third shows what
the queue and the lock cost the server, and a fourth what large reads do. If `--servers` names a release or a revision,
`client_versions` runs instead.
"""

import json
import os
import statistics
import subprocess
import sys
from typing import Any, Final

import trio

from bench import client_versions, grpc, large_reads, readers, recipes
from bench.callers import CLIENTS, KEY
from bench.clusters import KINDS, cluster
from bench.measure import BenchError, percentile, with_servers
from bench.options import Options
from bench.readers import CALLERS, READERS, Job
from bench.tables import table
from tests.harness.installs import python_etcd3
from tests.harness.programs import program
from tests.harness.servers import Server
from tests.harness.tiers import Unavailable

CALLS: Final = {"get": "range of one key, linearizable", "put": "put, 256-byte value"}
OURS: Final = "trioetcd"
GO: Final = "Go clientv3"
GO_CALLS: Final = {
    "get": ("range", KEY),
    "put": ("put", f"--key-size={len(KEY)}", "--val-size=256", "--key-space-size=1"),
}
ITEMS: Final = 30_000
READS: Final = {
    "scan": f"{ITEMS:,} keys with 100-byte values",
    "history": "a watch that replays their writes",
    "live": f"a watch that follows {ITEMS // 10:,} puts from {CALLERS} callers",
}


def measure(options: Options) -> dict[str, Any]:
    if set(options.kinds) - set(KINDS):
        versions = [*dict.fromkeys([*(kind for kind in options.kinds if kind != "etcd"), OURS])]
        with cluster(OURS, 1, is_old=True) as (server, _):
            settings = {"items": ITEMS, "seconds": options.seconds / options.turns, "turns": options.turns}
            samples = client_versions.measure(versions, port=server.client_port, pid=server.pid, **settings)
        return {"settings": settings, "versions": samples}
    return _compare_libraries(options)


def _compare_libraries(options: Options) -> dict[str, Any]:
    results: dict[str, Any] = {
        "settings": {"seconds": options.seconds, "rounds": options.rounds, "callers": CALLERS},
        "servers": {},
        "reads": {},
        "recipes": {},
        "large_reads": {},
    }
    for kind in options.kinds:
        names = (*CLIENTS, GO) if has_go() else tuple(CLIENTS)
        samples: dict[str, dict[str, list[dict[str, float]]]] = {call: {name: [] for name in names} for call in CALLS}
        with cluster(kind, 1, is_old=has_go()) as (server, _):
            for _ in range(options.rounds):
                for call in CALLS:
                    for name in names:
                        samples[call][name].append(
                            run_go(server, call, options.seconds)
                            if name == GO
                            else run(name, call, options.seconds, port=server.client_port, pid=server.pid)
                        )
            results["reads"][kind] = measure_reads(server.client_port, items=ITEMS, rounds=options.rounds)
        with cluster(kind, 1) as (server, _):
            results["recipes"][kind] = recipes.measure(server.client_url, server.pid)
        with cluster(kind, 1) as (server, _):
            results["large_reads"][kind] = trio.run(large_reads.measure, server.client_port, server.pid)
        results["servers"][kind] = {
            call: {name: _medians(runs) for name, runs in clients.items()} for call, clients in samples.items()
        }
    return results


def _medians(runs: list[dict[str, float]]) -> dict[str, float]:
    return {figure: statistics.median(one[figure] for one in runs) for figure in runs[0]}


def run(name: str, call: str, seconds: float, *, port: int, pid: int) -> dict[str, float]:
    """Measure one client after a short warm-up. `port` and `pid` identify the server."""
    environment = dict(os.environ)
    if name == "etcd3":  # Its generated code predates protobuf 4 and needs the pure-Python implementation.
        environment |= {"PYTHONPATH": str(python_etcd3()), "PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": "python"}
    arguments = (name, port, call, CALLERS, seconds, pid)
    command = [sys.executable, "-m", "bench.callers", *map(str, arguments)]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60, check=False)
    if done.returncode:
        raise BenchError(f"the client {name} failed:\n{done.stderr[-2000:]}")
    results = json.loads(done.stdout)
    answered = sorted(results["seconds"])
    if not answered:
        raise BenchError(f"the client {name} got no response in {seconds} s")
    return {
        "rate": len(answered) / seconds,
        "p50_ms": percentile(answered, 0.5) * 1e3,
        "p99_ms": percentile(answered, 0.99) * 1e3,
        "client_cores": results["cpu_seconds"] / seconds,
        "server_cores": results["server_cpu_seconds"] / seconds,
    }


def measure_reads(port: int, *, items: int, rounds: int) -> dict[str, dict[str, float]]:
    """Return the median CPU seconds of each client for each of `READS`."""
    stored = Job(port, b"stored/", items, 0)
    first_revision = trio.run(readers.store, stored)
    jobs = {"scan": stored, "history": stored._replace(revision=first_revision)}
    samples: dict[str, dict[str, list[float]]] = {read: {name: [] for name in READERS} for read in READS}
    for number in range(rounds):
        for name in READERS:
            for read, job in jobs.items():
                samples[read][name].append(readers.run(name, job))
            live = Job(port, f"live/{number}/{name}/".encode(), items // 10, trio.run(readers.next_revision, stored))
            samples["live"][name].append(readers.run(name, live, is_live=True))
    return {read: {name: statistics.median(runs) for name, runs in names.items()} for read, names in samples.items()}


def has_go() -> bool:
    try:
        program("benchmark")
    except Unavailable:
        return False
    return True


def run_go(server: Server, call: str, seconds: float) -> dict[str, float]:
    """Measure the Go client. The warm-up estimates how many calls fit into `seconds`."""
    workload = GO_CALLS[call]
    warm = grpc.run(server, workload, clients=CALLERS, total=5_000)
    total = int(warm.rate * seconds) + 1
    sample = with_servers([server.pid], lambda: grpc.run(server, workload, clients=CALLERS, total=total))
    return {
        "rate": sample.rate,
        "p50_ms": sample.p50 / 1e3,
        "p99_ms": sample.p99 / 1e3,
        "client_cores": sample.generator_cores,
        "server_cores": sample.server_cores,
    }


def page(results: dict[str, Any]) -> str:
    if "versions" in results:
        return client_versions.page(results["versions"])
    columns = ("server", "call", "client", "calls/s", "p50/p99 ms", "cores of client + server", "trioetcd speedup")
    rows = []
    for kind, calls in results["servers"].items():
        for call, clients in calls.items():
            for name, figures in clients.items():
                times = "" if name == OURS else f"{clients[OURS]['rate'] / figures['rate']:.1f}"
                latency = f"{figures['p50_ms']:.1f}/{figures['p99_ms']:.1f}"
                cores = f"{figures['client_cores']:.2f} + {figures['server_cores']:.2f}"
                rows.append((kind, call, name, f"{figures['rate']:,.0f}", latency, cores, times))
    meanings = "; ".join(f"{call}: {what}" for call, what in CALLS.items())
    threads = "etcd3 and etcd3gw call from threads"
    go = f"{GO} is included to show the server's limit"
    calls_page = f"{table(columns, rows)}\n\n{meanings}. {threads}. {go}."
    costs = [recipes.page(results.get("recipes", {})), large_reads.page(results.get("large_reads", {}))]
    return "\n\n".join([calls_page, _reads_page(results["reads"]), *costs])


def _reads_page(servers: dict[str, dict[str, dict[str, float]]]) -> str:
    rows = [
        (kind, read, *(f"{seconds:.2f} ({seconds / clients['Trio']:.1f})" for seconds in clients.values()))
        for kind, reads in servers.items()
        for read, clients in reads.items()
    ]
    meanings = "; ".join(f"{read}: {what}" for read, what in READS.items())
    return f"{table(('server', 'read', *READERS), rows)}\n\nClient CPU seconds, and their ratio to Trio's. {meanings}."
