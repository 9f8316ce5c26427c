"""Measures how long three members are leaderless and unable to write after `kill -9` of the leader."""

from __future__ import annotations

import statistics
import time
from collections.abc import Sequence
from typing import Any

from bench.clusters import cluster, leader_seen_by
from bench.lines import table
from bench.options import Options
from bench.requests import b64
from tests.harness.calls import call, wait_for, wait_leader
from tests.harness.servers import Server, ServerError

KILLS_PER_ROUND = 3
ELECTION_SECONDS_MAX = 15.0


def measure(options: Options) -> dict[str, Any]:
    found: dict[str, list[dict[str, float]]] = {kind: [] for kind in options.kinds}
    for number in range(options.rounds):
        for kind in options.kinds if number % 2 == 0 else reversed(options.kinds):
            with cluster(kind, 3) as (_, servers):
                for _ in range(KILLS_PER_ROUND):
                    times = kill_leader(servers)
                    found[kind].append(times)
                    print(f"round {number + 1}  {kind:8}  {times}", flush=True)
    settings = {"members": 3, "kills": options.rounds * KILLS_PER_ROUND, "heartbeat ms": 100, "election ms": 1000}
    return {"settings": settings, "kills": found}


def kill_leader(servers: Sequence[Server]) -> dict[str, float]:
    """Kill the leader, time the election and the first successful put, and restart the killed member."""
    leader = wait_leader(servers)
    survivors = [server for server in servers if server is not leader]
    deposed = leader_seen_by(leader)
    wait_for(lambda: all(leader_seen_by(one) == deposed for one in survivors) or None, "one leader", seconds_max=10)
    began = time.monotonic()
    leader.kill()
    wait_for(lambda: _follows_another(survivors, deposed), "a new leader", seconds_max=ELECTION_SECONDS_MAX)
    elected = time.monotonic() - began
    wait_for(lambda: _put(wait_leader(survivors)), "an acknowledged put", seconds_max=ELECTION_SECONDS_MAX)
    written = time.monotonic() - began
    leader.spawn()
    leader.wait_ready()
    return {"leader": round(elected, 3), "put": round(written, 3)}


def _follows_another(survivors: Sequence[Server], deposed: int) -> bool | None:
    return any(leader_seen_by(server) not in (0, deposed) for server in survivors) or None


def _put(server: Server) -> bool | None:
    try:
        call(server, "/v3/kv/put", {"key": b64(b"after"), "value": b64(b"the kill")})
    except (OSError, ServerError):  # Leadership is still changing. The caller retries.
        return None
    return True


def page(results: dict[str, Any]) -> str:
    rows = []
    for what, name in (
        ("until a new leader is elected, s", "leader"),
        ("until a put is acknowledged, s", "put"),
    ):
        for kind, kills in results["kills"].items():
            values = [kill[name] for kill in kills]
            figures = (statistics.median(values), min(values), max(values))
            rows.append((what, kind, *(f"{figure:.2f}" for figure in figures)))
    return table(("time from kill -9 of the leader", "server", "median", "min", "max"), rows) + (
        "\n\netcd waits for a randomized election timeout of 1 to 2 s. trioetcd does the same when a leader goes"
        "\nsilent, but campaigns early when the leader's address refuses connections."
    )
