"""The quota, operators' alarms and altered records, with the checks of what members conclude from them."""

from random import Random

import trio

from tests.simulation.clients import Clients
from tests.simulation.health import Health
from tests.simulation.model import CORRUPT, NOSPACE, Model
from tests.simulation.requests import ALL_KEYS, ops
from tests.simulation.workload import Workload
from tests.simulation.world import TIGHT_QUOTA_BYTES
from trioetcd.api import messages as m
from trioetcd.config import StartRefused
from trioetcd.node.space import quota_monitor
from trioetcd.storage.mvcc.records import decode_record
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember

_FILLER_BYTES = 2500  # an entry must fit into half of a WAL segment
_NEVER = [m.Compare(m.CompareResult.LESS, m.CompareTarget.VERSION, key=b"absent", version=0)]
_WRAPPERS = (
    lambda put: put,
    lambda put: m.TxnRequest(success=ops(put)),
    lambda put: m.TxnRequest(_NEVER, failure=ops(put)),
    lambda put: m.TxnRequest(success=ops(m.TxnRequest(_NEVER, failure=ops(put)))),
)


class Alarms:
    def __init__(
        self, cluster: MemoryCluster, model: Model, health: Health, clients: Clients, workload: Workload, random: Random
    ) -> None:
        self._cluster = cluster
        self._model = model
        self._health = health
        self._clients = clients
        self._workload = workload
        self._random = random
        self._config = cluster.members[0].config

    async def fill(self, member: MemoryMember) -> None:
        """Write through one member until it refuses. It has applied each write before it admits the next."""
        if self._config.quota_bytes == TIGHT_QUOTA_BYTES:
            route, prefix = self._clients.route(member), b"q/%d/" % self._random.getrandbits(32)
            wrap = self._random.choice(_WRAPPERS)
            for number in range(TIGHT_QUOTA_BYTES // _FILLER_BYTES + 3):
                put = self._workload.put(prefix + b"%d" % number)
                put.value = put.value.ljust(_FILLER_BYTES, b".")
                if await self._clients.call(wrap(put), route) is None:
                    return
            kept = [key for key in self._model.states[-1] if key.startswith(prefix)]
            assert len(kept) <= number, f"the quota was not enforced: {member.name}"

    async def free_space(self) -> None:
        if self._config.quota_bytes == TIGHT_QUOTA_BYTES:
            await self._clients.call(m.DeleteRangeRequest(key=b"q/", range_end=b"\0"), self._clients.voter_route())
            request = m.CompactionRequest(revision=self._model.revision, physical=True)
            await self._clients.call(request, self._clients.voter_route())

    async def raise_manually(self, member_id: int, seconds: float) -> None:
        alarm = self._random.choice([NOSPACE, NOSPACE, CORRUPT])
        await self._clients.call(m.AlarmRequest(m.AlarmAction.ACTIVATE, member_id, alarm), self._clients.voter_route())
        async with trio.open_nursery() as nursery:
            for _ in range(4):
                nursery.start_soon(self._workload.step)
                await trio.sleep(seconds / 4)
        await self.disarm_manual()

    async def disarm_manual(self) -> None:
        for (alarm, member_id), is_manual in self._model.alarms.items():
            if is_manual:
                request = m.AlarmRequest(m.AlarmAction.DEACTIVATE, member_id, alarm)
                await self._clients.call(request, self._clients.voter_route())

    async def check_recovery(self) -> None:
        """Once the cluster is healthy and has space, the quota's alarms clear by themselves."""
        await self.disarm_manual()
        if self._config.quota_bytes == TIGHT_QUOTA_BYTES and self._random.random() < 0.5:
            await self._wait_cleared()
            await self._check_unforeseen_growth()
        await self._wait_cleared()

    async def _check_unforeseen_growth(self) -> None:
        """A small request can copy a large value. The alarm must follow, and refuse only what adds data."""
        member, call, model = self._clients.voter(), self._clients.call, self._model
        route, machine, put = self._clients.route(member), member.parts.machine, self._workload.put(b"q/copied")
        put.value = put.value.ljust(_FILLER_BYTES, b".")
        await self._cluster.wait_for(  # it would free space meanwhile
            lambda: (
                max(machine.store.compact_revision, 0) >= model.compacted and not machine.store.compaction.is_pending
            ),
            "the last compaction to finish",
        )
        keeps_history = not (self._config.auto_compaction or self._config.compact_when_full)
        while machine.used_bytes < TIGHT_QUOTA_BYTES and keeps_history and await call(put, route):
            put = m.PutRequest(key=put.key, ignore_value=True)
        if machine.used_bytes >= TIGHT_QUOTA_BYTES and keeps_history:
            seconds = 2 * self._health.bound_seconds + 1
            await self._cluster.wait_for(lambda: model.has_alarm(NOSPACE), "NOSPACE", timeout_seconds=seconds)
            route = self._clients.voter_route()
            deletion = await call(m.DeleteRangeRequest(key=b"absent"), route)
            assert deletion is not None, "a deletion was refused during NOSPACE"
            for request in (m.LeaseGrantRequest(TTL=2), *(wrap(self._workload.put()) for wrap in _WRAPPERS)):
                assert await call(request, route) is None, f"a write was accepted despite a NOSPACE alarm: {request}"

    async def _wait_cleared(self) -> None:
        await self.free_space()
        seconds = (1 + len(self._model.alarms)) * (quota_monitor.INTERVAL_SECONDS + self._health.bound_seconds)
        await self._cluster.wait_for(lambda: not self._model.alarms, "alarms to clear", timeout_seconds=seconds + 2)

    async def check_altered_records(self) -> None:
        """Alter a value on one or two members, and check who is blamed. This ruins the cluster, so it comes last."""
        cluster, config, clients = self._cluster, self._config, self._clients
        interval = config.corrupt_check_interval_seconds or config.compact_hash_check_interval_seconds
        if len(cluster.members) == 1 or not (interval or config.initial_corrupt_check):
            return
        await cluster.wait_for(lambda: all(one.serves_clients for one in cluster.members), "all members to serve")
        revision = (await clients.call(self._workload.put(), clients.voter_route())).header.revision
        await cluster.wait_converged()
        victims = {
            self._random.choice([cluster.leader(), member]) for member in self._random.sample(cluster.members, 2)
        }
        victims = [member for member in cluster.members if member in victims][: self._random.randint(1, 2)]
        for member in victims:
            self._alter(member, revision)
        if not interval:
            await self._check_refused_start(victims[0], revision)
            return
        groups = cluster.members, [*filter(clients.is_voter, cluster.members)]
        has_majority = all(sum(one not in victims for one in group) > len(group) // 2 for group in groups)
        expected = {(CORRUPT, member.id if has_majority else 0) for member in victims}
        self._model.corrupt_members |= {member_id for _, member_id in expected}
        if not config.corrupt_check_interval_seconds:
            await clients.call(m.CompactionRequest(revision=revision), clients.voter_route())
        seconds = 2 * (interval + self._health.bound_seconds)  # a check in progress may miss the change
        await cluster.wait_for(
            lambda: expected <= self._model.alarms.keys(), "corruption to be detected", timeout_seconds=seconds
        )
        for request in (self._workload.put(), m.DeleteRangeRequest(**ALL_KEYS), m.LeaseGrantRequest(TTL=2)):
            assert await clients.call(request, clients.voter_route()) is None, (
                f"a write was accepted despite a CORRUPT alarm: {request}"
            )

    def _alter(self, member: MemoryMember, revision: int) -> None:
        """Change the value that was written at `revision`, differently on each member."""
        machine = member.parts.machine
        ((key, record),) = machine.store.records(revision, revision)
        assert decode_record(record).value, "the record chosen for corruption must have a value, but is a tombstone"
        machine.engine.write([(key, record[:-1] + bytes([128 + self._cluster.members.index(member)]))])
        self._model.corrupt_members.add(member.id)

    async def _check_refused_start(self, member: MemoryMember, revision: int) -> None:
        ((key, altered),) = member.parts.machine.store.records(revision, revision)
        await member.parts.write_behind.flush()
        compacted = self._model.compacted
        await member.stop()
        try:
            await member.start()
        except* StartRefused:
            pass
        else:
            # Startup installs an unused received snapshot that has the index of its own, and then replays the WAL.
            is_repaired = member.parts.machine.engine.get(key) != altered
            assert is_repaired or self._model.compacted > compacted, (
                f"a member with corrupt data was allowed to start: {member.name}"
            )
