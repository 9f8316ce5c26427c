"""Whole clusters in memory while members are killed, cut off and stalled, and operators work on them.

    python -m tests.node.random_clusters --seeds 100 200     other runs than those of the test suite

A seed repeats its run step by step; one that fails is named.
"""

from __future__ import annotations

import argparse
import sys
import traceback
from functools import partial
from random import Random
from typing import Any

import trio

from tests.node.faults import Faults, mend
from tests.node.history import check, check_past
from tests.node.operations import Operations
from tests.node.random_clients import Clients, LeasingClients, Watching
from trioetcd.api import messages as m
from trioetcd.raft.types import StateType
from trioetcd.storage.mvcc.slices import SliceSize
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember
from trioetcd.testing.simulation import simulate
from trioetcd.testing.watch_recorder import true_history

CLIENTS = 5
SETTINGS: dict[str, Any] = {
    "wal_segment_bytes": 20_000,
    "snapshot_count": 25,
    "snapshot_catchup_entries": 5,
    "slice_size": SliceSize(keys=1, records=1, deletions=1),  # so what is about all keys takes many turns
}


class Invariants:
    """Looks at all members ten times a second, for what must hold at every moment."""

    def __init__(self, cluster: MemoryCluster) -> None:
        self.leaders: dict[int, int] = {}  # by term
        self._cluster = cluster

    async def run(self) -> None:
        positions: dict[object, tuple[int, int, int]] = {}  # of a run of a member, which its parts stand for
        while True:
            for member in self._cluster.running:
                self._check_leader(member)
                before = positions.get(member.parts, (0, 0, 0))
                positions[member.parts] = now = self._position_of(member)
                assert all(a <= b for a, b in zip(before, now, strict=True)), f"{member.name}: {before}, then {now}"
            await trio.sleep(0.1)

    def _check_leader(self, member: MemoryMember) -> None:
        """There is one leader a term at most."""
        leadership = member.parts.leadership
        if leadership.is_leader and leadership.state is StateType.LEADER:
            leader = self.leaders.setdefault(leadership.term, member.id)
            assert leader == member.id, f"term {leadership.term} has the leaders {leader:x} and {member.id:x}"

    @staticmethod
    def _position_of(member: MemoryMember) -> tuple[int, int, int]:
        """Values that never go back while a member runs: term, applied index, revision."""
        log, applied = member.parts.driver.status(), member.parts.applier.applied_index
        assert applied <= log.commit <= log.last_index, f"{member.name}: applied {applied} of {log}"
        return log.term, applied, member.parts.machine.store.revision


async def run_cluster(
    seed: int, seconds: float = 40.0, size: int = 3, disk_seconds: float = 0.02, *, is_operated: bool = False
) -> Clients:
    """Run clients and faults, then let everything come to rest and check it. Returns the clients, with what they saw.

    With `is_operated`, leases also expire, old revisions are read, and watches start in the past or before a
    compaction.
    """
    random = Random(f"{seed} test")
    async with (
        MemoryCluster(size, seed=seed, disk_seconds=disk_seconds, **SETTINGS) as cluster,
        trio.open_nursery() as nursery,
    ):
        watching = Watching(cluster)
        clients, faults = Clients(cluster, random), Faults(cluster, random)
        if is_operated:
            clients = LeasingClients(cluster, random, watching)
            faults = Operations(cluster, random, clients)
        nursery.start_soon(watching.run)
        nursery.start_soon(Invariants(cluster).run)
        async with trio.open_nursery() as calls:
            for _ in range(CLIENTS):
                calls.start_soon(clients.run)
            with trio.move_on_after(seconds):
                await faults.run()
            calls.cancel_scope.cancel()
        await mend(cluster, disk_seconds)
        await cluster.wait_for(lambda: all(map(is_idle, cluster.members)), "calls that were given up to be forgotten")
        last = cluster.members[0].parts.machine.store.revision
        await cluster.wait_for(lambda: watching.has_reached(last), "the last event")
        check(clients.seen, clients.attempted, watching.events)
        if isinstance(clients, LeasingClients):
            check_past(clients.pasts, clients.replays, watching.events)
        else:  # nothing is compacted, so all of it can be read again
            history = await true_history(cluster.members[0])
            assert watching.events == [m.Event(event.type, event.kv) for event in history]
        nursery.cancel_scope.cancel()
    return clients


def is_idle(member: MemoryMember) -> bool:
    """Nothing waits in it, and it holds nothing for those who waited."""
    proposals, applier = member.parts.proposals.status(), member.parts.applier.status()
    waiting = proposals.waiting, proposals.in_flight, applier.queued, applier.waiting
    return waiting == (0, 0, 0, 0) and member.parts.machine.is_written


def main() -> int:
    """Run each seed in both ways; sizes and disks differ by seed."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seeds", type=int, nargs=2, metavar=("FROM", "TO"), default=(0, 10))
    failed = []
    for seed in range(*parser.parse_args().seeds):
        disk_seconds = (0.02, 0.0)[seed % 2]
        for size, is_operated in (((3, 5, 1)[seed % 3], False), (3, True)):
            run = partial(run_cluster, seed, size=size, disk_seconds=disk_seconds, is_operated=is_operated)
            try:
                simulate(run, seed=seed)
            except Exception:  # noqa: BLE001 - told, and counted
                traceback.print_exc()
                failed.append(seed)
                print(f"failed: seed {seed}, {size=}, {disk_seconds=}, {is_operated=}", flush=True)  # noqa: T201 - a command
    print(f"failed: {failed or 'none'}")  # noqa: T201 - a command
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
