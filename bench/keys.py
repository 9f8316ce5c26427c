"""Measures the memory use, disk use and startup time of a member with many keys."""

from __future__ import annotations

import random
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from bench import generator
from bench.clusters import server_of
from bench.lines import table
from bench.measure import BenchError, Usage, disk_bytes
from bench.options import Options
from bench.requests import VALUE_BYTES, b64, http_request, present_key
from tests.harness.calls import call, wait_for
from tests.harness.servers import Server, lone_member, running

KEYS_PER_TRANSACTION = 8  # A million keys become 125,000 entries: enough for a snapshot and a log after it.
READY_SECONDS_MAX = 120.0
SETTLE_SECONDS = 2.0

ROWS = (
    ("time to write the keys, s", "fill_seconds", "{:.1f}"),
    ("CPU per key written, µs", "fill_cpu_us", "{:.1f}"),
    ("RSS after writing, MB", "filled_mb", "{:,.0f}"),
    ("of which anonymous, MB", "filled_private_mb", "{:,.0f}"),
    ("startup after a graceful stop, s", "start_seconds", "{:.2f}"),
    ("startup CPU, s", "start_cpu", "{:.2f}"),
    ("startup after kill -9, s", "restart_seconds", "{:.2f}"),
    ("startup CPU, s", "restart_cpu", "{:.2f}"),
    ("RSS after a restart, MB", "started_mb", "{:,.0f}"),
    ("of which anonymous, MB", "started_private_mb", "{:,.0f}"),
    ("RSS per key after a restart, bytes", "bytes_per_key", "{:,.0f}"),
    ("disk use, MB", "disk_mb", "{:,.0f}"),
    ("of which WAL, MB", "log_mb", "{:,.0f}"),
    ("of which database and snapshots, MB", "database_mb", "{:,.0f}"),
)


def measure(options: Options) -> dict[str, Any]:
    """Measure each server once, because these figures vary little."""
    return {
        "settings": {"keys": options.keys, "value bytes": VALUE_BYTES, "keys per transaction": KEYS_PER_TRANSACTION},
        "members": {kind: measure_member(kind, options) for kind in options.kinds},
    }


def measure_member(kind: str, options: Options) -> dict[str, float]:
    """Populate one member, then restart it after a graceful stop and after a kill."""
    with tempfile.TemporaryDirectory(prefix=f"bench-{kind}-") as directory:
        server = lone_member(server_of(kind), Path(directory))
        with running(server):
            empty = Usage.of(server.pid)
            found = fill(server, options.keys)
            server.stop()
            found |= sizes(server)
            found |= start("start", server, options.keys)
            server.kill()
            found |= start("restart", server, options.keys)
            found |= memory("started", server)
            found["bytes_per_key"] = (found["started_mb"] - empty.resident_bytes / 1e6) * 1e6 / options.keys
    print(f"{kind:8}  " + ", ".join(f"{name} {value:,.2f}" for name, value in found.items()), flush=True)
    return found


def fill(server: Server, keys: int) -> dict[str, float]:
    before = Usage.of(server.pid)
    seconds = generator.send_all(server.address, transactions(keys), connections=64)
    used = Usage.of(server.pid).cpu_seconds - before.cpu_seconds
    time.sleep(SETTLE_SECONDS)
    return {"fill_seconds": seconds, "fill_cpu_us": used / keys * 1e6} | memory("filled", server)


def transactions(keys: int) -> Iterator[bytes]:
    """Yield transactions that write all keys with incompressible values."""
    rng = random.Random(0)
    for first in range(0, keys, KEYS_PER_TRANSACTION):
        numbers = range(first, min(keys, first + KEYS_PER_TRANSACTION))
        puts = [{"key": b64(present_key(number)), "value": b64(rng.randbytes(VALUE_BYTES))} for number in numbers]
        yield http_request("/v3/kv/txn", {"success": [{"request_put": each} for each in puts]})


def start(what: str, server: Server, keys: int) -> dict[str, float]:
    """Start the member and measure wall and CPU time until it serves a linearizable count of all keys."""
    began = time.monotonic()
    server.spawn()
    server.wait_ready(READY_SECONDS_MAX)
    count = wait_for(lambda: _count(server), "a response after the restart", seconds_max=READY_SECONDS_MAX)
    seconds = time.monotonic() - began
    if count != keys:
        raise BenchError(f"{server.kind} has {count} keys after a restart, expected {keys}")
    return {f"{what}_seconds": seconds, f"{what}_cpu": Usage.of(server.pid).cpu_seconds}


def _count(server: Server) -> int | None:
    everything = {"key": b64(b"\0"), "range_end": b64(b"\0"), "count_only": True}
    return int(call(server, "/v3/kv/range", everything, seconds_max=READY_SECONDS_MAX).get("count", 0))


def memory(what: str, server: Server) -> dict[str, float]:
    used = Usage.of(server.pid)
    return {f"{what}_mb": used.resident_bytes / 1e6, f"{what}_private_mb": used.private_bytes / 1e6}


def sizes(server: Server) -> dict[str, float]:
    total = disk_bytes(server.data_dir)
    log = sum(disk_bytes(path) for path in server.data_dir.rglob("wal") if path.is_dir())
    return {"disk_mb": total / 1e6, "log_mb": log / 1e6, "database_mb": (total - log) / 1e6}


def page(results: dict[str, Any]) -> str:
    return side_by_side(ROWS, results["members"]) + (
        "\n\nRSS after a restart is the fairest comparison, because etcd maps its database file and Go releases freed"
        "\nmemory lazily."
    )


def side_by_side(rows: tuple[tuple[str, str, str], ...], members: dict[str, dict[str, float]]) -> str:
    """Format a table with one column per server and their ratio. Each row is (label, figure name, format)."""
    cells = []
    for what, name, text in rows:
        values = [members[kind][name] for kind in members]
        both = len(values) == 2 and bool(values[0])
        ratio = f"{values[1] / values[0]:.2f}" if both else "-"
        cells.append((what, *(text.format(value) for value in values), ratio))
    return table(("", *members, "trioetcd / etcd"), cells)
