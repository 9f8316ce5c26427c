"""A leader whose process has exited is replaced immediately, but a false alarm does not depose a live leader."""

from dataclasses import replace
from itertools import pairwise
from random import Random

import pytest
import structlog
import trio
from structlog.testing import LogCapture
from trio.testing import MockClock, wait_all_tasks_blocked

from trioetcd.api import messages as m
from trioetcd.frontend.keep_alive_call import renew_once
from trioetcd.node.calls import ANYONE
from trioetcd.node.consensus.fast_failover import JITTER_HEARTBEATS, FastFailover
from trioetcd.node.leadership import Leadership
from trioetcd.peer.transport import Transport
from trioetcd.raft.types import NO_NODE, StateType
from trioetcd.testing.cluster import MemoryCluster

ONE, LEADER, THIRD = 1, 2, 3
HEARTBEAT_SECONDS = 0.1
ELECTION_SECONDS = 1.0


class Core:
    """A fake Raft follower whose campaigns never succeed."""

    def __init__(self, leadership: Leadership) -> None:
        self._leadership = leadership
        self.campaigns: list[float] = []

    def forget_leader(self) -> None:
        self._leadership.update(lead=NO_NODE, state=StateType.FOLLOWER, term=1)

    def campaign(self) -> None:
        self.campaigns.append(trio.current_time())


class Case:
    """One follower of `LEADER`, with its clock at 0."""

    def __init__(self, *, pre_vote: bool = True) -> None:
        self.leadership = Leadership(member_id=ONE, clock=trio.current_time)
        self.leadership.update(lead=LEADER, state=StateType.FOLLOWER, term=1)
        self.core = Core(self.leadership)
        self.gone = FastFailover(
            driver=self.core,
            leadership=self.leadership,
            random=Random(7),
            clock=trio.current_time,
            pre_vote=pre_vote,
            heartbeat_seconds=HEARTBEAT_SECONDS,
            election_seconds=ELECTION_SECONDS,
            log=structlog.wrap_logger(None, processors=[LogCapture()]),
        )


@pytest.fixture
async def case(nursery: trio.Nursery) -> Case:
    case = Case()
    await nursery.start(case.gone.run)
    return case


async def test_a_follower_campaigns_within_a_heartbeat_interval_of_detecting_a_dead_leader(
    autojump_clock: MockClock, case: Case
) -> None:
    case.gone.note(LEADER)
    assert not case.leadership.has_leader
    assert not case.core.campaigns, (
        "the follower must delay its campaign, so that the other followers can detect the dead leader first"
    )
    await trio.sleep(HEARTBEAT_SECONDS)
    assert len(case.core.campaigns) == 1


async def test_fast_failover_stops_campaigning_after_one_election_timeout(
    autojump_clock: MockClock, case: Case
) -> None:
    begin = trio.current_time()
    for _ in range(30):
        case.gone.note(LEADER)
        await trio.sleep(2 * HEARTBEAT_SECONDS)
    assert len(case.core.campaigns) > 1
    assert max(case.core.campaigns) - begin < ELECTION_SECONDS


async def test_a_dead_follower_triggers_no_campaign(autojump_clock: MockClock, case: Case) -> None:
    case.gone.note(THIRD)
    await trio.sleep(HEARTBEAT_SECONDS)
    assert case.leadership.lead == LEADER
    case.gone.note(LEADER)
    case.leadership.update(lead=THIRD, state=StateType.FOLLOWER, term=2)
    case.gone.note(LEADER)
    await trio.sleep(HEARTBEAT_SECONDS)
    assert case.leadership.lead == THIRD
    assert not case.core.campaigns


async def test_hearing_from_a_leader_that_was_presumed_dead_cancels_the_campaign(
    autojump_clock: MockClock, case: Case
) -> None:
    case.gone.note(LEADER)
    case.leadership.update(lead=LEADER, state=StateType.FOLLOWER, term=1)
    await trio.sleep(HEARTBEAT_SECONDS)
    assert not case.core.campaigns


async def test_without_pre_vote_a_campaign_waits_for_the_election_timeout(
    autojump_clock: MockClock, nursery: trio.Nursery
) -> None:
    case = Case(pre_vote=False)
    await nursery.start(case.gone.run)
    case.gone.note(LEADER)
    await wait_all_tasks_blocked()
    await trio.sleep(ELECTION_SECONDS)
    assert case.leadership.lead == LEADER
    assert not case.core.campaigns


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize("members", [3, 5])
async def test_a_killed_leader_is_replaced_before_an_election_timeout(
    autojump_clock: MockClock, members: int, seed: int
) -> None:
    async with MemoryCluster(members, seed=seed) as cluster:
        old = await cluster.wait_leader()
        await old.services.kv.put(m.PutRequest(key=b"key", value=b"old"), ANYONE)
        await old.kill()
        begin = trio.current_time()
        new = await cluster.wait_leader()
        assert trio.current_time() - begin < ELECTION_SECONDS
        found = await new.services.kv.range(m.RangeRequest(key=b"key"), ANYONE)
        assert found.kvs[0].value == b"old"


async def test_a_partitioned_leader_is_not_replaced_before_the_election_timeout(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster:
        old = await cluster.wait_leader()
        others = [number for number, one in enumerate(cluster.members) if one is not old]
        begin = trio.current_time()
        cluster.partition([cluster.members.index(old)], others)
        await cluster.wait_for(lambda: any(cluster.members[one].is_leader for one in others), "a new leader")
        assert trio.current_time() - begin >= ELECTION_SECONDS - HEARTBEAT_SECONDS


async def test_a_follower_that_wrongly_presumes_the_leader_dead_does_not_depose_it(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster:
        leader = await cluster.wait_leader()
        follower = cluster.others(leader)[0]
        term = leader.parts.leadership.term
        for _ in range(20):
            follower.parts.fast_failover.note(leader.parts.leadership.member_id)
            await trio.sleep(0.15)
        await cluster.wait_for(
            lambda: follower.parts.leadership.has_leader, "the follower to hear from the leader again"
        )
        assert leader.is_leader
        assert leader.parts.leadership.term == follower.parts.leadership.term == term


async def test_refused_connections_make_a_follower_presume_a_live_leader_dead_at_most_once_per_term(
    autojump_clock: MockClock,
) -> None:
    """One follower's connections to the leader are refused. The leader stays in office and reaches it by POST."""
    async with MemoryCluster(3) as cluster:
        leader = await cluster.wait_leader()
        follower = cluster.others(leader)[0]
        before = follower.parts.leadership.changes_seen
        transport = follower.parts.driver._transport
        assert isinstance(transport, Transport)
        peer = transport.peer(leader.id)
        assert peer is not None
        peer.link.update_urls(["http://nowhere:1"])
        cluster.network.drop_connections(leader.name, follower.name)
        for number in range(20):
            await trio.sleep(0.5)
            await follower.services.kv.put(m.PutRequest(key=b"key", value=b"%d" % number), ANYONE)
        assert leader.is_leader
        assert follower.parts.leadership.changes_seen - before <= 1


async def test_after_a_false_report_of_a_dead_leader_further_reports_in_that_term_are_ignored(
    autojump_clock: MockClock, case: Case
) -> None:
    case.gone.note(LEADER)
    case.leadership.update(lead=LEADER, state=StateType.FOLLOWER, term=1)
    case.gone.note(LEADER)
    assert case.leadership.lead == LEADER
    await trio.sleep(ELECTION_SECONDS)
    assert not case.core.campaigns
    case.leadership.update(lead=THIRD, state=StateType.FOLLOWER, term=2)
    case.leadership.update(lead=LEADER, state=StateType.FOLLOWER, term=3)
    case.gone.note(LEADER)
    assert not case.leadership.has_leader, (
        "a dead-leader report must be accepted in a new term, despite earlier false reports"
    )


async def test_repeated_reports_of_a_dead_leader_do_not_restart_a_campaign(
    autojump_clock: MockClock, case: Case
) -> None:
    """Repeated reports must not restart a campaign, which needs two round trips and an fsync."""
    for _ in range(int(ELECTION_SECONDS / 0.01)):
        case.gone.note(LEADER)
        await trio.sleep(0.01)
    campaigns = case.core.campaigns
    assert len(campaigns) > 1
    assert min(b - a for a, b in pairwise(campaigns)) >= JITTER_HEARTBEATS[0] * HEARTBEAT_SECONDS


@pytest.mark.parametrize("seed", range(3))
async def test_an_election_completes_on_slow_disks(autojump_clock: MockClock, seed: int) -> None:
    async with MemoryCluster(3, seed=seed, disk_seconds=0.15) as cluster:
        await (await cluster.wait_leader()).kill()
        begin = trio.current_time()
        await cluster.wait_leader()
        assert trio.current_time() - begin < ELECTION_SECONDS


async def test_five_members_fail_over_quickly_when_the_leader_and_a_follower_die(autojump_clock: MockClock) -> None:
    async with MemoryCluster(5) as cluster:
        old = await cluster.wait_leader()
        begin = trio.current_time()
        for dead in (old, cluster.others(old)[0]):
            await dead.kill()
        await cluster.wait_leader()
        assert trio.current_time() - begin < ELECTION_SECONDS


async def test_a_learner_does_not_campaign_when_the_leader_dies(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster:
        learner = await cluster.add_member(is_learner=True)
        await cluster.wait_converged()
        for _ in range(2):
            leader = await cluster.wait_leader()
            assert leader is not learner
            await leader.kill()
            begin = trio.current_time()
            if len(cluster.running) > 2:
                await cluster.wait_for(lambda: learner.parts.leadership.has_leader, "the learner to see a leader")
                assert trio.current_time() - begin < ELECTION_SECONDS
        await trio.sleep(3 * ELECTION_SECONDS)
        assert not learner.is_leader
        assert learner.parts.leadership.state is StateType.FOLLOWER


async def test_failover_stays_fast_across_repeated_leader_failures(
    autojump_clock: MockClock,
) -> None:
    async with MemoryCluster(3) as cluster:
        for number in range(10):
            leader = await cluster.wait_leader()
            await leader.services.kv.put(m.PutRequest(key=b"key", value=b"%d" % number), ANYONE)
            await leader.kill()
            begin = trio.current_time()
            await cluster.wait_leader()
            assert trio.current_time() - begin < ELECTION_SECONDS
            await leader.start()
            await cluster.wait_converged()


@pytest.mark.parametrize("down_seconds", [0.0, 0.05, 0.15])
async def test_a_quick_leader_restart_does_not_delay_the_election(
    autojump_clock: MockClock, down_seconds: float
) -> None:
    async with MemoryCluster(3) as cluster:
        leader = await cluster.wait_leader()
        begin = trio.current_time()
        await leader.kill()
        await trio.sleep(down_seconds)
        await leader.start()
        await cluster.wait_leader()
        assert trio.current_time() - begin < 2.5 * ELECTION_SECONDS


async def test_a_lease_does_not_expire_early_after_a_fast_failover(autojump_clock: MockClock) -> None:
    """Lease safety must not depend on an election timeout passing between two leaders."""
    async with MemoryCluster(3) as cluster:
        leader = await cluster.wait_leader()
        await leader.services.lease.lease_grant(m.LeaseGrantRequest(ID=7, TTL=4), ANYONE)
        await leader.services.kv.put(m.PutRequest(key=b"key", lease=7), ANYONE)
        await trio.sleep(3)
        answer = await renew_once(leader.services.lease.lease_keep_alive, m.LeaseKeepAliveRequest(ID=7), ANYONE)
        kept_at = trio.current_time()
        assert answer.TTL == 4
        await leader.kill()
        new = await cluster.wait_leader()
        assert trio.current_time() - kept_at < ELECTION_SECONDS
        await trio.sleep_until(kept_at + 3.9)
        assert 7 in new.parts.machine.leases
        await cluster.wait_for(lambda: 7 not in new.parts.machine.leases, "the lease to expire")
        assert trio.current_time() - kept_at < 4 + 3 * ELECTION_SECONDS


@pytest.mark.parametrize("heartbeat_ms", [100, 1000])
async def test_a_member_with_a_longer_election_timeout_does_not_take_over(
    autojump_clock: MockClock, heartbeat_ms: int
) -> None:
    """That is how operators keep a distant member from leading (etcd issue 7566)."""
    async with MemoryCluster(3, start=False) as cluster:
        distant = cluster.members[2]
        distant.config = replace(distant.config, election_timeout_ms=10_000, heartbeat_interval_ms=heartbeat_ms)
        for _ in range(8):
            await cluster.start_all()
            leader = await cluster.wait_leader()
            await trio.sleep(1)
            await cluster.wait_converged()
            assert leader is not distant
            await leader.cancel()
            assert await cluster.wait_leader(timeout_seconds=0.9) is not distant
