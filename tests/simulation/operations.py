"""Operator actions, and the faults that need the simulator's clients or network."""

import math
from collections import Counter
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from random import Random
from tempfile import NamedTemporaryFile

import trio

from tests.node.faults import Faults
from tests.node.lagging import end_pins
from tests.simulation import watchers
from tests.simulation.alarms import Alarms
from tests.simulation.clients import TIMEOUT_SECONDS, Clients
from tests.simulation.direct import DirectPeers
from tests.simulation.disk_errors import DISK_TASKS, ENOENT, DiskErrors, Injector, delete_unneeded_files
from tests.simulation.health import Health
from tests.simulation.member import Jitter
from tests.simulation.model import Model
from tests.simulation.monitor import Monitor
from tests.simulation.requests import ALL_KEYS, KEYS, TTL_SECONDS_MAX
from tests.simulation.system import Garbler, Processor
from tests.simulation.wal_damage import damaged_wal
from tests.simulation.workload import Workload
from tests.simulation.world import World
from trioetcd.api import messages as m
from trioetcd.api.errors import ErrorKind
from trioetcd.client import Client, EtcdError
from trioetcd.config import StartRefused
from trioetcd.node.background import directories
from trioetcd.node.space import quota_monitor
from trioetcd.storage.etcd_files.summary import summarize_database
from trioetcd.storage.members import Member
from trioetcd.storage.mvcc.watch_stream import WatchStream
from trioetcd.testing.cluster import MemoryCluster, _peer_url
from trioetcd.testing.disk import CrashMode
from trioetcd.testing.member import MemoryMember

MEMBERS_MAX = 5
_RETRY_SECONDS = 0.3
_JITTERS = (Jitter(), Jitter(), Jitter(0.5, 0.1), Jitter(0.15, 0.4), Jitter(0.04, 1.2))


@dataclass(frozen=True, kw_only=True)
class Rig:
    """The parts of a simulation that operations use."""

    world: World
    cluster: MemoryCluster
    model: Model
    monitor: Monitor
    health: Health
    clients: Clients
    workload: Workload
    alarms: Alarms
    garbler: Garbler
    processor: Processor
    peers: DirectPeers


class Operations(Faults):
    def __init__(self, rig: Rig, random: Random) -> None:
        super().__init__(rig.cluster, random)
        self._rig = rig
        self._clients = rig.clients
        self._workload = rig.workload
        self._monitor = rig.monitor
        self._reconfiguring = trio.Lock()
        self._injector = Injector()

    @property
    def learners(self) -> list[MemoryMember]:
        return [member for member in self._cluster.members if not self._clients.is_voter(member)]

    async def _call(self, member: MemoryMember, request: object) -> object:
        return await self._clients.call(request, self._clients.route(member))

    async def _write_steadily(self, member: MemoryMember, count: int, interval_seconds: float) -> None:
        route = self._clients.route(self._clients.voter([member]))._replace(transport="grpc")
        async with trio.open_nursery() as nursery:
            for number in range(count):
                nursery.start_soon(self._clients.call, self._workload.put(), route)
                if number == 3:
                    nursery.start_soon(self._call, member, m.RangeRequest(**ALL_KEYS))
                await trio.sleep(interval_seconds)

    async def jitter(self, _: MemoryMember, seconds: float) -> None:
        """Give each WAL, each member's threads and the links occasional long delays, and make clients give up."""
        members, choice = self._cluster.members, self._random.choice
        self._rig.peers.jitter, self._clients.impatient_share = choice(_JITTERS), choice([0, 0.1, 0.3])
        for member in members:
            member.wal_jitter, member.thread_jitter = choice(_JITTERS), choice(_JITTERS)
        await trio.sleep(seconds)
        self._rig.peers.jitter, self._clients.impatient_share = Jitter(), 0
        for member in members:
            member.wal_jitter = member.thread_jitter = Jitter()

    async def stop_clock(self, member: MemoryMember, seconds: float) -> None:
        """Isolate a member whose Raft clock stands still, so that it keeps its role while the others move on."""
        if member.is_running:
            node = member.parts.raw_node
            node.tick = lambda: None
            await self.isolate(member, seconds + 1)
            vars(node).pop("tick", None)

    async def need_snapshots(self, member: MemoryMember, _: float) -> None:
        """Make a follower miss entries repeatedly, while its WAL or its database is still busy with earlier ones."""
        random, deaf = self._random, self._rig.peers.deaf
        if member.is_leader:
            member = random.choice(self._cluster.others(member) or [member])
        for _ in range(random.randint(1, 3)):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._write_steadily, self._cluster.leader() or member, 12, 0.05)
                nursery.start_soon(self._write_steadily, member, 2, 0.2)
                if random.random() < 0.6:
                    member.stall_wal(random.uniform(0.5, 1.2))
                if random.random() < 0.3:
                    nursery.start_soon(self.slow_engine, member, 0.8)
                await trio.sleep(random.uniform(0, 0.15))
                deaf[member] += 1
                end_pins(self._cluster)
                await trio.sleep(0.3)
                deaf[member] -= 1
            await trio.sleep(random.uniform(0, 0.4))

    async def miss_overwrite(self, _: MemoryMember, seconds: float) -> None:
        """Make a follower miss the entries that replace a leader's, and give that member the leadership back."""
        former = self._cluster.leader() or self._cluster.members[0]
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._write_steadily, former, self._random.choice([3, 10]), 0.04)
            await self.isolate(former, 1.3)
        await self._miss_until_led_by(former, seconds)

    async def miss_snapshot(self, member: MemoryMember, seconds: float) -> None:
        """Make a follower miss entries that the next leader has received only as a snapshot, maybe over its own."""
        leader = self._cluster.leader() or member
        successor = self._random.choice([leader, *self._cluster.members])
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._write_steadily, successor, 25, 0.02)
            nursery.start_soon(self._write_steadily, self._clients.voter(self._cluster.others(successor)), 15, 0.1)
            nursery.start_soon(self.isolate, successor, 1.5)
            await trio.sleep(1.1)  # the quorum may need the follower until then
            with self._damaged_wals():
                nursery.start_soon(self._miss_until_led_by, successor, seconds + 0.7)
                await trio.sleep(1)

    async def miss_damaged(self, member: MemoryMember, _: float) -> None:
        """Make a follower miss entries whose segments are damaged."""
        if self._random.random() < 0.5:
            await self.abandon_transfer(member, self._random.choice([0, 3.3]))
        with self._damaged_wals():
            await self._miss_writes(self._random.choice(self._cluster.others(self._cluster.leader()) or [member]))
            await trio.sleep(0.7)

    async def abandon_transfer(self, member: MemoryMember, seconds: float) -> None:
        """Kill a follower as its snapshot arrives, and move leadership after `seconds`. Each must end the hold."""
        behind = self._random.choice(self._cluster.others(self._cluster.leader()) or [member])
        with self._damaged_wals():
            await self._miss_writes(behind)
            with trio.move_on_after(1) as waiting:
                await self._monitor.wait_for("snapshot arriving")
        if not waiting.cancelled_caught:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self.kill, behind, 3.5)
                self._monitor.note("transfer abandoned")
                await trio.sleep(seconds)
                await self.rotate_leader(member, 0.3)

    def _damaged_wals(self) -> ExitStack:
        with ExitStack() as stack:
            for member in self._cluster.running:
                self._monitor.damaged_archives.add(member.parts.archive)
                stack.enter_context(damaged_wal(member, self._random))
            return stack.pop_all()

    async def _miss_until_led_by(self, successor: MemoryMember, seconds: float) -> None:
        """Keep a follower from receiving anything until `successor`, which may restart first, has led for a while."""
        cluster, deaf = self._cluster, self._rig.peers.deaf
        behind = self._random.choice([one for one in cluster.others(successor) if not one.is_leader] or [successor])
        deaf[behind] += 1
        await self._write_steadily(cluster.leader() or successor, 6, seconds / 6)
        if self._random.random() < 0.3:
            await self.kill(successor, 0.05)
        for _ in range(4):
            if (leader := cluster.leader()) and leader is not successor:
                leader.parts.driver.transfer_leadership(successor.id)
            await self._write_steadily(successor, 2, 0.1)
        deaf[behind] -= 1
        await trio.sleep(0.5)

    async def stall_wal(self, member: MemoryMember, seconds: float) -> None:
        member.stall_wal(seconds)
        await trio.sleep(seconds)

    async def break_disk(self, member: MemoryMember, seconds: float) -> None:
        """Fail disk operations with one error, and give the member's tasks reasons to run into it."""
        read = self.compact if self._rig.world.is_storm else self.backup  # direct links have no streams
        async with trio.open_nursery() as nursery:
            for work in self._random.sample([self.compact, self.defragment, read, self.fall_behind], 2):
                is_sender = work == self.fall_behind and member.is_leader
                target = self._random.choice(self._cluster.members) if is_sender else member
                nursery.start_soon(work, target, 0.5)
            nursery.start_soon(self._call, member, m.StatusRequest())
            await self._end_and_restart(member, partial(self._inject_disk_errors, member), seconds)

    async def break_task(self, member: MemoryMember, seconds: float) -> None:
        """Fail the disk operations of a single task, while every task has work."""
        task = self._random.choice(DISK_TASKS)
        follower = self._random.choice([one for one in self._cluster.members if not one.is_leader] or [member])
        needs_snapshot = task in ("Applier.run", "PeerServer._serve_connection")
        member = follower if needs_snapshot else self._cluster.leader() or member
        read = self.compact if self._rig.world.is_storm else self.backup
        async with trio.open_nursery() as nursery:
            for work in (self._replay, self.compact, self.defragment, read):
                nursery.start_soon(work, member, 0.5)
            nursery.start_soon(self._miss_writes, follower)
            for _ in range(4):
                nursery.start_soon(self._workload.write_then_read, self._clients.route(member))
                nursery.start_soon(self._call, member, m.RangeRequest(**ALL_KEYS, serializable=True))
            inject = partial(self._inject_disk_errors, member, task, quota_monitor.INTERVAL_SECONDS + 1)
            await self._end_and_restart(member, inject, seconds)

    async def _miss_writes(self, member: MemoryMember) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._write_steadily, self._clients.voter(self._cluster.others(member)), 16, 0.04)
            await self.isolate(member, 0.8)
            await self.drop(member)

    async def _replay(self, member: MemoryMember, seconds: float) -> None:
        if member.serves_peers:
            machine = member.parts.machine
            with closing(WatchStream(machine.watch_hub, lambda: None, events_max=10**6)) as stream:
                stream.create(m.WatchCreateRequest(**ALL_KEYS, start_revision=max(1, machine.store.compact_revision)))
                await trio.sleep(seconds)

    async def _inject_disk_errors(
        self, member: MemoryMember, only: str | None = None, seconds: float = 2 * directories.INTERVAL_SECONDS + 0.1
    ) -> None:
        note = self._monitor.note
        errors = DiskErrors(member, self._random, lambda task: note(f"disk error in {task}"), only)
        if member.serves_peers:
            delete_unneeded_files(member)
        with self._injector.injecting(errors), trio.move_on_after(seconds):
            await member.wait_ended()
        if errors.number == ENOENT and member.serves_peers and not member.parts.membership.removed.is_set():
            assert member.has_failed, f"a member did not notice missing files: {errors.missing}"
        if member.may_fail:
            with trio.move_on_after(2):
                await member.wait_ended()
        if errors.damage_found_by and member.serves_peers and not member.parts.membership.removed.is_set():
            assert member.has_failed, f"a member kept running with known damage: found by {errors.damage_found_by}"
        if member.failure is not None:
            failure, member.failure = member.failure, None
            errors.check_exit(failure)
            note("exit after a disk error")
        elif member.may_fail and member.is_running:  # its exit may be waiting for a stalled disk
            await member.kill(CrashMode.KEEP)
        elif member.is_running:
            note("disk errors survived")

    async def rotate_leader(self, _: MemoryMember, seconds: float) -> None:
        """Transfer leadership several times, so that members become the leader again with state from before."""
        async with trio.open_nursery() as nursery:
            for _ in range(3):
                nursery.start_soon(self.move_leader)
                await trio.sleep(self._random.uniform(0, seconds / 1.5))

    async def flood(self, member: MemoryMember, _: float) -> None:
        """Send a write during every fsync, so that the WAL is never idle."""
        await self._write_steadily(member, 45, 0.9 * min(member.disk_seconds, 0.1))

    async def fall_behind(self, member: MemoryMember, seconds: float) -> None:
        """Make a member miss enough writes to need a snapshot, and disturb it while it catches up."""
        if member.is_running:
            with closing(watchers.Crowd(member.parts.machine, self._rig.model)) as crowd:
                async with self._workload.permissions.revoking_token(member):
                    await self._fall_behind(member, seconds)
                    await trio.sleep(0.7)  # the member reconnects and catches up
                crowd.receive()

    async def _fall_behind(self, member: MemoryMember, seconds: float) -> None:
        other = self._clients.voter(self._cluster.others(member))
        async with trio.open_nursery() as nursery:
            if self._random.random() < 0.25:  # the snapshot then changes more than keys
                seconds = max(seconds, 1.5)
                changes = self.add_member, self.remove_member, self.promote_learner, self.raise_alarm
                nursery.start_soon(self._random.choice(changes), other, seconds)
            nursery.start_soon(self._write_steadily, other, 16, seconds / 12)
            nursery.start_soon(self._write_steadily, member, 2, seconds * 1.2)
            if self._random.random() < 0.5:  # its own writes then commit, and reach it only in the snapshot
                await self.cut([(one.name, member.name) for one in self._cluster.others(member)], seconds)
            else:
                await self.isolate(member, seconds)
            await self.drop(member)
            sequels = self.slow_engine, self.stall, self.kill_during_io, self._kill_leader, self._kill_on_install
            await self._random.choice([*sequels, self.kill_during_swap, self._break_transfer])(member, seconds)

    async def _kill_leader(self, member: MemoryMember, seconds: float) -> None:
        """Kill the leader, and fire the lagging member's election timer before the others'."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.kill, self._cluster.leader() or member, seconds)
            for _ in range(5):
                await trio.sleep(0.03)
                if member.is_running:
                    member.parts.driver.campaign()

    async def _kill_on_install(self, member: MemoryMember, seconds: float) -> None:
        with trio.move_on_after(2):
            await self._monitor.wait_for("snapshot received")
        await trio.sleep(self._random.uniform(0, 6) * member.disk_seconds)
        await (self.kill if member.disk_seconds else self.kill_during_io)(member, seconds)

    async def _break_transfer(self, member: MemoryMember, _: float) -> None:
        with trio.move_on_after(2):
            await self._monitor.wait_for("snapshot arriving")
        await self.drop(member)

    async def freeze(self, member: MemoryMember, seconds: float) -> None:
        """Partition a member and stop its Raft clock, so that a leader does not notice that it was deposed."""
        lease = await self._call(member, m.LeaseGrantRequest(TTL=TTL_SECONDS_MAX))
        if not member.is_running:
            return
        node = member.parts.raw_node
        node.tick = lambda: None
        async with trio.open_nursery() as nursery:
            voters = len(self._cluster.members) - len(self.learners)
            side = [member, *self.learners, self._clients.voter() if voters > 3 else member]
            nursery.start_soon(self._separate, side, 3)
            nursery.start_soon(self._write_steadily, member, 25, 0.08)
            await trio.sleep(2.5)
            if lease:
                nursery.start_soon(self._revoke_then_renew, lease.ID, member)
            for reader in (member, *self._cluster.members):
                nursery.start_soon(self._workload.write_then_read, self._clients.route(reader))
            await trio.sleep(0.5)
            vars(node).pop("tick", None)
            with trio.move_on_after(1):
                await self._monitor.wait_for("log truncated")
            await self.kill(member, seconds / 10)  # the overwritten entries are still in the WAL file

    async def _revoke_then_renew(self, lease_id: int, member: MemoryMember) -> None:
        await self._call(self._clients.voter(self._cluster.others(member)), m.LeaseRevokeRequest(ID=lease_id))
        async with trio.open_nursery() as nursery:
            for _ in range(3):  # the route is random
                nursery.start_soon(self._call, member, m.LeaseKeepAliveRequest(ID=lease_id))

    async def diverge(self, member: MemoryMember, _: float) -> None:
        """Keep writing to a leader that has lost its quorum, while the disk of its last follower lags behind.

        If the disk lags first, only the later ones of its unsaved entries are overwritten. Otherwise all of them are,
        along with some saved ones. Both orders run, because few seeds have a minority with a follower in it.
        """
        for order in self._random.sample([1, -1], 2):
            leader = self._cluster.leader() or member
            follower = self._random.choice(self.learners or self._cluster.others(leader) or [leader])
            lag = self._random.choice([self.stall, self.stall, self.stall, self.slow_down])
            first, second = [(self._separate, [leader, follower], 3), (lag, follower, 4.5)][::order]
            async with trio.open_nursery() as nursery:
                nursery.start_soon(*first)
                nursery.start_soon(self._write_steadily, leader, 10, 0.08)
                await trio.sleep(self._random.uniform(0.1, 0.3))
                nursery.start_soon(*second)
            await trio.sleep(0.3)

    async def fail_over(self, member: MemoryMember, seconds: float) -> None:
        """Take a member away while the others have writes, reads and renewals in flight."""
        others = [self._clients.voter(self._cluster.others(member)) for _ in range(2)]
        lease = await self._call(others[0], m.LeaseGrantRequest(TTL=TTL_SECONDS_MAX))
        if member.config.lease_checkpoint_interval_seconds:
            await trio.sleep(1.6)  # the next leader starts from a checkpoint
        pause_seconds = 0.001 + member.disk_seconds / 2
        async with trio.open_nursery() as nursery:
            for other in others:
                nursery.start_soon(self._write_steadily, other, 6, pause_seconds)
            await trio.sleep(self._random.uniform(1, 5) * pause_seconds)
            nursery.start_soon(self._random.choice([self.kill, self.isolate, self.stop]), member, seconds)
            await trio.sleep(pause_seconds)
            if lease:
                await self._call(others[0], m.LeaseKeepAliveRequest(ID=lease.ID))

    async def lose_forwards(self, member: MemoryMember, _: float) -> None:
        """Break a follower's connections while they hold some of its writes."""
        leader = self._cluster.leader() or member
        follower = self._clients.voter(self._cluster.others(leader))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._write_steadily, follower, self._random.choice([2, 6]), 0.06)
            await trio.sleep(0.03)
            await self.cut([(follower.name, leader.name)], 0.2)
            await self.drop(follower)

    async def stall_engine(self, member: MemoryMember, seconds: float) -> None:
        """Stall a member's database but not its WAL. The others apply its log, and may promote a learner meanwhile."""
        member.stall_engine()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._write_steadily, member, 8, seconds / 16)
            if self._random.random() < 0.3:
                nursery.start_soon(self.promote_learner)
            for _ in range(4):
                await trio.sleep(seconds / 4)
                nursery.start_soon(self._workload.write_then_read, self._clients.route(member))
                nursery.start_soon(self._call, member, m.RangeRequest(**ALL_KEYS))
            await trio.sleep(0.05)
            member.release_disk()

    async def slow_slices(self, member: MemoryMember, seconds: float) -> None:
        """Make large requests, hashes and replays slow enough for writes and compactions to overtake them."""
        self._rig.processor.slow_slices += 1
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._write_steadily, member, 6, seconds / 6)
            nursery.start_soon(self._workload.bulk)
            nursery.start_soon(self._compare_hashes, self._clients.revision)
            for _ in range(3):
                await trio.sleep(min(seconds, 0.5) / 3)
                nursery.start_soon(self.defragment, member, 0)
            await trio.sleep(seconds)
            self._rig.processor.slow_slices -= 1

    async def garble(self, member: MemoryMember, seconds: float) -> None:
        """Drop, delay and duplicate messages to every member, and often change the leader meanwhile."""
        members = Counter(self._cluster.members)
        self._rig.garbler.members += members
        async with trio.open_nursery() as nursery:
            for writer in (member, self._clients.voter()):
                nursery.start_soon(self._write_steadily, writer, 6, seconds / 6)
            await trio.sleep(seconds / 2)
            nursery.start_soon(self._random.choice([self.move_leader, self._kill_leader, self.drop]), member, seconds)
            await trio.sleep(seconds / 2)
            self._rig.garbler.members -= members

    async def crowd(self, member: MemoryMember, seconds: float) -> None:
        """Write to a key faster than its watchers are served, and compact meanwhile."""
        if not member.is_running:
            return
        route = self._clients.route(self._clients.voter([member]))._replace(transport="grpc")
        with closing(watchers.Crowd(member.parts.machine, self._rig.model)) as crowd:
            async with trio.open_nursery() as nursery:
                for number in range(int(min(seconds, 2.5) / 0.07)):
                    nursery.start_soon(self._clients.call, self._workload.put(KEYS[0]), route)
                    if number % 20 == 5:
                        nursery.start_soon(self._clients.call, m.CompactionRequest(self._rig.model.revision), route)
                    await trio.sleep(0.07)
                    crowd.receive()

    async def exceed_quota(self, member: MemoryMember, seconds: float) -> None:
        """Fill the database and free it again. The member that raises the alarm may be removed in between."""
        member = self._clients.voter(self._random.choice([[member], self._cluster.members[1:]]))
        await self._rig.alarms.fill(member)
        if self._random.random() < 0.7:
            await self.remove_member(member, seconds)
        await trio.sleep(seconds)
        await self._rig.alarms.free_space()
        if self._random.random() < 0.5:
            await self.raise_alarm(await self._next_to_disarm() or member, 1.5)

    async def _next_to_disarm(self) -> MemoryMember | None:
        with trio.move_on_after(1.5):
            member_id = await self._monitor.wait_for("alarm disarmed")
            return next((member for member in self._cluster.running if member.id == member_id), None)
        return None

    async def raise_alarm(self, member: MemoryMember, seconds: float) -> None:
        await self._rig.alarms.raise_manually(member.id, seconds)

    async def renew_late(self, member: MemoryMember, _: float) -> None:
        """Renew a lease through every member just as the leader proposes its expiry."""
        if lease := await self._call(member, m.LeaseGrantRequest(TTL=2)):
            await trio.sleep(1.5)
            with trio.move_on_after(1.5):
                await self._monitor.wait_for("lease expiring")
            async with trio.open_nursery() as nursery:
                for one in self._cluster.running * 2:  # the route is random, and only some are served inline
                    nursery.start_soon(self._call, one, m.LeaseKeepAliveRequest(ID=lease.ID))

    async def reuse_lease_ids(self, member: MemoryMember, _: float) -> None:
        """Revoke leases of every age and grant their IDs again, while checkpoints and expiries fall due."""
        grant, lease_ids = partial(m.LeaseGrantRequest, TTL=TTL_SECONDS_MAX), []

        async def create() -> None:
            if lease := await self._call(self._cluster.leader() or member, grant()):
                lease_ids.append(lease.ID)

        async with trio.open_nursery() as nursery:
            for _ in range(3 * TTL_SECONDS_MAX):
                nursery.start_soon(create)
                await trio.sleep(1 / 3)
            with trio.move_on_after(1):  # start between two polls, because the leader waits for each expiry
                await self._monitor.wait_for("lease expiring")
            await trio.sleep(0.2)
            leader, reused = self._cluster.leader() or member, [*lease_ids]
            for other in self._cluster.others(leader):  # the requests stay uncommitted in the leader's log
                nursery.start_soon(self.stall_wal, other, 0.8)
            for make, pause_seconds in ((m.LeaseRevokeRequest, 0.1), (grant, 0.9), (m.LeaseKeepAliveRequest, 0)):
                for lease_id in reused:
                    nursery.start_soon(self._call, leader, make(ID=lease_id))
                await trio.sleep(pause_seconds)

    async def slow_link(self, member: MemoryMember, seconds: float) -> None:
        """Delay a member's messages, and keep reading there while the others write."""
        if member.is_leader and self._random.random() < 0.6:  # a slow follower does not slow down the writes
            member = self._clients.voter(self._cluster.others(member))
        links = Counter(frozenset((member.name, other.name)) for other in self._cluster.others(member))
        self._cluster.network.transit.slow_links += links
        async with trio.open_nursery() as nursery:
            ends_at, interval_seconds = trio.current_time() + seconds, min(seconds, 1.2) / 12
            nursery.start_soon(self._write_steadily, self._cluster.leader() or member, 12, interval_seconds)
            for _ in range(12):
                nursery.start_soon(self._call, member, m.RangeRequest(**ALL_KEYS))
                await trio.sleep(self._random.uniform(0.5, 1) * interval_seconds)
            await trio.sleep_until(ends_at)
            self._cluster.network.transit.slow_links -= links

    async def post_slowly(self, member: MemoryMember, seconds: float) -> None:
        """Make a member send by POST over links of limited bandwidth, because the others cannot dial it."""
        network, others = self._cluster.network, self._cluster.others(member)
        for other in others:
            network.block_dials(other.name, member.name)
            network.limit_bandwidth(other.name, member.name, self._random.choice([2e4, 2e5]))
            network.drop_connections(other.name, member.name)
        await self._write_steadily(member, 12, seconds / 12)
        for other in others:
            network.block_dials(other.name, member.name, is_blocked=False)
            network.limit_bandwidth(other.name, member.name, math.inf)

    async def stall_watchers(self, member: MemoryMember, seconds: float) -> None:
        hosts = ["proxy", *(one.name for one in self._cluster.members)]
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.cut, [(host, watchers.HOST) for host in hosts], seconds)
            await self._write_steadily(member, 20, 0)

    async def compact(self, *_: object) -> None:
        await self._workload.compact()

    async def defragment(self, member: MemoryMember, _: float) -> None:
        await self._workload.compact()
        await self._call(member, m.DefragmentRequest())

    async def backup(self, member: MemoryMember, _: float) -> None:
        """Check that a backup and a hash include a deletion that the engine may not have yet."""
        run = member.is_running and member.parts  # the process that acknowledges the deletion
        if (deletion := await self._call(member, m.DeleteRangeRequest(**ALL_KEYS))) is None:
            return
        revision = deletion.header.revision
        client = Client(channel=await self._clients.channel(self._clients.route(member)), random=self._random)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._compare_hashes, revision)
            with suppress(EtcdError), trio.move_on_after(TIMEOUT_SECONDS), NamedTemporaryFile(buffering=0) as file:
                async with client.snapshot() as pieces:
                    async for piece in pieces:
                        file.write(piece)
                if member.is_running and member.parts is run:  # after a restart it may still be replaying its log
                    # A new store is at revision 1 without any record, so its summary says 0.
                    assert max(1, summarize_database(Path(file.name)).revision) >= revision, (
                        "a snapshot is missing a deletion that was acknowledged before the snapshot began"
                    )

    async def _compare_hashes(self, revision: int) -> None:
        hashes: dict[int, int] = {}
        for member in self._cluster.running:
            if found := await self._call(member, m.HashKVRequest(revision=revision)):
                if self._rig.model.compacted >= revision and not self._rig.model.states[revision]:
                    return  # as in etcd, compacting a revision that deleted the last key changes its hash
                assert hashes.setdefault(found.compact_revision, found.hash) == found.hash, (
                    f"members returned different HashKV hashes for one revision: {found}"
                )

    async def move_leader(self, *_: object) -> None:
        if leader := self._cluster.leader():
            await self._call(leader, m.MoveLeaderRequest(targetID=self._random.choice(self._cluster.running).id))

    async def add_member(self, *_: object) -> None:
        async with self._reconfiguring:
            if member := await self._add(is_learner=self._random.random() < 0.5):
                await self._promote(member)

    async def add_learner(self, *_: object) -> None:
        """Add a learner that stays one, unless a later fault promotes or removes it."""
        async with self._reconfiguring:
            if not self.learners:
                await self._add(is_learner=True)

    async def promote_learner(self, *_: object) -> None:
        async with self._reconfiguring:
            for member in self.learners:
                await self._promote(member)

    async def _add(self, *, is_learner: bool) -> MemoryMember | None:
        if len(self._cluster.members) >= MEMBERS_MAX:
            return None
        url = str(_peer_url(self._cluster._size))
        while not (added := next((one for one in self._membership() if url in one.peer_urls), None)):
            await self._reconfigure(m.MemberAddRequest(peerURLs=[url], isLearner=is_learner))
        listed = [m.Member(ID=one.id, name=one.name, peerURLs=list(one.peer_urls)) for one in self._membership()]
        member = self._cluster.new_member(m.MemberAddResponse(member=m.Member(ID=added.id), members=listed))
        member._id = added.id  # it may be killed before it has run
        if is_learner:
            self._rig.health.learner_urls.add(member.client_url)
        while not await _try_to_join(member):  # noqa: ASYNC110 # as a service manager would
            await trio.sleep(_RETRY_SECONDS)
        while self._waits_for_deletion(member):  # noqa: ASYNC110 # the deletion has a deadline of its own
            await trio.sleep(_RETRY_SECONDS)
        return member

    def _waits_for_deletion(self, new: MemoryMember) -> bool:
        """A snapshot stops before an unfinished large deletion, and a member ignores one that does not list it."""
        if new.serves_peers and new.parts.machine.applied.index:
            return False
        machines = [one.parts.machine for one in self._cluster.running if one.serves_peers]
        states = [machine.written.conf_state for machine in machines if machine.is_behind]
        return any(new.id not in state.voters + state.learners for state in states)

    async def _promote(self, member: MemoryMember) -> None:
        while not any(one.id == member.id and not one.is_learner for one in self._membership()):
            await self._reconfigure(m.MemberPromoteRequest(ID=member.id))
        self._rig.health.learner_urls.discard(member.client_url)

    async def remove_member(self, member: MemoryMember, _: float) -> None:
        """Remove a member, except the first, which the proxy needs, or one of two voters, which tolerate no fault."""
        async with self._reconfiguring:
            voters = len(self._cluster.members) - len(self.learners)
            if member not in self._cluster.members[1:] or (voters < 3 and member not in self.learners):
                return
            self.leaving.add(member)
            while not any(one.parts.machine.members.is_removed(member.id) for one in self._cluster.running):
                await self._reconfigure(m.MemberRemoveRequest(ID=member.id))
            await member.wait_ended()
            self._cluster.members = tuple(self._cluster.others(member))

    async def update_members(self, *_: object) -> None:
        """Send membership changes to all members at the same time. Raft must admit only one at a time."""
        async with trio.open_nursery() as nursery:
            for member in self._cluster.running:
                urls = [str(url) for url in member.config.initial_advertise_peer_urls]
                nursery.start_soon(self._call, member, m.MemberUpdateRequest(ID=member.id, peerURLs=urls))
                nursery.start_soon(self._call, member, m.StatusRequest())
                nursery.start_soon(self._send_invalid_change, member)

    async def _send_invalid_change(self, member: MemoryMember) -> None:
        """Send a change that is committed, but that every member must refuse to apply."""
        first = self._cluster.members[0]  # it is never removed
        taken = [str(url) for url in first.config.initial_advertise_peer_urls]
        changes = [
            (m.MemberRemoveRequest(ID=1), ErrorKind.MEMBER_NOT_FOUND),
            (m.MemberUpdateRequest(ID=1, peerURLs=["http://other:2380"]), ErrorKind.MEMBER_NOT_FOUND),
            (m.MemberPromoteRequest(ID=1), ErrorKind.MEMBER_NOT_FOUND),
            (m.MemberAddRequest(peerURLs=taken), ErrorKind.PEER_URL_EXIST),
        ]
        await self._clients.expect_refusal(*self._random.choice(changes), self._clients.route(member))

    def _membership(self) -> tuple[Member, ...]:
        machines = [member.parts.machine for member in self._cluster.running]
        return max(machines, key=lambda machine: machine.applied.index).members.members() if machines else ()

    async def _reconfigure(self, request: object) -> None:
        if not await self._call(self._clients.voter(self._cluster.members), request):
            await trio.sleep(_RETRY_SECONDS)


async def _try_to_join(member: MemoryMember) -> bool:
    """Start a new member. It refuses to while its peers are unreachable or do not know it yet."""
    has_started = True
    try:
        await member.start()
    except* StartRefused:
        has_started = False
    return has_started
