"""The CPU time of `advance` in both virtual fixtures, with three members and each fixture's default latency."""

import statistics
import time
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Final

from bench.measure import BenchError
from bench.options import Options
from bench.tables import table
from trioetcd.testing.aio_virtual import AioVirtualEtcd
from trioetcd.testing.simulation import simulate
from trioetcd.testing.virtual import VirtualEtcd

HOUR: Final = 3600
DAY: Final = 24 * HOUR

Scenario = Callable[[Any], Coroutine[Any, Any, float]]
"""Takes either fixture, and returns the CPU time of its `advance`."""


def measure(options: Options) -> dict[str, Any]:
    runs: dict[str, dict[str, list[float]]] = {name: {fixture: [] for fixture in FIXTURES} for name in SCENARIOS}
    for seed in range(options.rounds):
        for name, scenario in SCENARIOS.items():
            for fixture, run in FIXTURES.items():
                runs[name][fixture].append(run(scenario, seed))
    return {"settings": {"members": 3, "runs": options.rounds}, "cpu_seconds": runs}


async def _advance(etcd: Any, seconds: float) -> float:
    began = time.process_time()
    await etcd.advance(seconds)
    return time.process_time() - began


async def _idle_hour(etcd: Any) -> float:
    async with etcd.connect() as client:
        await client.put("key", "value")
        return await _advance(etcd, HOUR)


async def _hour_with_lock_and_watch(etcd: Any) -> float:
    async with etcd.connect() as client, client.lock("lock", ttl=60) as lock, client.watch("key") as watch:
        cpu_seconds = await _advance(etcd, HOUR)
        if not (await client.txn(compare=[lock.guard])).succeeded:
            raise BenchError("the lock was lost")
        await client.put("key", "value")
        await anext(watch)
    return cpu_seconds


async def _day_with_expiring_key(etcd: Any) -> float:
    async with etcd.connect() as client:
        await client.put("key", "value", ttl=DAY)
        cpu_seconds = await _advance(etcd, DAY)
        if await client.get_value("key") is not None:
            raise BenchError("the key did not expire")
    return cpu_seconds


def _under_trio(scenario: Scenario, seed: int) -> float:
    async def test() -> float:
        async with VirtualEtcd(seed=seed).running() as etcd:
            return await scenario(etcd)

    return simulate(test, seed=seed)


def _under_asyncio(scenario: Scenario, seed: int) -> float:
    etcd = AioVirtualEtcd(seed=seed)
    return etcd.run(partial(scenario, etcd))


SCENARIOS: Final[dict[str, Scenario]] = {
    "an idle hour": _idle_hour,
    "an hour with a lock of 60 s and a watch": _hour_with_lock_and_watch,
    "a day with a key whose TTL is a day": _day_with_expiring_key,
}
FIXTURES: Final = {"virtual_etcd": _under_trio, "virtual_etcd_aio": _under_asyncio}


def page(results: dict[str, Any]) -> str:
    rows = [(name, *map(_summary, runs.values())) for name, runs in results["cpu_seconds"].items()]
    return table(("CPU-seconds of `advance`", *FIXTURES), rows) + (
        "\n\nMedians and ranges, with one seed per round. A client stays connected, and each `advance` begins right "
        "after the cluster's start."
    )


def _summary(seconds: list[float]) -> str:
    return f"{statistics.median(seconds):.2f} ({min(seconds):.2f} to {max(seconds):.2f})"
