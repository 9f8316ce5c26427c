"""Lease guarantees, with keep-alives through any member while leaders are killed, isolated and slowed down.

A lease lasts at least its TTL from the time at which the last acknowledged keep-alive was sent. Its keys exist as long
as keep-alives succeed, and are deleted exactly once, in one revision.
"""

from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from random import Random
from typing import Any

import pytest
import trio

from tests.harness.watch_recorder import revision_of, true_history
from tests.node.faults import Faults, mend
from trioetcd.api import messages as m
from trioetcd.client import Client, EtcdError, LeaseNotFound
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember
from trioetcd.testing.simulation import simulate

TENANTS = 8
DISK_SECONDS = 0.02
RUN_SECONDS = 60.0
TTL_SECONDS_MAX = 12
CALL_SECONDS = 8.0
POLL_SECONDS = 0.05
ELECTION_SECONDS = 1.0
SLACK_SECONDS = 3.0


class World:
    """A cluster, and the lease violations found in it."""

    def __init__(self, cluster: MemoryCluster, random: Random) -> None:
        self.cluster = cluster
        self.random = random
        self.wrong: list[str] = []

    async def ask[T](self, call: Callable[[Client], Awaitable[T]]) -> T | None:
        """Return a random member's response, or None if it returned an error or was killed."""
        with suppress(EtcdError), trio.move_on_after(CALL_SECONDS):
            if running := self.cluster.running:
                return await call(self.random.choice(running).client)
        await trio.sleep(0.2)
        return None

    async def disturb(self) -> None:
        """Inject one fault at a time, mostly on the leader."""
        faults = Faults(self.cluster, self.random)
        kinds = (faults.kill, faults.stop, faults.isolate, faults.stall, faults.cut_one_way, faults.slow_down)
        while True:
            await trio.sleep(self.random.uniform(1, 6))
            await faults.set_clock(self.random.choice(self.cluster.members))  # leases do not depend on the wall clock
            victim = self.cluster.leader() or self.random.choice(self.cluster.members)
            await self.random.choice(kinds)(victim)


async def renew(lease_id: int, client: Client) -> m.LeaseKeepAliveResponse:
    try:
        return await client.lease_keep_alive(lease_id)
    except LeaseNotFound:
        return m.LeaseKeepAliveResponse(TTL=0)


class Tenant:
    """Hold one lease after another: attach two keys, keep it alive for a while, and release it."""

    def __init__(self, world: World, number: int) -> None:
        self._world = world
        self._number = number
        self.leases: dict[int, float] = {}  # the earliest time at which each may expire
        self.current = 0

    async def run(self) -> None:
        while True:
            self.current += 1
            lease_id = self._number * 1000 + self.current
            ttl = self._world.random.randint(2, TTL_SECONDS_MAX)
            if await self._hold(lease_id, ttl):
                await self._keep(lease_id, ttl, seconds=self._world.random.uniform(0, 20))
            await trio.sleep(self._world.random.uniform(0, 5))

    async def _hold(self, lease_id: int, ttl: int) -> bool:
        asked_at = trio.current_time()
        if not await self._world.ask(lambda client: client.lease_grant(ttl, lease_id=lease_id)):
            return False
        self.leases[lease_id] = asked_at + ttl
        for key in keys_of(lease_id):
            if not await self._world.ask(partial(Client.put, key=key, value="v", lease=lease_id)):
                return False
        return True

    async def _keep(self, lease_id: int, ttl: int, *, seconds: float) -> None:
        end = trio.current_time() + seconds
        while trio.current_time() < end:
            asked_at = trio.current_time()
            answer = await self._world.ask(partial(renew, lease_id))
            if answer is not None and not answer.TTL:
                if trio.current_time() < self.leases[lease_id]:
                    self._world.wrong.append(f"{lease_id} was denied while it had to live")
                return
            if answer is not None:
                self.leases[lease_id] = asked_at + ttl
                await self._look(lease_id)
            await trio.sleep(ttl / 3)

    async def _look(self, lease_id: int) -> None:
        """Check that a live lease's keys exist."""
        for key in keys_of(lease_id):
            found = await self._world.ask(partial(Client.get, key=key))
            if found is not None and not found.kvs and trio.current_time() < self.leases[lease_id]:
                self._world.wrong.append(f"{key!r} was gone while its lease had to live")


class Observer:
    """Poll every member's applied state, and check that no lease expires early."""

    def __init__(self, world: World, tenants: Sequence[Tenant]) -> None:
        self._world = world
        self._tenants = tenants
        self._seen: set[tuple[int, int]] = set()

    async def run(self) -> None:
        while True:
            for member in self._world.cluster.running:
                self._look(member)
            await trio.sleep(POLL_SECONDS)

    def _look(self, member: MemoryMember) -> None:
        machine = member.parts.machine
        for tenant in self._tenants:
            for lease_id, until in tenant.leases.items():
                entry = (id(machine), lease_id)
                if lease_id in machine.leases:
                    self._seen.add(entry)
                elif entry in self._seen:
                    self._seen.remove(entry)
                    if (left := until - trio.current_time()) > 0:
                        self._world.wrong.append(f"{lease_id} ended {left:.2f} s early")


def keys_of(lease_id: int) -> list[bytes]:
    return [b"%d/%d" % (lease_id, number) for number in range(2)]


async def run_tenants(seed: int, checkpoint_interval_seconds: float | None) -> None:
    random = Random(f"{seed} tenants")
    settings: dict[str, Any] = {"lease_checkpoint_interval_seconds": checkpoint_interval_seconds}
    async with MemoryCluster(3, seed=seed, disk_seconds=DISK_SECONDS, **settings) as cluster:
        world = World(cluster, random)
        tenants = [Tenant(world, number + 1) for number in range(TENANTS)]
        async with trio.open_nursery() as nursery:
            nursery.start_soon(Observer(world, tenants).run)
            async with trio.open_nursery() as busy:
                for tenant in tenants:
                    busy.start_soon(tenant.run)
                with trio.move_on_after(RUN_SECONDS):
                    await world.disturb()
                busy.cancel_scope.cancel()
            await mend(cluster, DISK_SECONDS)
            await trio.sleep(TTL_SECONDS_MAX + ELECTION_SECONDS + SLACK_SECONDS)
            nursery.cancel_scope.cancel()
        assert world.wrong == []
        leader = await cluster.wait_leader()
        assert not leader.parts.machine.leases, "every lease must expire after the clients stop sending keep-alives"
        held = {lease_id for tenant in tenants for lease_id in tenant.leases}
        assert len(held) > TENANTS
        check_ends(await true_history(leader))
        await cluster.wait_converged()


def check_ends(events: Sequence[m.Event]) -> None:
    """Check that each lease's keys were deleted exactly once, in one revision."""
    ends: dict[int, list[tuple[bytes, int]]] = defaultdict(list)
    puts: dict[int, set[bytes]] = defaultdict(set)
    for event in events:
        assert event.kv is not None
        lease_id = int(event.kv.key.split(b"/")[0])
        if event.type == m.EventType.DELETE:
            ends[lease_id].append((event.kv.key, revision_of(event)))
        else:
            puts[lease_id].add(event.kv.key)
    for lease_id, keys in puts.items():
        deleted = ends.pop(lease_id)
        assert sorted(key for key, _ in deleted) == sorted(keys)
        assert len({revision for _, revision in deleted}) == 1
    assert not ends


@pytest.mark.parametrize("seed", [0, 5, 8, 11])
def test_lease_guarantees_hold_under_random_faults(seed: int) -> None:
    simulate(run_tenants, seed, (None, 1.0)[seed % 2], seed=seed)
