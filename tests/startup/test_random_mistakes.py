"""Random operator mistakes on random members: wiping, copying, rolling back, forcing and restoring with any options.

Unlike `tests/starts`, it has up to five members, several rounds of mistakes, snapshots and irregular timing. A member
is *intact* until a mistake is made on it. After every round, clients check the promise in standing/DESIGN.md:

1. Two histories serve only if each has a write of its own, and both report the conflict.
2. A history lacks a write that a running member has only after a restore or a force, or as a reported conflict. A
   restored member counts only once it has served: until then it proves no more than its snapshot file.
3. A member keeps every key that it has served, until the next mistake is made on it.
4. An intact majority serves, unless a forced member has taken over.

"""

from collections import Counter
from dataclasses import replace
from itertools import permutations
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

import pytest
import trio
from trio.testing import MockClock

from tests.harness.mistakes import clone, copy_disk, restore_member, save_snapshot, set_disk, try_start
from tests.starts.clients import Clients
from trioetcd.testing.cluster import MemoryCluster

MISTAKES = ("wipe", "roll_back", "copy", "force", "force_stale", "restore")
SETTLE_SECONDS = 8


class Scenario:
    def __init__(self, cluster, random, directory, nursery):
        self.cluster, self.random, self.directory, self.nursery = cluster, random, directory, nursery
        self.intact = list(cluster.members)
        self.clones = []
        self.disks = {one: [] for one in cluster.members}
        self.snapshots = []
        self.clients = Clients(list(cluster.members))
        self.kept = {}
        self.deliberate = set()  # the members that were restored or forced, or have served with one that was
        self.restored = set()  # and have not served since
        self.is_taken_over = False
        for member in cluster.members:
            member.may_fail = True  # an intact member stops for a forced side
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
            await member.client.put(key := f"key-{next(self.clients.numbers):03}", "value")
            self.clients.acknowledged[key] = None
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
        await self.check()
        for member in (*victims, *restarted):
            if not member.is_down:  # a crash would make an intact member forget that its last entries are committed
                await (member.kill() if member in victims else member.stop())
        shared = random.choice([None, random.choice(MISTAKES)])
        for member in victims:
            mistake = shared or random.choice(MISTAKES)
            member.config = replace(member.config, force_new_cluster=False)
            if mistake != "force":
                self.restored.discard(members.index(member))
            getattr(self, mistake)(member)
            self.kept.pop(members.index(member), None)
            if mistake in ("force", "force_stale", "restore"):
                self.deliberate.add(members.index(member))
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
            self.clients.members.append(self.clones[-1])
            if self.clients.members.index(original) in self.deliberate:
                self.deliberate.add(len(self.clients.members) - 1)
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
        self.restored.add(self.cluster.members.index(member))

    # -- the promise

    async def check(self):
        sight, size = await self.clients.look("round"), len(self.cluster.members)
        # A copy of a single-member cluster at a new address is a cluster of its own, and clients do not use it.
        sides = [side for side in sight.sides if side[0] < size]
        self.restored -= sight.serving.keys()
        for side, other in permutations(sides, 2):
            assert sight.serving[side[0]] - sight.fresh - sight.serving[other[0]], f"{side} serves beside {other}"
            assert sight.reporting.intersection(side), f"{side} does not report its conflict with {other}"
        for side in sides:
            if self.deliberate.intersection(side):
                self.deliberate.update(side)
                self.is_taken_over |= len(side) == 1
            elif not sight.reporting.intersection(side):
                held = set().union(*(sight.holding[place] for place in sight.running - self.restored if place < size))
                lost = held.intersection(sight.acknowledged) - sight.serving[side[0]]
                assert not lost, f"{side} serves without {sorted(lost)}"
        for place, keys in self.kept.items():
            assert sight.kept[place] >= keys, f"member {place} has lost {sorted(keys - sight.kept[place])}"
        self.kept |= sight.serving
        if 2 * len(self.intact) > size and not self.is_taken_over:
            silent = [one.name for one in self.intact if self.cluster.members.index(one) not in sight.serving]
            assert not silent, f"{silent} do not serve"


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


@pytest.mark.parametrize("seed", range(12))
def test_random_mistakes(seed):
    assert run_seed(seed)["start"]
