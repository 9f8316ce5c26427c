"""The piece `clients`: the library beside other Python clients, on the same server.

Each client has a process of its own with 64 callers, which send their next call when the last was answered: tasks where
the client has a loop, threads elsewhere. Clients take turns, so that the machine's speed is the same for all.

Where Go is, etcd's own client takes part, all callers on one connection as in the others: it tells where a server is
the limit.
"""

from __future__ import annotations

import json
import os
import statistics
import subprocess
import sys
from typing import Any, Final

from bench import grpc
from bench.callers import CLIENTS, KEY
from bench.clusters import cluster
from bench.lines import table
from bench.measure import BenchError, percentile, with_servers
from bench.options import Options
from tests.harness.installs import python_etcd3
from tests.harness.programs import program
from tests.harness.servers import Server

CALLERS: Final = 64
CALLS: Final = {"get": "range of one key, linearizable", "put": "put, 256-byte value"}
OURS: Final = "trioetcd"
GO: Final = "etcd's in Go"
GO_CALLS: Final = {
    "get": grpc.Workload(what=CALLS["get"], command=("range", KEY)),
    "put": grpc.Workload(
        what=CALLS["put"], command=("put", f"--key-size={len(KEY)}", "--val-size=256", "--key-space-size=1")
    ),
}


def measure(options: Options) -> dict[str, Any]:
    """Every client and call on one member of each server."""
    told: dict[str, Any] = {
        "settings": {"seconds": options.seconds, "rounds": options.rounds, "callers": CALLERS},
        "servers": {},
    }
    for kind in options.kinds:
        names = (*CLIENTS, GO) if has_go() else tuple(CLIENTS)
        samples: dict[str, dict[str, list[dict[str, float]]]] = {call: {name: [] for name in names} for call in CALLS}
        with cluster(kind, 1, filled=False) as (server, _):
            for _ in range(options.rounds):
                for call in CALLS:
                    for name in names:
                        samples[call][name].append(
                            run_go(server, call, options.seconds)
                            if name == GO
                            else run(name, call, options.seconds, port=server.client_port, pid=server.pid)
                        )
        told["servers"][kind] = {
            call: {name: _medians(runs) for name, runs in clients.items()} for call, clients in samples.items()
        }
    return told


def _medians(runs: list[dict[str, float]]) -> dict[str, float]:
    return {figure: statistics.median(one[figure] for one in runs) for figure in runs[0]}


def run(name: str, call: str, seconds: float, *, port: int, pid: int) -> dict[str, float]:
    """One client for so many seconds, after a short warm-up; the server has this port and pid."""
    environment = dict(os.environ)
    if name == "etcd3":  # the code that it brings is older than protobuf 4, which runs it in Python alone
        environment |= {"PYTHONPATH": str(python_etcd3()), "PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": "python"}
    asked = (name, port, call, CALLERS, seconds, pid)
    command = [sys.executable, "-m", "bench.callers", *map(str, asked)]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60, check=False)
    if done.returncode:
        raise BenchError(f"the client {name} failed:\n{done.stderr[-2000:]}")
    told = json.loads(done.stdout)
    answered = sorted(told["seconds"])
    if not answered:
        raise BenchError(f"the client {name} got no answer in {seconds} s")
    return {
        "rate": len(answered) / seconds,
        "p50_ms": percentile(answered, 0.5) * 1e3,
        "p99_ms": percentile(answered, 0.99) * 1e3,
        "client_cores": told["cpu_seconds"] / seconds,
        "server_cores": told["server_cpu_seconds"] / seconds,
    }


def has_go() -> bool:
    """Whether etcd's client can be built."""
    try:
        program("benchmark")
    except FileNotFoundError:
        return False
    return True


def run_go(server: Server, call: str, seconds: float) -> dict[str, float]:
    """Run the client in Go, after a short warm-up that tells how many calls fill the time."""
    workload = GO_CALLS[call]
    warm = grpc.run(server, workload, clients=CALLERS, connections=1, total=5_000)
    total = int(warm.rate * seconds) + 1
    sample = with_servers([server.pid], lambda: grpc.run(server, workload, clients=CALLERS, connections=1, total=total))
    return {
        "rate": sample.rate,
        "p50_ms": sample.p50 / 1e3,
        "p99_ms": sample.p99 / 1e3,
        "client_cores": sample.generator_cores,
        "server_cores": sample.server_cores,
    }


def page(told: dict[str, Any]) -> str:
    """A row for each client on each server."""
    columns = ("server", "call", "client", "calls/s", "p50/p99 ms", "cores of client + server", "ours is faster by")
    rows = []
    for kind, calls in told["servers"].items():
        for call, clients in calls.items():
            for name, figures in clients.items():
                times = "" if name == OURS else f"{clients[OURS]['rate'] / figures['rate']:.1f}"
                latency = f"{figures['p50_ms']:.1f}/{figures['p99_ms']:.1f}"
                cores = f"{figures['client_cores']:.2f} + {figures['server_cores']:.2f}"
                rows.append((kind, call, name, f"{figures['rate']:,.0f}", latency, cores, times))
    meanings = "; ".join(f"{call}: {what}" for call, what in CALLS.items())
    threads = "etcd3 and etcd3gw call from threads"
    go = f"{GO} is no library of Python: it tells where the server is the limit"
    return f"{table(columns, rows)}\n\n{meanings}. {threads}. {go}."
