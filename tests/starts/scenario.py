"""Runs one case, and records what clients see.

1. The members start, as the suite says. Clients read from each after every step.
2. Clients write to each member, and read from each.
3. If some members have stopped, the others are stopped too, as for `recover`. A supervisor restarts the first group.
4. All members are started once more.

If a member was refused beside a serving side, but runs in step 3, then its refusal depends on the others. A second run
repeats steps 1 and 2, and then restarts each serving member in turn, while a supervisor starts the stopped ones.

Clients write and read after each of these steps too. If a member has not yet reported another history, they wait
for the minute that the promise allows, and do so again.
"""

from collections import Counter
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from unittest.mock import patch

import trio

from tests.harness.earlier_members import module_of, running_releases
from tests.harness.mistakes import clone, configure, set_disk, try_start
from tests.harness.releases import PREVIOUS, releases_since
from tests.starts.cases import State
from tests.starts.clients import Clients
from tests.starts.disks import KEYS, SEGMENT_BYTES, SharedWal, disks_of
from tests.starts.pasts import resolving_names
from tests.starts.root_password import root_passwords
from trioetcd.api import messages as m
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.simulation import simulate

SETTLE_SECONDS = 6
LOOKUPS_PER_START = 8
"""A start asks the peers, meets them, is called back, and then connects, each time with a new lookup."""
REPORT_SECONDS = 60
BURSTS_MAX = 60
REDIAL_SECONDS = 1.0
"""Ten times the real pause, because dialing stopped members would take most of the CPU time."""
ORDERS = {"ascending": sorted, "descending": partial(sorted, reverse=True)}
"""Fixed orders for members that otherwise start together. Each of any two members is first in one of them."""
HEAD_START_SECONDS = 0.05
SLOWER_POLLS = {
    ("node.consensus.ticking", "_POLL_SECONDS"): 0.5,
    ("node.background.directories", "INTERVAL_SECONDS"): 60,
    ("node.leases.expiry", "POLL_SECONDS"): 60,
    ("node.space.removed_files", "INTERVAL_SECONDS"): 60,
    ("node.space.defragment", "CHECK_SECONDS"): 60,
    ("node.v2.expiry", "POLL_SECONDS"): 60,
    ("frontend.grpc.server", "_TICK_SECONDS"): 60,
}
"""No case has leases, lost files or gRPC clients, and these polls would be 15% of all task steps."""


class Scenario(Clients):
    def __init__(self, case, cluster, nursery, order):
        super().__init__(cluster.members, KEYS)
        self.case, self.cluster, self.nursery, self.order = case, cluster, nursery, order
        self.settle_seconds = SETTLE_SECONDS + LOOKUPS_PER_START * case.suite.lookup_seconds

    async def run(self, past, releases):
        suite, changed, added = self.case.suite, list(range(3)), range(3, len(self.members))
        for member, config in zip(self.members, past.configs, strict=True):
            member.config = replace(config, **dict(suite.settings))
        if suite.keeps_intact_running:
            for member, disk in zip(self.members, past.disks[len(KEYS)], strict=True):
                set_disk(member, disk)
            await self.start(*changed, *added)
            added = ()
            changed = [place for place in changed if self.case.states[place] is not State.INTACT]
            if suite.is_electing and changed:
                leader = await self.cluster.wait_leader()
                await leader.client.call(m.MoveLeaderRequest(targetID=self.members[changed[0]].id))
            await self.kill(*changed)
            await trio.sleep(0 if suite.is_electing else SETTLE_SECONDS / 2)
        for place in (*changed, *added):
            past.give(self.members[place], place, self.case.all_states[place], releases[place])
        if suite.is_partitioned:
            self.cluster.isolate(self.members[2])
            self.is_partitioned = True
            await self.start(*changed)
            await self.look("apart", writes=suite.is_busy)
            self.cluster.heal()
            self.is_partitioned = False
            await trio.sleep(SETTLE_SECONDS)
        else:
            for place in changed:
                await self.start(place)
                if place != changed[-1]:
                    await self.look("starting", writes=suite.is_busy)
            if added:
                await self.look("starting", writes=suite.is_busy)
                await self.start(*added)
        if suite.shares_wal:
            await self.start_copies()
        await self.look("started")

    def stopped(self):
        return [place for place, member in enumerate(self.members) if member.is_down]

    async def restart_all(self):
        if stopped := self.stopped():
            await self.kill(*(place for place in range(len(self.members)) if place not in stopped))
            await self.start(*stopped)
            await self.look("supervised")
            await self.start(*self.stopped())
            await self.look("restarted")

    async def restart_in_turn(self):
        serving = sorted(self.sights[-1].serving)
        for place in serving:
            stopped = [one for one in self.stopped() if one != place]
            await self.kill(place)
            await self.start(*stopped)
            await self.look("one is down", writes=self.case.suite.is_busy)
            await self.start(place)
            if place != serving[-1]:
                await self.look("one is back", writes=self.case.suite.is_busy)
        await self.look("all are back")

    async def start_copies(self):
        """Force a copy of each running member at a new address, as for a test. Then restart the originals."""
        places = [place for place, member in enumerate(self.members) if member.is_running]
        for place in places:
            original = self.members[place]
            copy = clone(self.cluster, original, original.name, host=f"10.0.1.{place + 1}")
            copy.filesystem = SharedWal(copy.filesystem, original)
            configure(copy, force_new_cluster=True)
            if copy.filesystem.exists(note := copy.config.layout.force_note):
                copy.filesystem.unlink(note)
            await try_start(copy)
            if copy.is_running:
                await copy.client.put("test", "value" * 200)
                await copy.stop()
        await self.look("starting")
        await self.kill(*places)
        await self.start(*places)

    async def look(self, step, *, writes=True):
        if (await super().look(step, writes=writes)).unaware:
            await trio.sleep(REPORT_SECONDS)
            await super().look("a minute later")

    async def start(self, *places):
        self.reachable.update(places)
        for place in ORDERS[self.order](places) if self.order else places:
            self.nursery.start_soon(try_start, self.members[place])
            if self.order:
                await trio.sleep(HEAD_START_SECONDS)
        await trio.sleep(self.settle_seconds)

    async def kill(self, *places):
        self.reachable.difference_update(places)
        for place in places:
            await self.members[place].kill()


def dropping_storms(inbox):
    """Earlier releases can repeat a rejected append forever, which would stop virtual time. Drop some messages then."""
    deliver, counts = inbox.deliver, Counter()

    def deliver_some(self, messages, *, sender):
        counts[moment := (trio.current_time(), self)] += 1
        if counts[moment] <= BURSTS_MAX:
            deliver(self, messages, sender=sender)

    return patch.object(inbox, "deliver", deliver_some)


def run_case(case, release=None, **options):
    """Return what clients saw in each run. With `release`, every member runs it instead of the current code."""
    first = _run(case, Scenario.restart_all, release, **options)
    steps = {one.step: one for one in first}
    if steps["started"].serving and "supervised" in steps and steps["supervised"].running:
        return [first, _run(case, Scenario.restart_in_turn, release, **options)]
    return [first]


def _run(case, ending, release, log=None, earlier=PREVIOUS, seed=0, order=None):
    suite = case.suite
    releases = tuple(earlier if place == suite.earlier else release for place in range(suite.size))
    past = disks_of(suite.past, suite.founder, releases, has_root_password=suite.has_root_password)

    async def run():
        cluster = MemoryCluster(suite.size, seed=1, start=False, wal_segment_bytes=SEGMENT_BYTES, log=log)
        async with cluster, trio.open_nursery() as nursery:
            scenario = Scenario(case, cluster, nursery, order)
            scenario.allows_crashes = release is not None  # clients see a stopped member, which is all that is compared
            with resolving_names(cluster, suite.past, release, suite.lookup_seconds):
                await scenario.run(past, releases)
                await ending(scenario)
            nursery.cancel_scope.cancel()
        return scenario.sights

    with ExitStack() as stack:
        stack.enter_context(running_releases({f"m{place}": one for place, one in enumerate(releases)}))
        stack.enter_context(root_passwords(suite.has_root_password))
        for one in set(releases):
            stack.enter_context(patch.object(module_of(one, "peer.stream"), "REDIAL_SECONDS", REDIAL_SECONDS))
            if one in (None, *releases_since("0.7.0")):
                for (module, name), seconds in SLOWER_POLLS.items():
                    stack.enter_context(patch.object(module_of(one, module), name, seconds))
            if one is not None:
                stack.enter_context(dropping_storms(module_of(one, "peer.inbox").Inbox))
        return simulate(run, seed=seed)
