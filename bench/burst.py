"""The memory that a member keeps after a burst: a million keys are written, deleted and compacted."""

import tempfile
import time
from pathlib import Path
from random import Random
from typing import Any

import trio

from bench.clusters import server_of
from bench.measure import BenchError, status_bytes
from bench.options import Options
from bench.tables import side_by_side
from tests.harness.servers import Server, cluster_of, running
from trioetcd import client as etcd

KEYS = 1_000_000
VALUE_BYTES = 256
KEYS_PER_TXN = 100
WRITERS = 4
IDLE_SECONDS = 60.0
"""`--scale` multiplies both the keys and this wait."""
_PREFIX = "/registry/events/default/"


def measure(options: Options) -> dict[str, Any]:
    keys = max(1, int(KEYS * options.scale) // KEYS_PER_TXN) * KEYS_PER_TXN
    idle_seconds, found = IDLE_SECONDS * options.scale, {}
    for kind in options.kinds:
        with tempfile.TemporaryDirectory(prefix=f"bench-{kind}-") as directory:
            (member,) = cluster_of(server_of(kind), Path(directory), count=1)
            with running(member):
                found[kind] = trio.run(_run, member, keys, idle_seconds)
    return {"settings": {"keys": keys, "value bytes": VALUE_BYTES, "idle seconds": idle_seconds}, "members": found}


async def _run(member: Server, keys: int, idle_seconds: float) -> dict[str, float]:
    figures: dict[str, float] = {}

    def record(name: str) -> None:
        figures[name] = status_bytes(member.pid, "RssAnon") / 1e6
        print(f"{member.kind:12}{name:10}{figures[name]:.0f} MB", flush=True)

    async with etcd.connect([member.client_url]) as client:
        record("start")
        await _write(client, keys)
        record("loaded")
        deletion = await client.delete(_PREFIX, prefix=True)
        if deletion.deleted != keys:
            raise BenchError(f"{member.kind} deleted {deletion.deleted} of {keys} keys")
        written = await client.put("/after", "")  # a compaction keeps the tombstones of its own revision
        await client.compact(written.header.revision, physical=True)
        record("compacted")
        figures["slowest_read"] = 1e3 * await _slowest_read_seconds(client, idle_seconds)
        record("idle")
    return figures


async def _write(client: etcd.Client, keys: int) -> None:
    starts, random = iter(range(0, keys, KEYS_PER_TXN)), Random(1)

    async def write() -> None:
        for start in starts:
            names = (f"{_PREFIX}event-{number:09}" for number in range(start, start + KEYS_PER_TXN))
            await client.txn(success=[etcd.put_op(name, random.randbytes(VALUE_BYTES)) for name in names])

    async with trio.open_nursery() as nursery:
        for _ in range(WRITERS):
            nursery.start_soon(write)


async def _slowest_read_seconds(client: etcd.Client, seconds: float) -> float:
    """Read a key a hundred times per second, which shows whether releasing the memory pauses the member."""
    slowest, ends_at = 0.0, time.monotonic() + seconds
    while (started := time.monotonic()) < ends_at:
        await client.get("/after")
        slowest = max(slowest, time.monotonic() - started)
        await trio.sleep(0.01)
    return slowest


ROWS = (
    ("anonymous memory at the start, MB", "start", "{:.0f}"),
    ("with all keys, MB", "loaded", "{:.0f}"),
    ("after deleting and compacting them, MB", "compacted", "{:.0f}"),
    ("after the idle time, MB", "idle", "{:.0f}"),
    ("slowest read during the idle time, ms", "slowest_read", "{:.0f}"),
)


def page(results: dict[str, Any]) -> str:
    return side_by_side(ROWS, results["members"])
