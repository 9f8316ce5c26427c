"""Steps that several standby scenarios share."""

from collections.abc import Callable
from dataclasses import replace

import trio

from tests.tools.standby.rig import (
    Intercepted,
    Pair,
    machine_of,
)
from trioetcd.api import messages as m
from trioetcd.client import Client
from trioetcd.testing.cluster import MemoryCluster


async def wait_resynced(pair: Pair) -> None:
    revision = machine_of(pair.source).store.revision
    await pair.standby.wait_for(
        lambda: all(one.parts.machine.store.revision == revision for one in pair.standby.running),
        "the resync",
        timeout_seconds=200,
    )


def delaying_fence(pair: Pair, nursery: trio.Nursery, seconds: float) -> Intercepted:
    async def deliver(request: object) -> None:
        await trio.sleep(seconds)
        await pair.source_client.call(request)

    async def delay(request: object) -> None:
        nursery.start_soon(deliver, request)
        await trio.sleep_forever()

    return Intercepted(pair.source_client, m.AlarmAction.ACTIVATE, delay)


def as_version(pair: Pair, version: str) -> Intercepted:
    async def status(request: object) -> object:
        return replace(await pair.source_client.call(request), version=version)

    return Intercepted(pair.source_client, m.StatusRequest, status)


async def take_locks(client: Client, until_revision: int) -> int:
    """Advance the revision without leaving a key that could contradict the standby's."""
    while True:
        await client.put("lock", "")
        if (revision := (await client.delete("lock")).header.revision) > until_revision:
            return revision


async def write_keys(pair: Pair) -> None:
    async with pair.following():
        for number in range(25):
            await pair.source_client.put(f"only/{number}", "v")


def has_keys(pair: Pair) -> bool:
    return all(machine_of(pair.standby).store.get(b"only/%d" % number) for number in range(25))


def limit_bandwidth(cluster: MemoryCluster, bytes_per_second: int) -> None:
    """Limit each connection by letting only one buffer be in transit."""

    async def deliver(arrive: Callable[[], None]) -> None:
        await trio.sleep(0.25)
        arrive()

    cluster.network.buffer_bytes = bytes_per_second // 4
    cluster.network.transit = lambda _, __, arrive: trio.lowlevel.spawn_system_task(deliver, arrive)
