"""The pytest fixtures compared with three etcd processes: time to start, and duration of a failover test."""

import statistics
import time
from collections.abc import Callable
from typing import Any

from bench.clusters import cluster
from bench.options import Options
from bench.tables import table
from tests.harness.calls import wait_leader
from trioetcd.client import blocking
from trioetcd.testing.server import MemoryServer
from trioetcd.testing.simulation import simulate
from trioetcd.testing.virtual import VirtualEtcd

RUNS_PER_ROUND = 5
FAST_ELECTIONS = ("--heartbeat-interval=20", "--election-timeout=200")  # the same as `etcd_cluster`

Lap = Callable[[], None]


def measure(options: Options) -> dict[str, Any]:
    setups = {"virtual_etcd": _virtual, "etcd_cluster": _threaded}
    if "etcd" in options.kinds:
        setups["three etcd processes"] = _processes
    runs: dict[str, list[dict[str, float]]] = {name: [] for name in setups}
    for seed in range(options.rounds * RUNS_PER_ROUND):
        for name, setup in setups.items():
            runs[name].append(_time(setup, seed))
    return {"settings": {"members": 3, "runs": options.rounds * RUNS_PER_ROUND}, "runs": runs}


def _time(setup: Callable[[int, Lap], None], seed: int) -> dict[str, float]:
    laps = [time.perf_counter()]
    setup(seed, lambda: laps.append(time.perf_counter()))
    began, started, failed_over = laps
    return {"start": started - began, "failover": failed_over - started, "total": time.perf_counter() - began}


def _virtual(seed: int, lap: Lap) -> None:
    async def test() -> None:
        async with VirtualEtcd(3, seed=seed).running() as etcd:
            lap()
            async with etcd.connect() as client:
                await client.put("before", "1")
                await etcd.kill(await etcd.leader())
                await etcd.leader()
                assert await client.get_value("before") == b"1"
                await client.put("after", "1")
            lap()

    simulate(test, seed=seed)


def _threaded(seed: int, lap: Lap) -> None:
    with MemoryServer(3, seed=seed) as etcd:
        _fail_over(etcd.endpoints, lambda: etcd.kill(etcd.leader()), etcd.leader, lap)


def _processes(seed: int, lap: Lap) -> None:
    with cluster("etcd", 3, extra=FAST_ELECTIONS) as (leader, servers):
        survivors = [server for server in servers if server is not leader]
        endpoints = [f"http://127.0.0.1:{server.client_port}" for server in servers]
        _fail_over(endpoints, leader.kill, lambda: wait_leader(survivors), lap)
        for server in survivors:
            server.kill()  # a fixture has no reason to wait for a graceful shutdown


def _fail_over(endpoints: list[str], kill_leader: Callable[[], object], wait: Callable[[], object], lap: Lap) -> None:
    lap()
    with blocking.connect(endpoints) as client:
        client.put("before", "1")
        kill_leader()
        wait()
        assert client.get_value("before") == b"1"
        client.put("after", "1")
    lap()


def page(results: dict[str, Any]) -> str:
    rows = [
        (name, *(_summary([run[part] for run in runs]) for part in ("start", "failover", "total")))
        for name, runs in results["runs"].items()
    ]
    return table(("cluster", "start, ms", "failover test, ms", "total with teardown, ms"), rows) + (
        "\n\nMedians and ranges, excluding the one-time import of the server. The test writes a key, kills the leader, "
        "waits for a new one, reads the key and writes again. `etcd_cluster` and etcd both use a 200 ms election "
        "timeout."
    )


def _summary(seconds: list[float]) -> str:
    """Include the range, because etcd's start time is bimodal and its median alone varies widely between runs."""
    return f"{statistics.median(seconds) * 1000:.0f} ({min(seconds) * 1000:.0f} to {max(seconds) * 1000:.0f})"
