"""One simulation: start a cluster, run the workload under the fault schedule, and check the final state."""

import gc
from collections import Counter
from collections.abc import AsyncIterator, Iterable
from contextlib import ExitStack, asynccontextmanager, nullcontext
from dataclasses import dataclass, field
from functools import partial
from itertools import groupby
from operator import attrgetter
from random import Random
from unittest.mock import patch

import trio

from tests.simulation.alarms import Alarms
from tests.simulation.background import BackgroundChecks
from tests.simulation.clients import PASSWORD, Clients
from tests.simulation.crash_images import CrashImages
from tests.simulation.direct import DirectPeers
from tests.simulation.disaster_recovery import check_first_start, check_restore
from tests.simulation.final_state import check_at_rest
from tests.simulation.health import Health, compaction_seconds
from tests.simulation.latecomers import Latecomers
from tests.simulation.member import ThreadedMember
from tests.simulation.model import GUEST, Model
from tests.simulation.monitor import Monitor
from tests.simulation.operations import Operations, Rig
from tests.simulation.renewals import MixedStream
from tests.simulation.requests import ALL_KEYS, KEYS, TTL_SECONDS_MAX
from tests.simulation.system import Garbler, Latency, Processor, repeated_batch_ids, simulated_system
from tests.simulation.watchers import Watcher
from tests.simulation.workload import Workload
from tests.simulation.world import TRIGGERS, Fault, World
from tests.tools.proxy.rig import proxied
from trioetcd.api import messages as m
from trioetcd.client.transport.methods import Method
from trioetcd.config.auto_compaction import PeriodicCompaction
from trioetcd.log import Logger, null_logger
from trioetcd.node.compaction import auto_compaction
from trioetcd.node.leases import expiry as lease_expiry
from trioetcd.storage.mvcc.watch_stream import WatchStream
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember
from trioetcd.testing.simulation import simulate

_SETTINGS = {
    "bcrypt_cost": 4,
    "busy_poll": False,
    "strict_reconfig_check": False,
    "watch_progress_notify_interval_seconds": 1.0,
    "max_learners": 2,
    "max_wals": 1,
    "max_snapshots": 1,
}
_LIMITS = {
    "trioetcd.node.consensus.waiting_writes.BATCH_BYTES_MAX": 3000,  # half of a WAL segment must hold an entry
    "trioetcd.node.compaction.auto_compaction.REVISION_POLL_SECONDS": 2.0,
    "trioetcd.node.consensus.wal_pins.SILENT_ELECTIONS": 1,  # no outage lasts for ten
    "trioetcd.node.space.quota_monitor.INTERVAL_SECONDS": 1.0,
    "trioetcd.node.maintenance.corruption._RETRY_PAUSE_FACTOR": 1,  # after a slow hash, it would outlast the recovery
}
_SECONDS_MAX = 135
_PROGRESS_SECONDS = 20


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
        stack.enter_context(simulation.processor.attached())
        stack.enter_context(patch.object(ThreadedMember, "on_operation", simulation.crash_images.note_operation))
        stack.enter_context(patch.dict(WatchStream.__init__.__kwdefaults__, events_max=world.watch_queue))
        if world.seed % 4 >= 2:  # a request with a deadline takes other paths, and over JSON is never served inline
            stack.enter_context(patch.object(Method, "timeout", lambda _: None))
        for name, value in (_LIMITS | world.limits).items():
            stack.enter_context(patch(name, value))
        if world.repeats_batch_ids:
            stack.enter_context(repeated_batch_ids())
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
        self.processor = Processor(world.catch_up_seconds)
        self.crash_images = CrashImages(
            self._model, self.monitor, Random(f"{world.seed} crash images"), share=0.3 if world.is_storm else 0.1
        )
        self._cluster = MemoryCluster(
            world.size, seed=world.seed, disk_seconds=world.disk_seconds, log=log, **_SETTINGS | world.settings
        )
        self._health = Health(world, self._cluster, self.monitor)
        self._clients = Clients(world, self._cluster, self._model, self._health)
        self._workload = Workload(world, self._clients, self._model)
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
            self._garbler = Garbler(Random(f"{world.seed} garbler"), background)
            self._peers = DirectPeers(cluster, latency, Random(f"{world.seed} peers"))
            with self._garbler.attached(), self._peers.attached() if world.is_storm else nullcontext():
                async with cluster:
                    await self._run_phases()
            background.cancel_scope.cancel()
        return Report(trio.current_time(), self._clients.counts, self._injected, self.monitor.reached)

    async def _run_phases(self) -> None:
        cluster = self._cluster
        self._make_operations()
        await self._set_up()
        async with proxied(cluster) if self._world.has_proxy else nullcontext(), self._connected():
            await self._run_clients()
        learner_ids = {member.id for member in self._operations.learners}
        await check_at_rest(cluster, self._model, learner_ids, compaction_seconds(self._world, self._model))
        self._check_new_disks()
        async with self._connected():
            await self._alarms.check_altered_records()

    def _check_new_disks(self) -> None:
        first = self._cluster.members[0]
        with self.monitor.paused():
            for _ in range(3):
                check_first_start(first, self._random)
                check_restore(first, self._model, self._model.checkpoint(), self._random)

    @asynccontextmanager
    async def _connected(self) -> AsyncIterator[None]:
        async with trio.open_nursery() as connections:
            self._clients.connect_in(connections)
            yield
            connections.cancel_scope.cancel()

    async def _fail_if_stuck(self) -> None:
        await trio.sleep(_SECONDS_MAX)
        raise AssertionError(f"the run is stuck: {self._cluster.describe()}")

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

    def _make_operations(self) -> None:
        self._alarms = Alarms(self._cluster, self._model, self._health, self._clients, self._workload, self._random)
        rig = Rig(
            world=self._world,
            cluster=self._cluster,
            model=self._model,
            monitor=self.monitor,
            health=self._health,
            clients=self._clients,
            workload=self._workload,
            alarms=self._alarms,
            garbler=self._garbler,
            processor=self.processor,
            peers=self._peers,
        )
        self._operations = Operations(rig, self._random)
        self._mixed_stream = MixedStream(rig, Random(f"{self._world.seed} renewals"))
        self._background = BackgroundChecks(self._world, rig)

    async def _run_clients(self) -> None:
        world, cluster = self._world, self._cluster
        urls = [member.client_url for member in cluster.members]
        if world.has_learner:
            await self._operations.add_learner()
        watchers = [Watcher(self._clients, self._model, Random(f"{world.seed} watcher {n}")) for n in range(3)]
        watchers = [] if world.is_storm else watchers  # direct links have no streams
        async with trio.open_nursery() as watching:
            watching.start_soon(self._background.run)
            watching.start_soon(Latecomers(cluster, self._model, self.monitor, Random(f"{world.seed} latecomers")).run)
            for watcher in watchers:
                watching.start_soon(partial(watcher.run_resuming, urls) if watcher is watchers[0] else watcher.run)
            if not world.is_storm:
                watching.start_soon(self._workload.locks.observe)
            for _, faults in groupby(world.schedule.values(), attrgetter("phase")):
                await self._run_phase(faults)
            await self._check_recovery(watchers)
            watching.cancel_scope.cancel()
        if len(cluster.members) <= 2 or self._random.random() < 0.3:
            await self._check_power_loss()

    async def _run_phase(self, faults: Iterable[Fault]) -> None:
        async with trio.open_nursery() as traffic:
            async with trio.open_nursery() as sending:
                sending.start_soon(self._send_background_traffic, traffic)
                async with trio.open_nursery() as injecting:
                    for fault in faults:
                        injecting.start_soon(self._inject, fault, traffic)
                sending.cancel_scope.cancel()
            if self._world.is_storm:
                await self._check_progress()
            traffic.cancel_scope.cancel()

    async def _check_progress(self) -> None:
        """Every member must work again without a restart, which would hide a member that is stuck."""
        clients = self._clients
        await self._cluster.wait_converged(timeout_seconds=_PROGRESS_SECONDS)
        with trio.move_on_after(_PROGRESS_SECONDS):
            for member in filter(clients.is_voter, self._cluster.members):
                for request in (m.AlarmRequest(m.AlarmAction.GET), m.RangeRequest(**ALL_KEYS)):
                    while await clients.call(request, clients.route(member)) is None:  # noqa: ASYNC110 # a retry loop
                        await trio.sleep(0.2)
            return
        raise AssertionError(f"a member serves no requests after the faults: {self._cluster.describe()}")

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
        elections = self.monitor.reached["new leader"]
        await self._alarms.check_recovery()
        for member in cluster.members:
            await self._clients.call(self._workload.put(KEYS[0]), self._clients.route(member))
            await self._clients.call(m.RangeRequest(**ALL_KEYS), self._clients.route(member))
        if len(cluster.members) == 1:  # only a sole voter renews leases without a ReadIndex round
            await self._operations.renew_late(cluster.members[0], 0)
        seconds = TTL_SECONDS_MAX + 2 + len(model.leases) / lease_expiry._REVOCATIONS_PER_POLL
        await cluster.wait_for(lambda: not model.leases, "leases to expire", timeout_seconds=seconds)
        if self._world.focus == "leases" or self._random.random() < 0.25:
            await self._check_timely_expiry()
        await self._check_auto_compaction()
        if self._world.focus == "locks" or self._random.random() < 0.25:
            await self._workload.locks.check_handover(cluster, self._health.bound_seconds)
        await cluster.wait_for(
            lambda: all(map(Watcher.is_caught_up, watchers)), "every watcher to catch up", timeout_seconds=15
        )
        assert self.monitor.reached["new leader"] == elections, "the leader changed although no fault was active"
        if self._world.focus == "leases" or self._world.seed % 5 == 0:
            await self._mixed_stream.check()

    async def _check_auto_compaction(self) -> None:
        if policy := self._cluster.members[0].config.auto_compaction:
            is_periodic = isinstance(policy, PeriodicCompaction)
            revision = self._model.revision - (0 if is_periodic else policy.revisions)
            seconds = 2.2 * policy.period_seconds if is_periodic else auto_compaction.REVISION_POLL_SECONDS
            await self._cluster.wait_for(
                lambda: self._model.compacted >= revision,
                "an automatic compaction",
                timeout_seconds=seconds + 2 * self._health.bound_seconds,
            )

    async def _check_timely_expiry(self) -> None:
        """A lease expires on time, although writes and the renewals of another lease continue."""
        call = partial(self._clients.call, route=self._clients.voter_route())
        other, lease = await call(m.LeaseGrantRequest(TTL=2)), await call(m.LeaseGrantRequest(TTL=2))
        if self._random.random() < 0.5:
            await call(m.LeaseKeepAliveRequest(ID=lease.ID))
        seconds = lease.TTL + 0.5 + self._health.bound_seconds  # like etcd, the leader polls twice per second
        deadline = trio.current_time() + seconds
        while lease.ID in self._model.leases:
            assert trio.current_time() <= deadline, f"a lease expired late: {lease.ID:x}"
            await call(self._workload.put(KEYS[0]))
            await call(m.LeaseKeepAliveRequest(ID=other.ID))
            await trio.sleep(0.3)
        await call(m.LeaseRevokeRequest(ID=other.ID))

    async def _check_power_loss(self) -> None:
        """Cut all power right after a response. For two members, it is the response to the removal of one."""
        cluster = self._cluster
        survivor = self._clients.voter()
        others = cluster.others(survivor)
        request = m.MemberRemoveRequest(ID=others[0].id) if len(others) == 1 else self._workload.put()
        assert await self._clients.call(request, self._clients.route(survivor)), (
            f"a write to a healthy cluster failed: {request}"
        )
        if len(others) == 1:
            cluster.members = (survivor,)
            if others[0].is_running:
                others[0].power_off()
        await self._operations.kill_all(survivor)
