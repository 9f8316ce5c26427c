"""Random operator mistakes on random members: wiping, copying, rolling back, forcing and restoring with any options.

A member is *intact* until a mistake is made on it. Three rules must hold after every round:

1. Different histories never serve as one cluster: the members that receive a write hold identical data.
2. A healthy majority never stops: intact members keep running, and accept writes if they are a majority.
3. No data is discarded without confirmation: an intact member keeps every key that it has had.

Run more seeds with `python -m tests.harness.seeds tests.node.startup.test_random_mistakes:run_seed`.
"""

from __future__ import annotations

import sys
from collections import Counter
from contextlib import suppress
from dataclasses import replace
from itertools import count
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

import pytest
import trio
from trio.testing import MockClock

from tests.harness.mistakes import clone, copy_disk, failure_of, restore_member, save_snapshot, set_disk, try_start
from tests.harness.seeds import run_seeds
from trioetcd.client import EtcdError
from trioetcd.config import StartRefused
from trioetcd.raft import LogLost
from trioetcd.storage.mvcc.records import decode_record
from trioetcd.testing.cluster import MemoryCluster

MISTAKES = ("wipe", "roll_back", "copy", "force", "force_stale", "restore")
SETTLE_SECONDS = 6


class Scenario:
    def __init__(self, cluster, random, directory, nursery):
        self.cluster, self.random, self.directory, self.nursery = cluster, random, directory, nursery
        self.intact = list(cluster.members)
        self.clones = []
        self.disks = {one: [] for one in cluster.members}
        self.snapshots = []
        self.kept = {one: set() for one in cluster.members}
        self.numbers = count()
        self.steps = []

    async def run(self):
        for _ in range(2):
            await self.work()
        for _ in range(self.random.randint(1, 3)):
            await self.make_mistakes()
            await self.check()

    async def work(self):
        """Write, take copies, and sometimes restart a member."""
        member = self.random.choice(self.cluster.members)
        self.snapshots.append(await save_snapshot(member, self.directory))
        for one, disks in self.disks.items():
            disks.append(copy_disk(one))
        for _ in range(self.random.randint(0, 8)):
            await member.client.put(f"key {next(self.numbers)}", "value")
        if self.random.random() < 0.4:
            await member.kill()
            await member.start()
        await trio.sleep(self.random.choice([0, 5]))
        await self.cluster.wait_leader()

    # -- mistakes

    async def make_mistakes(self):
        random, members = self.random, self.cluster.members
        victims = random.sample(members, random.choice([1, 1, 2, random.randint(1, len(members))]))
        restarted = [one for one in members if one not in victims and random.random() < 0.3]
        self.check_kept()
        for member in (*victims, *restarted):
            if not member.is_down:  # a crash would make an intact member forget that its last entries are committed
                await (member.kill() if member in victims else member.stop())
        shared = random.choice([None, random.choice(MISTAKES)])
        for member in victims:
            mistake = shared or random.choice(MISTAKES)
            member.config = replace(member.config, force_new_cluster=False)
            getattr(self, mistake)(member)
            self.steps.append(f"{mistake} {member.name}")
        self.intact = [one for one in self.intact if one not in victims]
        for member in random.sample([*victims, *restarted], len(victims) + len(restarted)):
            self.steps.append(f"start {member.name}")
            self.nursery.start_soon(try_start, member)
            await trio.sleep(random.choice([0, 0, 0.5, 4]))
        await trio.sleep(SETTLE_SECONDS)
        if self.cluster.running and random.random() < 0.3:
            original = random.choice(self.cluster.running)
            self.steps.append(f"clone {original.name}")
            number = len(self.clones) + 1
            self.clones.append(clone(self.cluster, original, f"clone{number}", f"10.0.1.{number}"))
            self.nursery.start_soon(try_start, self.clones[-1])
            await trio.sleep(1)

    def wipe(self, member):
        member.wipe()

    def roll_back(self, member):
        set_disk(member, self.random.choice(self.disks[member]))

    def copy(self, member):
        set_disk(member, self.random.choice(self.disks[self.random.choice(self.cluster.others(member))]))

    def force(self, member):
        member.config = replace(member.config, force_new_cluster=True)

    def force_stale(self, member):
        self.random.choice([self.roll_back, self.copy])(member)
        self.force(member)

    def restore(self, member):
        restore_member(member, self.random.choice(self.snapshots), bump=self.random.choice([0, 0, 1000]))

    # -- rules

    async def check(self):
        everyone = [*self.cluster.members, *self.clones]
        for member in everyone:
            assert isinstance(failure_of(member), StartRefused | LogLost | None), f"{member.name}: {member.failure!r}"
        written = {}
        async with trio.open_nursery() as nursery:
            for member in everyone:
                nursery.start_soon(self.try_write, member, written)
        await trio.sleep(1)
        running = [one for one in everyone if one.is_running]
        for member, key in written.items():
            hashes = {one.name: one.parts.machine.store.hash_kv() for one in running if key in keys_of(one)}
            assert len(set(hashes.values())) == 1, f"a write to {member.name} reached different histories: {hashes}"
        for member in self.intact:
            assert member.is_running, f"{member.name} has stopped: {member.failure!r}"
            is_majority = 2 * len(self.intact) > len(self.cluster.members)
            assert member in written or not is_majority, f"{member.name} does not accept writes"
        self.check_kept()

    async def try_write(self, member, written):
        key = f"key {next(self.numbers)}"
        if member.is_running:
            with trio.move_on_after(5), suppress(EtcdError):
                await member.client.put(key, "value")
                written[member] = key

    def check_kept(self):
        for member in self.intact:
            keys = keys_of(member)
            assert keys >= self.kept[member], f"{member.name} has lost {self.kept[member] - keys}"
            self.kept[member] = keys


def keys_of(member):
    store = member.parts.machine.store
    return {decode_record(raw).key.decode() for _, raw in store.records(1, store.revision)}


async def _run(seed, directory):
    random = Random(seed)
    settings = random.choice([{}, {"snapshot_count": 5, "snapshot_catchup_entries": 2}])
    size = random.choice([3, 3, 3, 5])
    async with MemoryCluster(size, seed=seed, **settings) as cluster, trio.open_nursery() as nursery:
        scenario = Scenario(cluster, random, directory, nursery)
        try:
            await scenario.run()
        except Exception as error:
            error.add_note(f"seed {seed}: {', '.join(scenario.steps)}")
            raise
        nursery.cancel_scope.cancel()
    return Counter(step.split()[0] for step in scenario.steps)


def run_seed(seed):
    with TemporaryDirectory() as scratch:
        return trio.run(_run, seed, Path(scratch), clock=MockClock(autojump_threshold=0))


@pytest.mark.slow(unless={"seed": 0})
@pytest.mark.parametrize("seed", range(12))
def test_random_mistakes(seed):
    assert run_seed(seed)["start"]


if __name__ == "__main__":
    sys.exit(run_seeds(run_seed, __doc__))
