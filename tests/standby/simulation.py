"""A standby and its promotion, with faults in both clusters, the replicator and the promotion itself.

To run other seeds than those in the test suite:

    python -m tests.standby.simulation 100 200
"""

from __future__ import annotations

import sys
import tempfile
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from itertools import count
from pathlib import Path
from random import Random

import trio

from tests.node.faults import Faults, mend
from tests.standby.rig import Pair, machine_of, open_pair, random_write
from trioetcd.client import Client, EtcdError
from trioetcd.client.blocks import background
from trioetcd.standby.fence import unfence
from trioetcd.standby.promotion import PromotionFailed
from trioetcd.standby.session import NotStandby
from trioetcd.storage.slices import SliceSize
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember
from trioetcd.testing.simulation import simulate

DISK_SECONDS = 0.02
SETTINGS = {
    "disk_seconds": DISK_SECONDS,
    "wal_segment_bytes": 20_000,
    "snapshot_count": 25,
    "snapshot_catchup_entries": 5,
    "slice_size": SliceSize(keys=8, deletions=1),
}


class Simulation:
    def __init__(self, pair: Pair, random: Random) -> None:
        self._pair = pair
        self._random = random
        self._numbers = count()
        self._acknowledged: dict[bytes, int] = {}  # revisions by key, from both clusters
        self._leases: list[int] = []
        self._faults = {cluster: Faults(cluster, random) for cluster in (pair.source, pair.standby)}
        self.failures: list[str] = []

    async def run(self) -> None:
        pair = self._pair
        async with background() as clients:
            for cluster in (pair.source, pair.standby):
                clients.start_soon(self._write, cluster.client)
            for task in (self._read_standby, self._churn, self._follow):
                clients.start_soon(task)
            async with background() as faults:
                for cluster in (pair.source, pair.standby):
                    faults.start_soon(self._inject_faults, cluster)
                await trio.sleep(self._random.uniform(5, 20))
                for _ in range(2):
                    faults.start_soon(self._operate, faults)
                await trio.sleep(25)
            for cluster in (pair.source, pair.standby):
                await mend(cluster, DISK_SECONDS)
            with trio.fail_after(120):
                while machine_of(pair.standby).standby.active:
                    await self._promote()
            await trio.sleep(2)
        await pair.standby.wait_converged()
        self._check()

    def _check(self) -> None:
        source, standby = machine_of(self._pair.source), machine_of(self._pair.standby)
        assert source.alarms.corrupt, "both clusters accept writes"
        assert source.store.hash_kv() == standby.store.hash_kv(standby.standby.status.promoted_revision)
        assert self._acknowledged
        for key, revision in self._acknowledged.items():
            assert getattr(standby.store.get(key), "mod_revision", None) == revision, f"{key!r} was lost"
        assert [one for one in self._leases if getattr(standby.leases.find(one), "ttl_seconds", 0) != 9999] == []

    async def _inject_faults(self, cluster: MemoryCluster) -> None:
        faults, random = self._faults[cluster], self._random

        async def cut_off_clients(member: MemoryMember) -> None:
            """Delay either requests or responses, so that callers cannot know their outcome."""
            await faults.cut([("client", member.name)[:: random.choice([1, -1])]])

        kinds = (
            *(faults.kill, faults.kill_all, faults.kill_during_io, faults.stop, faults.fail_sync, faults.fill_disk),
            *(faults.isolate, faults.cut_one_way, faults.stall, cut_off_clients, cut_off_clients),
        )
        while True:
            await trio.sleep(random.uniform(0, 4))
            await random.choice(kinds)(random.choice(cluster.members))

    async def _write(self, client: Client) -> None:
        while True:
            key = b"unique/%d" % next(self._numbers)
            with suppress(EtcdError), trio.move_on_after(2):
                if self._random.random() < 0.2:
                    self._leases.append((await client.lease_grant(9999)).ID)
                self._acknowledged[key] = (await client.put(key, "v")).header.revision
            await trio.sleep(self._random.uniform(0, 0.5))

    async def _read_standby(self) -> None:
        while True:
            newest = max(self._acknowledged.values(), default=0)
            with suppress(EtcdError), trio.move_on_after(2):
                assert (await self._pair.standby.client.get("first")).header.revision >= newest, "stale read"
            await trio.sleep(0.5)

    async def _churn(self) -> None:
        pair = self._pair
        while True:
            with suppress(EtcdError), trio.move_on_after(2):
                await random_write(pair.source.client, self._random)
                if pair.standby.running and self._random.random() < 0.1:
                    await pair.source.client.compact(machine_of(pair.standby).store.revision)
            await trio.sleep(self._random.uniform(0, 0.5))

    async def _follow(self) -> None:
        while True:
            with trio.move_on_after(self._random.uniform(2, 30)):
                await self._pair.follow()
                return

    async def _operate(self, faults: trio.Nursery) -> None:
        """Start promotions, interrupt some of them, and lift fences without regard for the other operator."""
        while True:
            await trio.sleep(self._random.uniform(0, 5))
            with trio.move_on_after(self._random.choice([0.5, 1, 2, 60, 60])):
                await self._promote(partial(self._switch, faults))
            with suppress(EtcdError, NotStandby):
                await unfence(**self._pair.arguments)

    async def _switch(self, faults: trio.Nursery) -> None:
        """Aim a fault at the short window between fencing and opening."""
        random, standby = self._random, self._pair.standby
        if random.random() < 0.3:
            raise PromotionFailed("the switch failed")
        if random.random() < 0.7:
            direction = random.choice([1, -1])
            links = [("client", member.name)[::direction] for member in standby.members]
            faults.start_soon(self._faults[standby].cut, links, random.choice([1, 6, 30]))
        await trio.sleep(random.choice([0.01, 2]))

    async def _promote(self, switch: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint) -> None:
        try:
            await self._pair.promote(switch=switch, pause_seconds_max=4)
        except PromotionFailed as error:
            if not isinstance(error.__cause__, EtcdError | NotStandby | PromotionFailed):
                raise
            self.failures.append(str(error))
            await trio.sleep(0.1)


def run_seed(seed: int) -> Simulation:
    async def run(folder: Path) -> Simulation:
        async with open_pair(folder, 3, seed=seed, **SETTINGS) as pair:
            simulation = Simulation(pair, Random(seed))
            await simulation.run()
        return simulation

    with tempfile.TemporaryDirectory() as folder:
        return simulate(run, Path(folder), seed=seed)


if __name__ == "__main__":
    for number in range(*map(int, sys.argv[1:])):
        print(f"seed {number}: ", end="", flush=True)  # noqa: T201 # a command
        outcomes = sorted({failure.rpartition("; ")[2] for failure in run_seed(number).failures})
        print(f"passed; failed promotions: {outcomes}")  # noqa: T201
