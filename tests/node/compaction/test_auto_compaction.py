"""The schedule of automatic compaction, in isolation on a mock clock and in a cluster."""

from types import SimpleNamespace

import pytest
import trio
from trio.testing import MockClock

from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.config.auto_compaction import AutoCompaction, PeriodicCompaction, RevisionCompaction
from trioetcd.log import null_logger
from trioetcd.node.compaction.auto_compaction import AutoCompactor
from trioetcd.node.leadership import Leadership
from trioetcd.raft.types import NO_NODE, StateType
from trioetcd.storage.engine.memory import MemoryEngine
from trioetcd.storage.internal_ops import HistoryExpired
from trioetcd.storage.mvcc.gaps import Gaps
from trioetcd.storage.requests import RaftRequest
from trioetcd.testing.cluster import MemoryCluster

MINUTE, HOUR, DAY = 60.0, 3600.0, 86400.0


class Rig:
    """Runs a compactor on a store that gains one revision per second, and records its proposals and their times."""

    def __init__(self, what: AutoCompaction, *, leads: bool = True) -> None:
        self.asked: list[tuple[float, int]] = []
        self.error: ApiError | None = None
        self.frozen: int | None = None
        self.leadership = Leadership(member_id=1, clock=trio.current_time)
        if leads:
            self.lead(1)
        rig = self

        class Store:
            compact_revision = -1
            gaps = Gaps()

            @property
            def revision(self) -> int:
                return int(trio.current_time()) + 1 if rig.frozen is None else rig.frozen

            written_revision = revision

        self.store = Store()
        self.compactor = AutoCompactor(
            what=what,
            machine=SimpleNamespace(standby=SimpleNamespace(active=False), store=self.store, engine=MemoryEngine()),
            leadership=self.leadership,
            proposals=self,  # type: ignore[arg-type] # a fake
            wall_seconds=trio.current_time,
            log=null_logger(),
        )

    def lead(self, member: int) -> None:
        self.leadership.update(lead=member, state=StateType.FOLLOWER, term=1)

    async def submit(self, request: RaftRequest, *, bounded: bool) -> object:
        await trio.lowlevel.checkpoint()
        assert isinstance(request.op, HistoryExpired)
        assert not bounded
        self.asked.append((round(trio.current_time(), 3), request.op.revision))
        if self.error in (None, ApiError.of(ErrorKind.COMPACTED)):
            self.store.compact_revision = request.op.revision
        if self.error is not None:
            raise self.error
        return m.CompactionResponse()

    async def run_for(self, seconds: float) -> list[tuple[float, int]]:
        self.asked.clear()
        with trio.move_on_at(trio.current_time() + seconds):
            await trio.sleep_forever()
        return list(self.asked)


async def started(nursery: trio.Nursery, what: AutoCompaction, *, leads: bool = True) -> Rig:
    rig = Rig(what, leads=leads)
    await nursery.start(rig.compactor.run)
    return rig


async def test_periodic_mode_compacts_once_per_retention_period_if_retention_is_under_an_hour(
    autojump_clock: MockClock, nursery: trio.Nursery
) -> None:
    rig = await started(nursery, PeriodicCompaction(5 * MINUTE))
    assert await rig.run_for(15.5 * MINUTE) == [(300, 1), (600, 301), (900, 601)]


async def test_periodic_mode_compacts_hourly_if_retention_exceeds_an_hour(
    autojump_clock: MockClock, nursery: trio.Nursery
) -> None:
    rig = await started(nursery, PeriodicCompaction(10 * HOUR))
    asked = await rig.run_for(12.05 * HOUR)
    assert asked == [(10 * HOUR, 1), (11 * HOUR, 3601), (12 * HOUR, 7201)]


async def test_a_revision_is_not_compacted_twice(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    rig = await started(nursery, PeriodicCompaction(5 * MINUTE))
    rig.frozen = 1
    assert await rig.run_for(5.2 * MINUTE) == [(300, 1)]
    assert await rig.run_for(60 * MINUTE) == []
    rig.frozen = 9
    (asked,) = await rig.run_for(30 * MINUTE)
    assert asked[1] == 9


async def test_a_failed_compaction_is_retried_without_waiting_a_full_period(
    autojump_clock: MockClock, nursery: trio.Nursery
) -> None:
    rig = await started(nursery, PeriodicCompaction(5 * MINUTE))
    rig.error = ApiError.of(ErrorKind.TIMEOUT)
    assert await rig.run_for(5.6 * MINUTE) == [(300, 1), (330, 31)]
    rig.error = ApiError.of(ErrorKind.COMPACTED)  # a client compacted first, which counts as success
    assert await rig.run_for(5 * MINUTE) == [(360, 61)]


async def test_a_member_compacts_only_while_it_is_the_leader(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    rig = await started(nursery, PeriodicCompaction(5 * MINUTE), leads=False)
    assert await rig.run_for(20.1 * MINUTE) == []
    rig.lead(1)
    assert await rig.run_for(MINUTE) == [(1230, 931)]
    rig.lead(NO_NODE)
    assert await rig.run_for(HOUR) == []


async def test_revision_mode_compacts_every_five_minutes_if_there_are_new_revisions(
    autojump_clock: MockClock, nursery: trio.Nursery
) -> None:
    rig = await started(nursery, RevisionCompaction(400))
    assert await rig.run_for(15.1 * MINUTE) == [(600, 201), (900, 501)]
    rig.frozen = 901
    assert await rig.run_for(HOUR) == []


@pytest.mark.parametrize(
    ("what", "seconds", "revision"), [(PeriodicCompaction(10.0), 31, 11), (RevisionCompaction(4), 301, 7)]
)
async def test_auto_compaction_brings_all_members_to_the_same_compact_revision(
    autojump_clock: MockClock, what: AutoCompaction, seconds: float, revision: int
) -> None:
    async with MemoryCluster(3, auto_compaction=what) as cluster:
        for number in range(10):
            await cluster.client.put("key", f"{number}")
        await trio.sleep(seconds)
        await cluster.wait_converged()
        assert {member.parts.machine.store.compact_revision for member in cluster.members} == {revision}


async def test_auto_compaction_works_with_auth_enabled(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1, auto_compaction=RevisionCompaction(4)) as cluster:
        for number in range(10):
            await cluster.client.put("key", f"{number}")
        machine = cluster.members[0].parts.machine
        for change in (
            m.AuthUserAddRequest(name="root", options=m.UserAddOptions(no_password=True)),
            m.AuthUserGrantRoleRequest(user="root", role="root"),
            m.AuthEnableRequest(),
        ):
            await cluster.members[0].parts.proposals.submit(RaftRequest(change))
        assert machine.auth.enabled
        await trio.sleep(301)
        assert machine.store.compact_revision == 7


@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize(("up_seconds", "down_seconds"), [(40.0, 0.0), (0.0, 40.0)])
async def test_restarts_more_frequent_than_the_retention_do_not_prevent_compaction(
    autojump_clock: MockClock, size: int, up_seconds: float, down_seconds: float
) -> None:
    written_at: dict[int, float] = {}
    async with MemoryCluster(size, auto_compaction=PeriodicCompaction(100.0)) as cluster:
        for _ in range(10):
            started = trio.current_time()
            written_at[(await cluster.members[0].client.put("key", "value")).header.revision] = started
            await trio.sleep(up_seconds)
            await restart(cluster, down_seconds)
            compacted = cluster.members[0].parts.machine.store.compact_revision
            assert trio.current_time() - written_at.get(compacted, -HOUR) >= 100
        await cluster.wait_converged()
        assert max(written_at) - cluster.members[0].parts.machine.store.compact_revision <= 4


async def test_daily_restarts_do_not_prevent_compaction_with_a_retention_of_a_month(autojump_clock: MockClock) -> None:
    rig = Rig(PeriodicCompaction(30 * DAY))
    for _ in range(32):
        with trio.move_on_after(DAY):
            await rig.compactor.run()  # which begins with the stored samples
    assert 2 * DAY - 2 * HOUR < rig.store.compact_revision <= 2 * DAY


async def restart(cluster: MemoryCluster, down_seconds: float = 0.0) -> None:
    for member in cluster.members:
        await member.stop()
    await trio.sleep(down_seconds)
    async with trio.open_nursery() as nursery:
        for member in cluster.members:
            nursery.start_soon(member.start)


async def test_revision_mode_compacts_in_a_member_that_never_runs_for_five_minutes(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1, auto_compaction=RevisionCompaction(4)) as cluster:
        for number in range(10):
            await cluster.client.put("key", f"{number}")
        await restart(cluster)
        await trio.sleep(1)
        assert cluster.members[0].parts.machine.store.compact_revision == 7


@pytest.mark.parametrize(("offset_seconds", "is_during_restart"), [(1e6, False), (-1e6, False), (-1e6, True)])
async def test_a_clock_change_neither_shortens_the_retention_nor_stops_compaction(
    autojump_clock: MockClock, offset_seconds: float, is_during_restart: bool
) -> None:
    async with MemoryCluster(1, auto_compaction=PeriodicCompaction(100.0)) as cluster:
        (member,) = cluster.members
        for step in range(2):
            await cluster.client.put("key", "value")
            await trio.sleep(20)
            if step == is_during_restart:
                member.wall_offset_seconds = offset_seconds
        await restart(cluster)
        await trio.sleep(50)
        assert member.parts.machine.store.compact_revision < 2
        await trio.sleep(200)
        assert member.parts.machine.store.compact_revision == 3
