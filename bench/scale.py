"""Measures the memory and CPU cost of many leases, keys and watchers on one member, and their effect on puts."""

from __future__ import annotations

import random
import re
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from typing import Any

from bench import generator
from bench.clusters import cluster
from bench.json_workloads import workload_of
from bench.keys import side_by_side
from bench.load import Load, Runner
from bench.measure import Measurement, Usage
from bench.options import Options
from bench.requests import VALUE_BYTES, b64, http_request, large_put, lease_grant
from bench.streams import FanOut
from tests.harness.servers import Server
from tests.harness.wire import Connection

LEASES = KEYS = 100_000
WATCHERS = 10_000
WATCHERS_PER_STREAM = 100
STREAMS = 1_000  # Each has one watcher, as with most clients.
OVERWRITES, OVERWRITE_BYTES = 40_000, 4096
SETTLE_SECONDS = 1.0
IDLE_SECONDS = 3.0
COLLECTS = {"etcd": ("--enable-pprof",)}
LIVE = re.compile(rb"^go_memstats_(?:heap_alloc|stack_inuse)_bytes ([0-9.e+]+)$", re.MULTILINE)
FIRST_LEASE = 1_000_000  # Higher than the IDs that `requests.fill` uses.


def measure(options: Options) -> dict[str, Any]:
    leases, keys, watchers, streams = (
        max(WATCHERS_PER_STREAM, int(count * options.scale)) for count in (LEASES, KEYS, WATCHERS, STREAMS)
    )
    found = {}
    for kind in options.kinds:
        with cluster(kind, 1, extra=COLLECTS.get(kind, ())) as (server, _):
            scale = Scale(server, options)
            if kind != "etcd":
                generator.send_all(server.address, _overwrites(), connections=16)
            scale.load("before")
            scale.step("lease", leases, _send(server, _leases(leases)))
            scale.step("key", keys, _send(server, _keys(keys, leases)))
            with closing(FanOut(server.address)) as shared, closing(FanOut(server.address)) as single:
                scale.step("watcher", watchers, _watch(shared, watchers, watchers // WATCHERS_PER_STREAM))
                scale.step("stream", streams, _watch(single, streams, streams))
                scale.idle()
                scale.load("after")
            found[kind] = scale.found
            print(f"{kind:8}  " + ", ".join(f"{name} {value:,.2f}" for name, value in scale.found.items()), flush=True)
    settings = {"leases": leases, "leased keys": keys, "watchers": watchers, "watchers per stream": WATCHERS_PER_STREAM}
    return {"settings": settings | {"single-watcher streams": streams}, "members": found}


class Scale:
    """Populates one server in steps and collects the figures in `found`."""

    def __init__(self, server: Server, options: Options) -> None:
        self.found: dict[str, float] = {}
        self._server = server
        self._runner = Runner(Load(groups=()), options)

    def step(self, name: str, count: int, work: Callable[[], object]) -> None:
        """Run `work`, which adds `count` items, and record the cost per item."""
        bytes_before, before = live_bytes(self._server), Usage.of(self._server.pid)
        work()
        time.sleep(SETTLE_SECONDS)
        after = Usage.of(self._server.pid)
        self.found[f"{name}_us"] = (after.cpu_seconds - before.cpu_seconds) / count * 1e6
        self.found[f"{name}_bytes"] = (live_bytes(self._server) - bytes_before) / count

    def idle(self) -> None:
        """Measure CPU use and memory without any requests."""
        before = Usage.of(self._server.pid)
        time.sleep(IDLE_SECONDS)
        after = Usage.of(self._server.pid)
        self.found["idle_share"] = (after.cpu_seconds - before.cpu_seconds) / IDLE_SECONDS
        self.found["resident_mb"] = after.resident_bytes / 1e6

    def load(self, when: str) -> None:
        """Measure puts and keep-alives at 64 connections."""
        for name, workload in (("put", "put"), ("keep_alive", "lease-keep-alive")):
            sample = self._runner.measure(workload_of(workload), self._server, [self._server], 64)
            self.found |= _figures(f"{name}_{when}", sample)


def live_bytes(server: Server) -> float:
    """Return trioetcd's anonymous memory, or etcd's live heap and stacks after a garbage collection.

    Go releases memory lazily, so etcd's RSS does not reflect the latest additions.
    """
    if server.kind == "trioetcd":
        return Usage.of(server.pid).private_bytes
    with Connection(server.address, seconds_max=30) as connection:
        connection.request("GET", "/debug/pprof/heap?gc=1")
        return sum(float(count) for count in LIVE.findall(connection.request("GET", "/metrics").body))


def _figures(name: str, sample: Measurement) -> dict[str, float]:
    return {
        f"{name}_rate": sample.rate,
        f"{name}_p50_ms": sample.p50 / 1e3,
        f"{name}_p99_ms": sample.p99 / 1e3,
        f"{name}_us": sample.server_cpu,
    }


def _send(server: Server, requests: Iterator[bytes]) -> Callable[[], object]:
    return partial(generator.send_all, server.address, requests, connections=64)


def _watch(fan_out: FanOut, watchers: int, streams: int) -> Callable[[], object]:
    return partial(fan_out.open_streams, [_key(number) for number in range(watchers)], streams, sampled=0)


def _key(number: int) -> bytes:
    return b"s%07d" % number


def _leases(count: int) -> Iterator[bytes]:
    return (lease_grant(FIRST_LEASE + number) for number in range(count))


def _overwrites() -> Iterator[bytes]:
    """Fill the bounded buffers (in-memory log, engine caches), so that their growth is not attributed to keys.

    This is skipped for etcd, which bounds its log by entry count and would free the large entries during a measurement.
    """
    rng = random.Random(0)
    return (large_put(OVERWRITE_BYTES, rng) for _ in range(OVERWRITES))


def _keys(count: int, leases: int) -> Iterator[bytes]:
    rng = random.Random(0)
    for number in range(count):
        value, lease = rng.randbytes(VALUE_BYTES), FIRST_LEASE + number % leases
        yield http_request("/v3/kv/put", {"key": b64(_key(number)), "value": b64(value), "lease": str(lease)})


EACH = (("lease", "per lease"), ("key", "per leased key"), ("watcher", "per watcher"), ("stream", "per stream"))
LOADS = (("put", "put, 64 connections"), ("keep_alive", "keep-alive, 64 connections"))
ROWS = (
    *((f"{what}: memory, bytes", f"{name}_bytes", "{:,.0f}") for name, what in EACH),
    *((f"{what}: CPU, µs", f"{name}_us", "{:,.0f}") for name, what in EACH),
    ("total RSS, MB", "resident_mb", "{:,.0f}"),
    ("idle CPU use", "idle_share", "{:.1%}"),
    *(
        (f"{what}, {when}: {figure}", f"{name}_{when}_{field}", text)
        for name, what in LOADS
        for figure, field, text in (
            ("/s", "rate", "{:,.0f}"),
            ("p50 ms", "p50_ms", "{:.2f}"),
            ("p99 ms", "p99_ms", "{:.2f}"),
            ("CPU, µs", "us", "{:,.0f}"),
        )
        for when in ("before", "after")
    ),
)


def page(results: dict[str, Any]) -> str:
    return side_by_side(ROWS, results["members"]) + (
        "\n\nMemory per item is the growth divided by the number of items: anonymous memory for trioetcd, and the live"
        "\nheap for etcd (its RSS is higher). Watchers share a stream in groups of 100; `per stream` is a stream"
        "\nwith one watcher. `before` and `after` show the same load before and after adding all items."
    )
