"""Leaves a member behind: in applying its log, or so far that it needs a snapshot."""

import math
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from typing import Any

import pytest
import trio

from trioetcd.node.consensus import applier, archive
from trioetcd.peer.timeouts import DEFAULT_TIMEOUTS
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember

SETTINGS: dict[str, Any] = {"snapshot_count": 5, "snapshot_catchup_entries": 2}


def always_send_snapshots(monkeypatch: pytest.MonkeyPatch) -> None:
    """Treat a large store like a small one, whose leader never serves entries from its WAL."""
    monkeypatch.setattr(archive, "SNAPSHOT_BYTES_MIN", math.inf)


def end_pins(cluster: MemoryCluster) -> None:
    """Let a follower need another snapshot although it has not caught up after the last one."""
    for member in cluster.running:
        member.parts.pins._pins.clear()


def slow_down_applier(monkeypatch: pytest.MonkeyPatch, member: MemoryMember, *, entry_seconds: float) -> None:
    """Make each entry take this long to apply, although the database is not stalled."""

    async def apply_slowly(apply: Any, *arguments: Any) -> None:
        await trio.sleep(entry_seconds)
        await apply(*arguments)

    monkeypatch.setattr(applier, "SLICE_ENTRIES_MAX", 1)
    for name in ("_apply_entries", "_apply_conf_change"):
        monkeypatch.setattr(member.parts.applier, name, partial(apply_slowly, getattr(member.parts.applier, name)))


async def put_many(cluster: MemoryCluster, number: int, *, prefix: str = "") -> None:
    leader = await cluster.wait_leader()
    for one in range(number):
        await leader.client.put(f"{prefix}{one % 7}", f"{one}")


async def follower_of(cluster: MemoryCluster) -> MemoryMember:
    leader = await cluster.wait_leader()
    return cluster.others(leader)[0]


async def fall_behind(cluster: MemoryCluster, behind: MemoryMember) -> None:
    """Isolate a member until the entries that it lacks are compacted, and drop the messages in flight."""
    cluster.isolate(behind)
    end_pins(cluster)
    await put_many(cluster, 20)
    if not all(peer.active for peer in behind.parts.driver._transport.status().peers):
        await trio.sleep(DEFAULT_TIMEOUTS.dial_seconds)  # without streams, the entries wait in a POST until it fails
    for member in cluster.members:
        cluster.network.drop_connections(member.name, behind.name)


@asynccontextmanager
async def one_far_behind(**settings: Any) -> AsyncIterator[tuple[MemoryCluster, MemoryMember]]:
    """Three members, one of which was isolated for so long that it needs a snapshot."""
    async with MemoryCluster(3, **(SETTINGS | settings)) as cluster:
        behind = await follower_of(cluster)
        await put_many(cluster, 3, prefix="early")
        await cluster.wait_converged()
        await fall_behind(cluster, behind)
        yield cluster, behind
