"""Clients write and read through any member while members fail and operators work; then all is counted."""

from __future__ import annotations

from functools import partial

import pytest
import trio

from tests.node.random_clients import LeasingClients
from tests.node.random_clusters import run_cluster
from trioetcd.testing.simulation import simulate


@pytest.mark.parametrize("seed", range(2))
def test_nothing_acknowledged_is_lost_and_nothing_read_is_stale(seed: int) -> None:
    seen = simulate(run_cluster, seed, seed=seed).seen
    assert len([one for one in seen if one.written is not None]) > 40


@pytest.mark.parametrize(("size", "disk_seconds"), [(1, 0.02), (5, 0.02), (3, 0.0)])
def test_other_sizes_and_disks(size: int, disk_seconds: float) -> None:
    simulate(run_cluster, 1, 20.0, size, disk_seconds, seed=1)


def test_operators_disturb_nothing() -> None:
    clients = simulate(partial(run_cluster, is_operated=True), 0, seed=0)
    assert isinstance(clients, LeasingClients)
    assert clients.compacted
    assert clients.replays


class Steps(trio.abc.Instrument):
    """Notes every step of every task: two runs differ in these long before their clients can tell."""

    def __init__(self) -> None:
        self.taken: list[tuple[float, str]] = []

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        self.taken.append((trio.current_time(), task.name))


@pytest.mark.parametrize(("disk_seconds", "is_operated"), [(0.02, False), (0.0, True)])
def test_a_seed_replays_exactly(disk_seconds: float, *, is_operated: bool) -> None:
    async def run() -> list[object]:
        trio.lowlevel.add_instrument(steps := Steps())
        clients = await run_cluster(7, 10.0, disk_seconds=disk_seconds, is_operated=is_operated)
        return [*steps.taken, *clients.seen]

    for first, second in zip(simulate(run, seed=7), simulate(run, seed=7), strict=True):
        assert first == second
