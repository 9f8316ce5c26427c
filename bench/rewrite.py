"""Rounds of rewriting and compacting a store: bytes written, disk use, memory and pauses.

Each round overwrites a random tenth of the keys and then compacts. Nothing defragments. Ten rounds overwrite as many
bytes as the store holds, so they include one complete cycle of trioetcd's space reclamation. With `--soak-minutes`, the
rounds continue for that long under a quota that the live data fills to 70%.
"""

import itertools
import time
from collections.abc import Iterable, Sequence
from random import Random
from typing import Any

import trio

from bench.clusters import cluster
from bench.measure import BenchError, cpu_seconds, status_bytes, wait_until_idle, written_bytes
from bench.options import Options
from bench.tables import side_by_side
from tests.harness.calls import status
from tests.harness.servers import Server
from trioetcd import client as etcd

KEYS = 50_000
VALUE_BYTES = 8000
ROUNDS = 10
WRITERS = 32
SOAK_QUOTA_SHARE = 0.7
PROBE_SECONDS = 0.02
MIB = 1 << 20


def measure(options: Options) -> dict[str, Any]:
    keys, members = max(ROUNDS, int(KEYS * options.scale) // ROUNDS * ROUNDS), options.members or 3
    live_bytes = keys * VALUE_BYTES
    quota_bytes = int(live_bytes / SOAK_QUOTA_SHARE) if options.soak_minutes else max(4 * live_bytes, 2 << 30)
    found = {}
    for kind in options.kinds:
        with cluster(kind, members, extra=[f"--quota-backend-bytes={quota_bytes}"]) as (leader, servers):
            found[kind] = trio.run(_run, leader, servers, keys, 60 * (options.soak_minutes or 0))
        print(f"{kind:8}  {found[kind]}", flush=True)
    settings = {"members": members, "keys": keys, "value bytes": VALUE_BYTES, "quota MiB": quota_bytes // MIB}
    return {"settings": settings, "members": found}


async def _run(leader: Server, servers: Sequence[Server], keys: int, soak_seconds: float) -> dict[str, float]:
    random, pids = Random(1), [server.pid for server in servers]
    sizes, memory, latencies = [], [], [0.0]
    async with etcd.connect([leader.client_url]) as client:
        await _put_all(client, range(keys), random)
        await _settle(pids)
        written, cpu, deadline = written_bytes(pids), sum(map(cpu_seconds, pids)), time.monotonic() + soak_seconds
        async with trio.open_nursery() as nursery:
            for server in servers:
                nursery.start_soon(_probe, server, latencies)
            for rounds in itertools.count(1):
                has_space = await _put_all(client, random.sample(range(keys), keys // ROUNDS), random)
                reported = await client.status()
                assert reported.header is not None
                sizes.append(reported.dbSize / MIB)
                memory.append(max(status_bytes(pid, "RssAnon") for pid in pids) / MIB)
                if not has_space:
                    break
                await client.compact(reported.header.revision, physical=True)
                if rounds >= ROUNDS and time.monotonic() >= deadline:
                    break
            await _settle(pids)
            nursery.cancel_scope.cancel()
    if not has_space and not soak_seconds:
        raise BenchError(f"{leader.kind} ran out of space in round {rounds}")
    written_mib, half = (written_bytes(pids) - written) / len(pids) / MIB, len(sizes) // 2
    final = status(leader)
    return {
        "rounds": rounds,
        "alarms": int(not has_space or any("alarm" in error for error in final.get("errors", ()))),
        "written": written_mib,
        "amplification": written_mib * MIB / (rounds * keys // ROUNDS * VALUE_BYTES),
        "cpu": (sum(map(cpu_seconds, pids)) - cpu) / len(pids),
        "size_early": max(sizes[: half or 1]),
        "size_late": max(sizes[half:]),
        "size_final": int(final["dbSize"]) / MIB,
        "memory_early": max(memory[: half or 1]),
        "memory_late": max(memory[half:]),
        "pause": 1000 * max(latencies),
    }


async def _put_all(client: etcd.Client, numbers: Iterable[int], random: Random) -> bool:
    """Write random values to these keys. Return False if the quota refused any."""
    remaining, has_space = iter(numbers), True

    async def write() -> None:
        nonlocal has_space
        try:
            for number in remaining:
                await client.put(f"/rewrite/{number:09}", random.randbytes(VALUE_BYTES))
        except etcd.NoSpace:
            has_space = False

    async with trio.open_nursery() as nursery:
        for _ in range(WRITERS):
            nursery.start_soon(write)
    return has_space


async def _settle(pids: Sequence[int]) -> None:
    await trio.sleep(2)  # Reclamation starts up to a second after a compaction, and must be counted.
    await trio.to_thread.run_sync(wait_until_idle, pids)


async def _probe(server: Server, latencies: list[float]) -> None:
    """Time serializable reads, which wait for neither a quorum nor an fsync."""
    async with etcd.connect([server.client_url]) as client:
        await client.status()
        while True:
            started = time.monotonic()
            await client.get("/probe", serializable=True)
            latencies.append(time.monotonic() - started)
            await trio.sleep(PROBE_SECONDS)


ROWS = (
    ("rounds", "rounds", "{:.0f}"),
    ("NOSPACE alarms (the first ends the run)", "alarms", "{:.0f}"),
    ("written per member, MiB", "written", "{:.0f}"),
    ("bytes written per byte put", "amplification", "{:.1f}"),
    ("CPU seconds per member", "cpu", "{:.1f}"),
    ("peak database size in the first half, MiB", "size_early", "{:.0f}"),
    ("peak database size in the second half, MiB", "size_late", "{:.0f}"),
    ("final database size, MiB", "size_final", "{:.0f}"),
    ("peak anonymous memory in the first half, MiB", "memory_early", "{:.0f}"),
    ("peak anonymous memory in the second half, MiB", "memory_late", "{:.0f}"),
    ("slowest serializable read on any member, ms", "pause", "{:.0f}"),
)


def page(results: dict[str, Any]) -> str:
    return f"{side_by_side(ROWS, results['members'])}\n\nBytes written include the write-ahead log."
