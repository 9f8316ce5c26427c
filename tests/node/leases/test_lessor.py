"""The lessor on a manual clock: expiry, keep-alives, promotion, checkpoints and cost."""

import math
from collections.abc import Sequence

import pytest

from tests.storage.applying import do
from trioetcd.api import messages as m
from trioetcd.node.leadership import Leadership
from trioetcd.node.leases.lessor import RETRY_SECONDS, Lessor
from trioetcd.raft.types import NO_NODE, StateType
from trioetcd.storage.engine.memory import MemoryEngine
from trioetcd.storage.internal_ops import LeaseExpired, LeasesRemaining
from trioetcd.storage.machine import StateMachine

SELF, OTHER = 1, 2
EXTENSION = 1.0
INTERVAL = 60.0
DAY = 86_400


class World:
    """A state machine, a leadership state, and a lessor with a manual clock."""

    def __init__(self, *, checkpoints: bool = False, interval_seconds: float = INTERVAL) -> None:
        self.now = 100.0
        self.term = 1
        self.machine = StateMachine.open(engine=MemoryEngine())
        self.leadership = Leadership(member_id=SELF, clock=lambda: self.now)
        self.lessor = Lessor(
            machine=self.machine,
            leadership=self.leadership,
            clock=lambda: self.now,
            extension_seconds=EXTENSION,
            checkpoint_interval_seconds=interval_seconds if checkpoints else None,
        )

    def lead(self, member_id: int = SELF) -> None:
        self.term += 1
        state = StateType.LEADER if member_id == SELF else StateType.FOLLOWER
        self.leadership.update(lead=member_id, state=state, term=self.term)
        self.do(m.AlarmRequest())  # stands for the leader's first entry
        assert self.lessor.term == (
            self.term if member_id == SELF else None
        )  # detected on the next access, such as the expiry check

    def do(self, *ops: object) -> Sequence[object]:
        return do(self.machine, *ops, term=self.term)

    def grant(self, lease_id: int, ttl: int) -> None:
        self.do(m.LeaseGrantRequest(ID=lease_id, TTL=ttl))

    def revoke(self, lease_id: int) -> None:
        self.do(LeaseExpired(term=self.term, lease_id=lease_id))

    def expired(self, limit: int = 500) -> list[int]:
        return [lease.id for lease in self.lessor.take_expired(limit)]

    def remaining(self, lease_id: int) -> float:
        lease = self.lessor.find(lease_id)
        assert lease is not None
        return self.lessor.remaining_seconds(lease)

    def renew(self, lease_id: int) -> int:
        lease = self.lessor.find(lease_id)
        assert lease is not None
        return self.lessor.renew(lease)

    def record(self) -> list[tuple[int, int]]:
        """Take the due checkpoints and apply them."""
        taken = self.lessor.checkpoint(self.lessor.take_checkpoints_due(500))
        self.do(LeasesRemaining(term=self.term, checkpoints=taken))
        return [(one.ID, one.remaining_TTL) for one in taken]


@pytest.fixture
def world() -> World:
    world = World()
    world.lead()
    return world


def test_an_expired_lease_is_reported_repeatedly_until_it_is_revoked(world: World) -> None:
    world.grant(1, 10)
    world.now += 9.9
    assert world.expired() == []
    world.now += 0.1
    assert world.expired() == [1]
    assert world.expired() == []
    world.now += RETRY_SECONDS
    assert world.expired() == [1]
    world.revoke(1)
    world.now += RETRY_SECONDS
    assert world.expired() == []


def test_a_keep_alive_postpones_lease_expiry(world: World) -> None:
    world.grant(1, 10)
    for _ in range(5):
        world.now += 9
        assert world.renew(1) == 10
        assert world.expired() == []
    world.now += 9.9
    assert world.expired() == []
    world.now += 0.1
    assert world.expired() == [1]


def test_each_poll_returns_a_limited_number_of_expired_leases(world: World) -> None:
    for number in range(1, 6):
        world.grant(number, 10)
    world.now += 10
    looks = [world.expired(2), world.expired(2), world.expired(2)]
    assert [len(look) for look in looks] == [2, 2, 1]
    assert {lease for look in looks for lease in look} == {1, 2, 3, 4, 5}


def test_only_the_leader_expires_leases(world: World) -> None:
    world.grant(1, 10)
    world.lead(OTHER)
    world.now += 100
    assert world.expired() == []
    assert world.lessor.find(1) is None
    world.lead(NO_NODE)
    assert world.expired() == []


def test_a_new_leader_resets_ttls_and_extends_them_by_an_election_timeout(world: World) -> None:
    world.lead(OTHER)
    world.grant(1, 10)
    world.now += 1000
    world.lead()
    assert world.remaining(1) == 10  # the extension is not reported
    world.now += 10.5
    assert world.remaining(1) == 0.5
    assert world.expired() == []
    world.now += 0.5
    assert world.expired() == [1]


def test_reelection_in_a_new_term_resets_ttls(world: World) -> None:
    world.grant(1, 10)
    world.now += 9
    world.lead()  # no other leader was seen in between
    world.now += 9
    assert world.expired() == []
    assert world.remaining(1) == 2


def test_a_new_leader_spreads_out_leases_that_would_expire_together(world: World) -> None:
    world.lead(OTHER)
    for number in range(1, 3001):
        world.grant(number, 10)
    world.lead()
    world.now += 10 + EXTENSION
    due = 0
    for _ in range(8):
        taken = world.expired()
        assert len(taken) <= 376
        due += len(taken)
        world.do(*(LeaseExpired(term=world.term, lease_id=one) for one in taken))
        world.now += 0.5
    assert 2600 < due < 2650


def test_the_leader_lists_leases_in_order_of_expiry(world: World) -> None:
    for lease_id, ttl in ((1, 60), (2, 5), (-7, 50), (4, 5)):
        world.grant(lease_id, ttl)
    assert world.lessor.lease_ids() == [2, 4, -7, 1]
    world.renew(2)
    world.now += 1
    world.renew(2)
    assert world.lessor.lease_ids() == [4, 2, -7, 1]
    world.lead(OTHER)
    assert world.lessor.lease_ids() == [1, 2, -7, 4]


def test_the_next_leader_resumes_from_the_checkpointed_ttl() -> None:
    world = World(checkpoints=True)
    world.lead()
    world.grant(1, 1000)
    world.grant(2, 120)  # too short for checkpoints
    world.now += 59
    assert world.record() == []
    world.now += 241.5
    assert world.record() == [(1, 700)]  # 699.5, rounded up
    world.lead(OTHER)
    world.now += 5
    world.lead()
    assert world.remaining(1) == 701
    world.now += 700
    assert world.expired() == [2]
    world.now += 1
    assert world.expired() == [1]


@pytest.mark.parametrize(
    ("ttl", "bound", "interval"),
    [(600, math.inf, 60), (DAY, math.inf, 1440), (7 * DAY, math.inf, 10_080), (7200, 300, 120), (DAY, 300, 300)],
)
def test_the_interval_grows_with_the_ttl_up_to_its_bound(ttl: int, bound: float, interval: int) -> None:
    world = World(checkpoints=True, interval_seconds=bound)
    world.lead()
    world.grant(1, ttl)
    written = []
    while not world.expired():
        due_in = world.lessor.seconds_until_due()
        world.now += due_in - 1 / 128
        assert (world.record(), world.expired()) == ([], [])
        world.now += 1 / 128
        written += [remaining for _, remaining in world.record()]
        assert due_in == pytest.approx(interval, abs=0.1) or world.remaining(1) == 0
    assert world.now == 100 + ttl
    assert written[0] == ttl - interval + 1  # rounded up
    assert written[-1] == 120
    assert len(written) <= ttl / interval


def test_a_renewed_lease_is_still_checkpointed() -> None:
    world = World(checkpoints=True)
    world.lead()
    world.grant(1, 1000)
    for _ in range(3):
        world.now += 100
        world.renew(1)
    world.now += 301
    assert world.record() == []  # its client may be about to renew it
    world.now += 1.5
    assert world.record() == [(1, 698)]
    world.now += INTERVAL
    assert world.record() == [(1, 638)]
    lease = world.lessor.find(1)
    assert lease is not None
    assert world.lessor.is_checkpointed(lease)
    world.lessor.postpone(lease)
    world.lessor.note_clearing([lease], world.machine.applied.index + 2)
    world.now += INTERVAL
    assert world.record() == []
    assert world.lessor.is_checkpointed(lease)
    assert world.lessor.is_clearing(lease)
    world.do(LeasesRemaining(term=world.term, checkpoints=[m.LeaseCheckpoint(ID=1, remaining_TTL=0)]))
    assert not world.lessor.is_checkpointed(lease)
    assert not world.lessor.is_clearing(lease)
    world.renew(1)
    assert not world.lessor._cleared_at, "the lessor must stop tracking a lease once its checkpoint has been cleared"


def test_a_clearing_entry_does_not_cover_a_later_checkpoint() -> None:
    world = World(checkpoints=True)
    world.lead()
    world.grant(1, 1000)
    (lease,) = world.lessor.leases()
    world.lessor.note_clearing([lease], world.machine.applied.index + 1)
    world.lessor.checkpoint([lease])
    world.do(LeasesRemaining(term=world.term, checkpoints=[m.LeaseCheckpoint(ID=1, remaining_TTL=0)]))
    assert world.lessor.is_checkpointed(lease)
    assert not world.lessor.is_clearing(lease)


@pytest.mark.parametrize(("earlier", "last", "expected"), [(300, 0, 1000), (0, 300, 301)])
def test_a_new_leader_uses_the_checkpoints_that_it_applies_after_its_election(earlier, last, expected) -> None:
    world = World(checkpoints=True)
    world.lead(OTHER)
    world.grant(1, 1000)
    world.do(LeasesRemaining(term=world.term, checkpoints=[m.LeaseCheckpoint(ID=1, remaining_TTL=earlier)]))
    world.leadership.update(lead=SELF, state=StateType.LEADER, term=world.term + 1)
    world.now += 2000
    assert (world.lessor.term, world.expired(), world.lessor.take_checkpoints_due(500)) == (None, [], [])
    world.do(LeasesRemaining(term=world.term, checkpoints=[m.LeaseCheckpoint(ID=1, remaining_TTL=last)]))
    world.lead()
    assert world.remaining(1) == expected
    assert world.lessor.is_checkpointed(world.lessor.find(1)) == bool(last)


def test_no_remaining_ttl_is_recorded_when_checkpoints_are_disabled(world: World) -> None:
    world.grant(1, 1000)
    world.now += 900
    assert world.record() == []


def test_revoked_leases_leave_no_state_behind(world: World) -> None:
    for number in range(1, 20_001):
        world.grant(number, 9_000_000_000)
        world.do(m.LeaseRevokeRequest(ID=number))
    assert len(world.lessor._expiries) < 2000  # there is no public accessor
    status = world.lessor.status()
    assert (status.granted, status.revoked, status.leases, status.expired) == (20_000, 20_000, 0, 0)


def test_revoked_leases_leave_no_state_behind_a_lease_that_expires_earlier(world: World) -> None:
    world.grant(1, 3600)
    for number in range(2, 5000):
        world.now += 0.1
        world.grant(number, 86_400)
        world.do(m.LeaseRevokeRequest(ID=number))
        assert world.expired() == []
    assert len(world.lessor._expiries._buckets) < 2000  # there is no public accessor
    world.now += 3600
    assert world.expired() == [1]


def test_dropping_revoked_leases_from_the_schedules_looks_none_up(monkeypatch: pytest.MonkeyPatch) -> None:
    """It is one step without heartbeats, and each lookup searches up to 25 shards beside a million leases."""
    world = World(checkpoints=True)
    world.lead()
    leases = world.machine.leases
    for number in range(1, 2001):
        leases.grant(number, DAY)
    looked_up: list[int] = []
    monkeypatch.setattr(leases, "find", lambda lease_id: looked_up.append(lease_id) or leases.all.find(lease_id))
    for number in range(1, 1999):
        leases.revoke(number)
    assert len(looked_up) == 0
    assert max(len(world.lessor._expiries), len(world.lessor._checkpoints)) < 1000  # there is no public accessor
    world.now += INTERVAL
    assert sorted(lease_id for lease_id, _ in world.record()) == [1999, 2000]
    world.now += DAY
    assert sorted(world.expired()) == [1999, 2000]
