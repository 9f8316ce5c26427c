"""The cost of many sessions to three members, and how many sessions are lost when the leader is killed.

Each session is a `concurrency.Session` of etcd's Go client with a TTL of 10 s. It has its own connection, without TLS,
which moves to another member when its member is down. CPU use includes the members' idle work. The generator needs
about as much CPU as a cluster, so losses mean little unless the load average stays below the number of cores.
"""

import math
import os
import statistics
import time
from collections.abc import Callable, Iterable
from contextlib import closing
from typing import Any, NamedTuple

from bench.clusters import cluster
from bench.go_generator import GoGenerator
from bench.measure import BenchError, precise_cpu_seconds, status_bytes
from bench.options import Options
from bench.tables import Figures, number_text, table
from tests.harness.calls import call, status, wait_leader
from tests.harness.certificates import Certificates
from tests.harness.servers import Server

SESSIONS = (1_000, 3_000)
RENEWAL_SECONDS = 3.5
SETTLE_SECONDS = 2.0
AFTER_KILL_SECONDS = 16.0
"""Long enough for an election and a whole TTL."""

ROWS: dict[str, tuple[str, Callable[[Iterable[float]], float]]] = {
    "rate": ("Renewals per second", statistics.median),
    "leader_percent": ("Leader's CPU, % of a core", statistics.median),
    "follower_percent": ("Each follower's CPU, % of a core", statistics.median),
    "leader_us": ("Leader's CPU per renewal, µs", statistics.median),
    "cluster_us": ("Cluster's CPU per renewal, µs", statistics.median),
    "rss_mb": ("Largest member's RSS, MB", statistics.median),
    "gap_seconds": ("Longest gap between renewals, s", max),
    "kill_gap_seconds": ("Longest gap after the kill, s", max),
    "elections": ("Elections before the kill", sum),
    "lost_opening": ("Sessions lost while opening", sum),
    "lost_steady": ("Sessions lost in the steady state", sum),
    "lost_kill": ("Sessions lost after the kill", sum),
    "leases_lost": ("Leases missing at the end", sum),
    "generator_percent": ("Generator's CPU, % of a core", statistics.median),
    "load": ("Load average", max),
}
"""Each figure's label, and how its rounds are combined. A median would hide a loss."""


class Counts(NamedTuple):
    """The renewals in one interval, the longest time between two of a session, and all sessions lost so far."""

    renewals: int
    gap_seconds: float
    lost: int


def measure(options: Options) -> dict[str, Any]:
    seconds = math.ceil(options.seconds / RENEWAL_SECONDS) * RENEWAL_SECONDS  # every session renews equally often
    samples: dict[int, dict[str, list[Figures]]] = {}
    for count in sorted({max(1, round(count * options.scale)) for count in SESSIONS}):
        samples[count] = {kind: [] for kind in options.kinds}
        for number in range(options.rounds):
            for kind in options.kinds[::-1] if number % 2 else options.kinds:
                samples[count][kind].append(figures := _run_round(kind, count, seconds))
                print(f"round {number + 1}  {kind:8}  {count} sessions  {figures}", flush=True)
    return {"settings": {"members": 3, "rounds": options.rounds, "seconds": seconds}, "samples": samples}


def _run_round(kind: str, count: int, seconds: float) -> Figures:
    with cluster(kind, 3) as (leader, servers):
        folder, first_term = leader.directory, _term(leader)
        certificates = Certificates(folder)  # the generator requires them, but ignores them for http:// URLs
        generator = GoGenerator(servers, certificates, objects=1, seconds=seconds, log_path=folder / "sessions.log")
        with closing(generator):
            opening = _observe(generator, SETTLE_SECONDS, new_sessions=count)
            steady, costs = _measure_costs(generator, servers, seconds)
            leader = wait_leader(servers)
            elections = _term(leader) - first_term
            leader.kill()
            after_kill = _observe(generator, AFTER_KILL_SECONDS)
            successor = wait_leader([server for server in servers if server is not leader])
            leases = call(successor, "/v3/lease/leases", {}).get("leases", ())
    return costs | {
        "gap_seconds": steady.gap_seconds,
        "kill_gap_seconds": after_kill.gap_seconds,
        "elections": elections,
        "lost_opening": opening.lost,
        "lost_steady": steady.lost - opening.lost,
        "lost_kill": after_kill.lost - steady.lost,
        "leases_lost": count - len(leases),
        "load": os.getloadavg()[0],
    }


def _measure_costs(generator: GoGenerator, servers: list[Server], seconds: float) -> tuple[Counts, Figures]:
    leader = wait_leader(servers)
    before = {process.pid: precise_cpu_seconds(process.pid) for process in (generator, *servers)}
    began = time.monotonic()
    counts = _observe(generator, seconds)
    took = time.monotonic() - began
    cores = {pid: (precise_cpu_seconds(pid) - earlier) / took for pid, earlier in before.items()}
    if not counts.renewals:
        raise BenchError(f"no session was renewed in {seconds:g} s, and {counts.lost} were lost")
    rate = counts.renewals / took
    return counts, {
        "rate": rate,
        "leader_percent": 100 * cores[leader.pid],
        "follower_percent": 100 * statistics.mean(cores[server.pid] for server in servers if server is not leader),
        "leader_us": 1e6 * cores[leader.pid] / rate,
        "cluster_us": 1e6 * sum(cores[server.pid] for server in servers) / rate,
        "rss_mb": max(status_bytes(server.pid, "VmRSS") for server in servers) / 1e6,
        "generator_percent": 100 * cores[generator.pid],
    }


def _observe(generator: GoGenerator, seconds: float, *, new_sessions: int = 0) -> Counts:
    generator.exchange(f"sessions {new_sessions}")
    time.sleep(seconds)
    return Counts(**generator.exchange("run"))


def _term(server: Server) -> int:
    return int(status(server)["raftTerm"])


def page(result: dict[str, Any]) -> str:
    tables = []
    for count, servers in result["samples"].items():
        rows = [
            (label, *(number_text(combine(figures[name] for figures in rounds)) for rounds in servers.values()))
            for name, (label, combine) in ROWS.items()
        ]
        tables.append(table((f"{int(count):,} sessions", *servers), rows))
    return "\n\n".join(tables)
