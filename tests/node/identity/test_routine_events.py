"""Long random sequences of events that are no mistakes. None may mark a member or keep the cluster down (rule 6).

The events are restarts, power failures, stale names that lead to a twin cluster, upgrades and rollbacks, and adding,
removing, moving and replacing members. Addresses are reused, and one member may be down through several events.

"""

from collections import Counter
from contextlib import ExitStack
from dataclasses import replace
from itertools import count
from random import Random

import pytest
import trio

from tests.harness.earlier_members import running_releases
from tests.harness.mistakes import at_address, failure_of
from tests.harness.releases import PREVIOUS
from tests.node.identity.twins import add, is_marked, remove, stale_name, start_together, watching_status
from tests.node.remedies import peer_url
from tests.starts.clients import keys_of
from trioetcd.api import messages as m
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.disk import CrashMode
from trioetcd.testing.simulation import simulate

EVENTS = ("restart", "power_failure", "stale_name", "change_release", "lag", "add", "remove", "move", "replace")
STEPS = 25
HOSTS = [f"10.0.0.{number}" for number in range(1, 7)]


class Model:
    def __init__(self, cluster, twin, releases, random):
        self.cluster, self.twin, self.releases, self.random = cluster, twin, releases, random
        self.numbers = count(len(cluster.members))
        self.keys = set()
        self.steps = []

    async def run(self):
        for _ in range(STEPS):
            self.steps.append(event := self.random.choice(EVENTS))
            await getattr(self, event)()
            if self.random.random() < 0.3:
                await self.start_all()
            await self.check()
        await self.start_all()
        await self.check()

    async def check(self):
        await trio.sleep(6)  # long enough for a verdict, and for a membership change to be allowed again
        for member in (*self.cluster.members, *self.twin.members):
            assert not is_marked(member), f"{member.name} is marked"
            assert member.failure is None, f"{member.name} has stopped: {failure_of(member)}"
        if self.random.random() < 0.4:  # a cluster without writes of its own yields more easily
            await self.pick().client.put(key := f"key-{len(self.keys)}", "value")
            self.keys.add(key)
        for member in self.cluster.running:
            assert await keys_of(member.client) == self.keys, member.name
            assert not (await member.client.status()).errors, member.name

    def pick(self, *, but=None):
        return self.random.choice([one for one in self.cluster.running if one is not but])

    def free_host(self):
        used = {one.config.initial_advertise_peer_urls[0].host for one in self.cluster.members}
        return self.random.choice([one for one in HOSTS if one not in used])

    async def start_all(self):
        await start_together([one for one in self.cluster.members if one.is_down])

    async def prepare_change(self):
        """A member may stay down if four leave a quorum, and if no member of the previous release would refuse."""
        if len(self.cluster.members) < 4 or any(self.releases.values()):
            await self.start_all()
            await self.check()

    # -- events

    async def restart(self):
        member = self.pick()
        await (member.stop() if self.random.random() < 0.5 else member.kill())
        await trio.sleep(self.random.choice([0, 3]))
        await start_together([member])

    async def power_failure(self):
        for member in self.cluster.running:
            await member.kill(self.random.choice(list(CrashMode)))
        async with trio.open_nursery() as nursery:
            for member in self.random.sample(self.cluster.members, len(self.cluster.members)):
                nursery.start_soon(start_together, [member])
                await trio.sleep(self.random.choice([0, 0.5, 4]))

    async def stale_name(self):
        source, other = self.random.sample([self.cluster, self.twin], 2)
        moved = self.random.choice(source.running)
        namesakes = [one for one in other.members if peer_url(one) == peer_url(moved)]
        stranger = self.random.choice([*other.members, *namesakes * 4])
        await moved.kill()
        with ExitStack() as stack:
            stack.enter_context(stale_name(source, peer_url(moved), stranger))
            await trio.sleep(self.random.choice([0, 3]))
            await start_together([moved])
            if self.random.random() < 0.5:
                await self.random.choice([self.restart, self.power_failure])()
            await trio.sleep(8)

    async def change_release(self):
        member = self.pick()
        await member.stop()
        self.releases[member.name] = None if self.releases.get(member.name) else PREVIOUS
        await start_together([member])

    async def lag(self):
        await self.start_all()
        await self.check()
        await self.pick().kill()

    async def add(self):
        if len(self.cluster.members) == 5:
            return await self.remove()
        await self.prepare_change()
        member = self.cluster._make_member(replace(self.cluster.members[0].config, name=f"n{next(self.numbers)}"))
        at_address(member, self.free_host())
        member.may_fail = True
        await add(self.cluster, member, self.pick())
        self.cluster.members = (*self.cluster.members, member)
        return None

    async def remove(self):
        if len(self.cluster.members) == 3:
            return await self.add()
        await self.prepare_change()
        member = self.pick()
        await remove(self.cluster, member, self.pick(but=member))
        self.cluster.members = tuple(self.cluster.others(member))
        self.releases.pop(member.name, None)
        return None

    async def move(self):
        await self.prepare_change()
        member, host = self.pick(), self.free_host()
        await self.pick().client.call(m.MemberUpdateRequest(ID=member.id, peerURLs=[f"http://{host}:2380"]))
        await member.stop()
        at_address(member, host)
        await start_together([member])

    async def replace(self):
        await self.prepare_change()
        member = self.pick()
        await remove(self.cluster, member, through := self.pick(but=member))
        await trio.sleep(6)
        await add(self.cluster, member, through)


async def _run(seed, releases):
    random = Random(seed)
    settings = random.choice([{}, {"snapshot_count": 5, "snapshot_catchup_entries": 2}])
    settings |= {"wal_segment_bytes": 32_000, "strict_reconfig_check": False}
    async with (
        MemoryCluster(3, seed=2 * seed, **settings) as cluster,
        MemoryCluster(3, seed=2 * seed + 1, start=False, **settings) as twin,
    ):
        for member in twin.members:  # a name of its own keeps it on the current release
            listed = tuple(one._replace(name=f"twin-{one.name}") for one in member.config.initial_cluster)
            member.config = replace(member.config, name=f"twin-{member.name}", initial_cluster=listed)
        await start_together(twin.members)
        for member in twin.members:  # rule 5 does not cover a member that has never had a leader
            await keys_of(member.client)
        if random.random() < 0.5:
            await twin.client.put("key-twin", "value")
        for member in cluster.members:
            member.may_fail = True
        model = Model(cluster, twin, releases, random)
        try:
            async with watching_status(cluster, twin) as errors:
                await model.run()
            assert not errors
        except Exception as error:
            error.add_note(f"seed {seed}: {', '.join(model.steps)}")
            raise
    return Counter(model.steps)


def run_seed(seed):
    with running_releases(releases := {}):
        return simulate(lambda: _run(seed, releases), seed=seed)


@pytest.mark.parametrize("seed", range(2))
def test_routine_events_mark_no_member(seed):
    assert run_seed(seed).total() == STEPS
