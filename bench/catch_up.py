"""Measures how long a follower takes to catch up after downtime, from the log and from a snapshot."""

from __future__ import annotations

import random
import re
import time
from collections.abc import Sequence
from typing import Any

from bench import generator
from bench.clusters import cluster, server_of
from bench.keys import side_by_side
from bench.measure import BenchError, Usage
from bench.options import Options
from bench.requests import random_put
from tests.harness.calls import status, wait_for
from tests.harness.servers import Server
from tests.harness.wire import Connection

PUTS = 30_000
# Since 3.6, etcd retains only 5,000 entries by default. 3.5 lacks this flag and compacts at 100,000.
LONG_LOG = {"newest-etcd": ("--snapshot-catchup-entries=100000",)}
# trioetcd batches concurrent puts into one entry, so it needs lower thresholds.
SHORT_LOG = {
    "etcd": ("--snapshot-count=5000",),
    "trioetcd": ("--snapshot-count=100", "--experimental-snapshot-catchup-entries=20"),
}
RECEIVED = re.compile(rb"^etcd_network_snapshot_receive_success\{.*\} ([0-9.e+]+)$", re.MULTILINE)
CATCH_UP_SECONDS_MAX = 60.0


def measure(options: Options) -> dict[str, Any]:
    puts = max(1, int(PUTS * options.scale))
    found = {}
    for kind in options.kinds:
        ways = {"log": LONG_LOG.get(server_of(kind), ()), "snapshot": SHORT_LOG[kind]}
        found[kind] = {
            f"{way}_{name}": value
            for way, flags in ways.items()
            for name, value in measure_catch_up(kind, puts, way, flags).items()
        }
        print(f"{kind:8}  {found[kind]}", flush=True)
    return {"settings": {"members": 3, "puts while down": puts}, "members": found}


def measure_catch_up(kind: str, puts: int, way: str, flags: Sequence[str]) -> dict[str, float]:
    """Kill a follower, write, and measure its restart. `way` is the expected method: "log" or "snapshot"."""
    with cluster(kind, 3, extra=flags) as (leader, servers):
        follower = next(server for server in servers if server is not leader)
        follower.kill()
        start_seconds = time_start(follower, leader)
        follower.kill()
        rng = random.Random(1)
        generator.send_all(leader.address, (random_put(rng) for _ in range(puts)), connections=64)
        seconds = time_start(follower, leader)
        used = Usage.of(follower.pid)
        if (way == "snapshot") != (snapshots_received(follower) > 0):
            raise BenchError(f"{kind}: the follower did not catch up from the {way}")
    return {
        "seconds": round(seconds, 3),
        "start_seconds": round(start_seconds, 3),
        "cpu": used.cpu_seconds,
    }


def time_start(follower: Server, leader: Server) -> float:
    """Start the follower and return the seconds until it reaches the leader's applied index."""
    target = int(status(leader)["raftAppliedIndex"])
    began = time.monotonic()
    follower.spawn()
    follower.wait_ready()
    wait_for(lambda: _has_applied(follower, target), "the follower to catch up", seconds_max=CATCH_UP_SECONDS_MAX)
    return time.monotonic() - began


def snapshots_received(server: Server) -> float:
    with Connection(server.address) as connection:
        return sum(float(count) for count in RECEIVED.findall(connection.request("GET", "/metrics").body))


def _has_applied(server: Server, index: int) -> bool | None:
    return int(status(server).get("raftAppliedIndex", 0)) >= index or None


ROWS = (
    ("restart with no missed writes, s", "log_start_seconds", "{:.2f}"),
    ("restart and catch up from the log, s", "log_seconds", "{:.2f}"),
    ("follower CPU, s", "log_cpu", "{:.2f}"),
    ("restart and catch up from a snapshot, s", "snapshot_seconds", "{:.2f}"),
    ("follower CPU, s", "snapshot_cpu", "{:.2f}"),
)


def page(results: dict[str, Any]) -> str:
    return f"{side_by_side(ROWS, results['members'])}\n\nTimes include process startup."
