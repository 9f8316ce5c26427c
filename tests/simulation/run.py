"""One simulation: start a cluster, run the workload under the fault schedule, and check the final state."""

from __future__ import annotations

import gc
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, nullcontext
from dataclasses import dataclass, field
from random import Random
from unittest.mock import patch

import trio

from tests.proxy.rig import proxied
from tests.simulation.clients import PASSWORD, Clients
from tests.simulation.health import Health
from tests.simulation.model import GUEST, Model
from tests.simulation.monitor import Monitor
from tests.simulation.operations import MEMBERS_MAX, Operations
from tests.simulation.system import Latency, simulated_system
from tests.simulation.watchers import Watcher
from tests.simulation.workload import ALL_KEYS, KEYS, TTL_SECONDS_MAX, Workload
from tests.simulation.world import TRIGGERS, Fault, World
from trioetcd.api import messages as m
from trioetcd.log import Logger, null_logger
from trioetcd.storage.mvcc.watch_stream import WatchStream
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember
from trioetcd.testing.simulation import simulate

_SETTINGS = {
    "bcrypt_cost": 4,
    "busy_poll": False,
    "strict_reconfig_check": False,
    "watch_progress_notify_interval_seconds": 1.0,
    "max_wals": 1,
    "max_snapshots": 1,
}
_LIMITS = {"trioetcd.node.consensus.proposals.BATCH_BYTES_MAX": 3000}  # half of a WAL segment must hold an entry
_SECONDS_MAX = 120


@dataclass
class Report:
    virtual_seconds: float = 0.0
    requests: Counter[str] = field(default_factory=Counter)
    faults: Counter[str] = field(default_factory=Counter)
    states: Counter[str] = field(default_factory=Counter)

    def add(self, other: Report) -> None:
        self.virtual_seconds += other.virtual_seconds
        self.requests += other.requests
        self.faults += other.faults
        self.states += other.states


def run_world(world: World, *, log: Logger | None = None, instrument: trio.abc.Instrument | None = None) -> Report:
    """Run a simulation. A failed check or a crashed member raises, usually within an exception group."""
    simulation = _Simulation(world, log)
    with ExitStack() as stack:
        stack.enter_context(simulated_system())
        stack.enter_context(simulation.monitor.attached())
        stack.enter_context(patch.dict(WatchStream.__init__.__kwdefaults__, events_max=world.watch_queue))
        for name, value in (_LIMITS | world.limits).items():
            stack.enter_context(patch(name, value))
        if gc.isenabled():
            gc.disable()  # finalizers would run at moments that depend on earlier runs
            stack.callback(gc.enable)
        return simulate(simulation.run, instrument, seed=world.seed)


class _Simulation:
    def __init__(self, world: World, log: Logger | None) -> None:
        self._world = world
        self._log = log or null_logger()
        self._random = Random(f"{world.seed} simulation")
        self._model = Model()
        self.monitor = Monitor(self._model)
        self._cluster = MemoryCluster(
            world.size, seed=world.seed, disk_seconds=world.disk_seconds, log=log, **_SETTINGS | world.settings
        )
        self._health = Health(world, self._cluster, self.monitor)
        self._injected: Counter[str] = Counter()

    async def run(self, instrument: trio.abc.Instrument | None) -> Report:
        if instrument is not None:
            trio.lowlevel.add_instrument(instrument)
        world, cluster = self._world, self._cluster
        cluster.network.buffer_bytes = world.socket_bytes
        cluster.network.transit = latency = Latency(world.network_seconds, Random(f"{world.seed} network"))
        async with trio.open_nursery() as background:
            background.start_soon(latency.run)
            background.start_soon(self._fail_if_stuck)
            async with cluster:
                await self._set_up()
                async with proxied(cluster) if world.has_proxy else nullcontext(), trio.open_nursery() as connections:
                    await self._run_clients(connections)
                    connections.cancel_scope.cancel()
                await self._check_at_rest()
            background.cancel_scope.cancel()
        return Report(trio.current_time(), self._clients.counts, self._injected, self.monitor.reached)

    async def _fail_if_stuck(self) -> None:
        await trio.sleep(_SECONDS_MAX)
        raise AssertionError(f"the run is stuck: {self._cluster.describe()}")

    async def _fail_if_a_watcher_is_forgotten(self) -> None:
        """A lagging watcher with room in its queue must be served. Clients would hide this bug by reconnecting."""
        previous: set[object] = set()
        while True:
            await trio.sleep(0.3)
            machines = [member.parts.machine for member in self._cluster.running]
            hubs = [(one, one.written, one.watch_hub.status()) for one in machines if not one.is_behind]
            waiting = {
                (machine, written, status)
                for machine, written, status in hubs
                if any(map(machine.watch_hub._is_ready, machine.watch_hub._unsynced))
            }
            assert not waiting & previous, f"a lagging watcher is not being served: {waiting}"
            previous = waiting

    async def _fail_if_peers_are_stale(self) -> None:
        """A member's peers must follow its applied membership. A restart or another change would hide this bug."""
        while True:
            await trio.sleep(0.3)
            for member in self._cluster.running:
                machine, peers = member.parts.machine, member.parts.driver._transport._peers
                listed = {one.id for one in machine.members.members()}
                if member.id in listed and machine.applied.index > MEMBERS_MAX:  # until then, flags name the peers
                    actual = {member.id, *(peer_id for peer_id, peer in peers.items() if peer.is_member)}
                    assert actual == listed, f"a member has the wrong peers: {member.name}: {actual}, not {listed}"

    async def _set_up(self) -> None:
        cluster = self._cluster
        for member in cluster.members:
            await member.client.get("ready")
        if self._world.has_auth:
            for user in ("root", GUEST):
                await cluster.client.call(m.AuthUserAddRequest(name=user, password=PASSWORD))
                await cluster.client.call(m.AuthRoleAddRequest(name=user))
                await cluster.client.call(m.AuthUserGrantRoleRequest(user=user, role=user))
            await cluster.client.call(m.AuthEnableRequest())
            await cluster.wait_converged()
            self._model.auth_revision = cluster.members[0].parts.machine.auth.revision
        for member in cluster.members:
            cluster.network.drop_connections("client", member.name)

    async def _run_clients(self, nursery: trio.Nursery) -> None:
        world, cluster = self._world, self._cluster
        self._clients = Clients(world, cluster, self._model, self._health, nursery)
        self._workload = Workload(world, self._clients, self._model)
        self._operations = Operations(cluster, self._random, self._clients, self._workload, self.monitor)
        watchers = [Watcher(self._clients, self._model, Random(f"{world.seed} watcher {n}")) for n in range(3)]
        async with trio.open_nursery() as watching:
            watching.start_soon(watchers[0].run_resuming, [member.client_url for member in cluster.members])
            watching.start_soon(self._fail_if_a_watcher_is_forgotten)
            watching.start_soon(self._fail_if_peers_are_stale)
            for watcher in watchers[1:]:
                watching.start_soon(watcher.run)
            async with trio.open_nursery() as traffic:
                traffic.start_soon(self._send_background_traffic, traffic)
                async with trio.open_nursery() as faults:
                    for fault in world.schedule.values():
                        faults.start_soon(self._inject, fault, traffic)
                traffic.cancel_scope.cancel()
            await self._check_recovery(watchers)
            watching.cancel_scope.cancel()
        if len(cluster.members) <= 2 or self._random.random() < 0.3:
            await self._check_power_loss()

    async def _send_background_traffic(self, traffic: trio.Nursery) -> None:
        while True:
            traffic.start_soon(self._workload.step)
            await trio.sleep(self._random.uniform(0, 2 * self._world.pause_seconds))

    async def _inject(self, fault: Fault, traffic: trio.Nursery) -> None:
        await trio.sleep(fault.at)
        self._start_burst(traffic)
        member = await self._find_target(fault.target)
        self._injected[fault.kind] += 1
        self._log.info("fault starts", kind=fault.kind, member=member.name)
        with self._health.during(fault.kind, member.client_url):
            traffic.start_soon(self._clients.call, self._workload.put())  # only a write reveals a disk fault
            await getattr(self._operations, fault.kind)(member, fault.seconds)
        self._log.info("fault ends", kind=fault.kind, member=member.name)
        self._start_burst(traffic)

    def _start_burst(self, traffic: trio.Nursery) -> None:
        for _ in range(self._world.burst):
            traffic.start_soon(self._workload.step)

    async def _find_target(self, target: int | str) -> MemoryMember:
        cluster, found = self._cluster, None
        if target in TRIGGERS:
            with trio.move_on_after(3):
                member_id = await self.monitor.wait_for(target)
                found = next((member for member in cluster.running if member.id == member_id), None)
        await trio.sleep(self._random.uniform(0, 3) * (self._world.disk_seconds + self._world.network_seconds))
        if isinstance(target, int):
            return cluster.members[target % len(cluster.members)]
        return found or cluster.leader() or cluster.members[0]

    async def _check_recovery(self, watchers: list[Watcher]) -> None:
        """With all faults undone, every member serves requests, leases expire, and watchers catch up."""
        cluster, model = self._cluster, self._model
        await self._health.wait_recovered()
        for member in cluster.members:
            await self._clients.call(self._workload.put(KEYS[0]), self._clients.route(member))
            await self._clients.call(m.RangeRequest(**ALL_KEYS), self._clients.route(member))
        await cluster.wait_for(lambda: not model.leases, "leases to expire", timeout_seconds=TTL_SECONDS_MAX + 2)
        if self._random.random() < 0.25:
            await self._check_timely_expiry()
        await cluster.wait_for(
            lambda: all(watcher.revision == model.revision for watcher in watchers), "watchers", timeout_seconds=15
        )

    async def _check_timely_expiry(self) -> None:
        call = self._clients.call
        lease = await call(m.LeaseGrantRequest(TTL=2))
        if self._random.random() < 0.5:
            await call(m.LeaseKeepAliveRequest(ID=lease.ID))
        seconds = lease.TTL + 0.5 + self._health.bound_seconds  # like etcd, the leader polls twice per second
        await self._cluster.wait_for(lambda: not self._model.leases, "a timely lease expiry", timeout_seconds=seconds)

    async def _check_power_loss(self) -> None:
        """Cut all power right after a response. For two members, it is the response to the removal of one."""
        cluster = self._cluster
        survivor, *others = self._random.sample(cluster.members, len(cluster.members))
        request = m.MemberRemoveRequest(ID=others[0].id) if len(others) == 1 else self._workload.put()
        assert await self._clients.call(request, self._clients.route(survivor)), f"a request failed: {request}"
        if len(others) == 1:
            cluster.members = (survivor,)
            if others[0].is_running:
                others[0].power_off()
        await self._operations.kill_all(survivor)

    async def _check_at_rest(self) -> None:
        cluster = self._cluster
        await cluster.wait_converged(timeout_seconds=15)
        with trio.move_on_after(10):
            while any(self._leftovers()):  # noqa: ASYNC110 # no event covers all of them
                await trio.sleep(0.1)
        assert not any(self._leftovers()), f"resources leaked: {list(self._leftovers())}"
        for member in cluster.members:
            machine = member.parts.machine
            keys = {kv.key: kv for kv in machine.store.range(m.RangeRequest(key=b"\0", range_end=b"\0")).kvs}
            membership = set(machine.applied.conf_state.voters), {one.id for one in machine.members.members()}
            actual = machine.store.revision, keys, set(machine.leases.all), membership
            ids = {one.id for one in cluster.members}
            expected = self._model.revision, self._model.states[-1], set(self._model.leases), (ids, ids)
            assert actual == expected, f"the final state is wrong: {member.name} has {actual}, not {expected}"

    def _leftovers(self) -> Iterator[str]:
        for member in self._cluster.members:
            parts = member.parts
            proposals, applier, log = parts.proposals.status(), parts.applier.status(), parts.driver.status()
            amounts = {
                "proposals": proposals.waiting + proposals.in_flight,
                "apply queue": applier.queued + applier.waiting,
                "watch streams": parts.machine.watch_hub.status().streams,
                "write buffer": parts.machine.engine.weight,
                "compaction": parts.machine.store.compaction.is_pending,
                "Raft log": log.last_index - log.snapshot_index > member.config.snapshot_count,
            }
            yield from (f"{name} of {member.name}" for name, amount in amounts.items() if amount)
        yield from (name for name in _task_names(trio.lowlevel.current_root_task()) if "ClientListener._serve" in name)


def _task_names(task: trio.lowlevel.Task) -> Iterator[str]:
    yield task.name
    for nursery in task.child_nurseries:
        for child in nursery.child_tasks:
            yield from _task_names(child)
