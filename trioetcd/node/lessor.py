"""The clock of leases on the leader: when each expires, and which revocations and checkpoints are due.

    granted, or this member begins to lead --> a time at which it expires --> due --> a revocation, through the log
    kept alive ---------------------------------^ moved forward

Only the leader has times. A new leader gives every lease its remaining TTL (all of it, unless a checkpoint says less)
plus an election timeout, since no keep-alive is possible without a leader. So a lease never ends early, and the times
of a former leader do not count (`LeaseExpired.term`).

Each lease is on a schedule once. Keeping it alive moves `Lease.expires_at` and leaves the schedule alone; a lease that
comes up too early is put back at its time. So a keep-alive costs the same however many leases there are, and each lease
is looked at once a TTL.
"""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from math import ceil
from typing import Final, NamedTuple

import trio

from trioetcd import garbage
from trioetcd.api import messages as m
from trioetcd.node.consensus.leadership import Leadership
from trioetcd.storage.leases import Lease, Leases
from trioetcd.storage.machine import StateMachine

REVOKE_RATE: Final = 1000
"""Revocations a second, at most: that many leases may be lost at once without holding up everything else (etcd's)."""

RETRY_SECONDS: Final = 3.0
"""After this time an expired lease is returned again, in case its revocation has failed."""

_SPREAD_RATE: Final = 3 * REVOKE_RATE // 4
_STALE_ENTRIES_MAX: Final = 1024
_MOMENT_SECONDS: Final = 1 / 64
_LOOKED_AT_MAX: Final = 10_000  # about 10 ms


class _Schedule:
    """Leases by the moment in which they are to be looked at: 8 bytes for each, where a heap needs objects."""

    def __init__(self) -> None:
        self._moments: dict[int, list[Lease]] = {}
        self._order: list[int] = []  # a heap of the keys of `_moments`
        self._count = 0

    def __len__(self) -> int:
        return self._count

    def add(self, at: float, lease: Lease) -> None:
        """Have `take` return a lease at a time, or up to a moment later."""
        moment = ceil(at / _MOMENT_SECONDS)
        leases = self._moments.get(moment)
        if leases is None:
            leases = self._moments[moment] = []
            heapq.heappush(self._order, moment)
        leases.append(lease)
        self._count += 1

    def take(self, now: float) -> Iterator[Lease]:
        """Take what is due, up to a bound; the rest is left for the next call."""
        for _ in range(_LOOKED_AT_MAX):
            while self._order and not self._moments[self._order[0]]:
                del self._moments[heapq.heappop(self._order)]
            if not self._order or self._order[0] * _MOMENT_SECONDS > now:
                return
            self._count -= 1
            yield self._moments[self._order[0]].pop()

    def keep(self, wanted: Callable[[Lease], bool]) -> None:
        """Drop what is not wanted any more."""
        for moment, leases in self._moments.items():
            self._moments[moment] = [lease for lease in leases if wanted(lease)]
        self._count = sum(map(len, self._moments.values()))


class LessorStatus(NamedTuple):
    """The number of leases now, and counts of lease events since the start."""

    leases: int
    granted: int
    renewed: int
    revoked: int
    expired: int


class Lessor:
    """Measures leases while this member leads. Synchronous; times are Trio's, in seconds.

    Every call first checks whether leadership was gained or lost.
    """

    def __init__(
        self,
        *,
        machine: StateMachine,
        leadership: Leadership,
        clock: Callable[[], float],
        extension_seconds: float,
        checkpoint_interval_seconds: float | None,
    ) -> None:
        self._machine = machine
        self._leadership = leadership
        self._clock = clock
        self._extension_seconds = extension_seconds
        self._checkpoint_interval_seconds = checkpoint_interval_seconds
        self._term: int | None = None  # in which the timers were made; None while another member leads
        self._leases = machine.leases
        self._expiries = _Schedule()
        self._checkpoints = _Schedule()
        self._to_checkpoint: set[int] = set()  # IDs of the leases in `_checkpoints`
        self._checkpointed: set[int] = set()
        self._clearing: Counter[int] = Counter()
        self._gone: dict[int, trio.Event] = {}
        self._granted = self._renewed = self._revoked = self._expired = 0
        machine.leases.on_granted = self._on_granted
        machine.leases.on_revoked = self._on_revoked
        machine.leases.on_checkpointed = self._on_checkpointed

    # -- who leads

    @property
    def term(self) -> int | None:
        """The term in which this member leads, as far as it knows; None when it does not."""
        leadership = self._leadership
        if not leadership.is_leader or self._machine.standby.active:  # a standby starts its timers when promoted
            if self._term is not None:
                self._demote()
        elif self._term != leadership.term or self._leases is not self._machine.leases:
            self._promote(leadership.term)
        return self._term

    def _demote(self) -> None:
        self._term = None
        self._expiries = _Schedule()
        self._checkpoints = _Schedule()
        self._to_checkpoint = set()
        self._checkpointed = set()
        self._clearing = Counter()
        for event in self._gone.values():
            event.set()
        self._gone.clear()

    def _promote(self, term: int) -> None:
        """Begin to measure the leases as leader in `term`."""
        self._demote()
        leases = self._machine.leases
        with garbage.paused_if_settled():  # it took 400 of 500 ms while the schedule of 100,000 leases was made
            self._start_all(leases, self._clock())
        self._term, self._leases = term, leases

    def _start_all(self, leases: Leases, now: float) -> None:
        begin = now + self._extension_seconds
        for lease in leases.all.values():
            lease.expires_at = begin + _left_seconds(lease)
        if len(leases) > REVOKE_RATE:
            _spread(sorted(leases.all.values(), key=_expiry))
        for lease in leases.all.values():
            self._expiries.add(lease.expires_at, lease)
            self._plan_checkpoint(lease, now)
        self._checkpointed = {lease.id for lease in leases.all.values() if lease.remaining_ttl_seconds > 0}

    # -- what apply tells

    def _on_granted(self, lease: Lease) -> None:
        self._granted += 1
        self._machine.durations.lease_ttl.observe(lease.ttl_seconds)
        if self.term is not None and not lease.expires_at:  # a promotion just now has set it already
            now = self._clock()
            lease.expires_at = now + lease.ttl_seconds
            self._expiries.add(lease.expires_at, lease)
            self._plan_checkpoint(lease, now)

    def _on_revoked(self, lease: Lease) -> None:
        self._revoked += 1
        self._to_checkpoint.discard(lease.id)
        self._checkpointed.discard(lease.id)
        if (event := self._gone.pop(lease.id, None)) is not None:
            event.set()
        many = 2 * len(self._leases) + _STALE_ENTRIES_MAX
        for schedule in (self._expiries, self._checkpoints):
            if len(schedule) > many:
                schedule.keep(self._is_current)

    def _on_checkpointed(self, lease: Lease) -> None:
        """A former leader recorded what is left, or took that back, and this member leads already.

        Its times were made of what it had applied when it began to lead, and entries of earlier terms may still have
        been on their way: a keep-alive that was answered would be forgotten.
        """
        if self.term is None or self._machine.applied.term == self._term:
            return
        if lease.remaining_ttl_seconds > 0:
            self._checkpointed.add(lease.id)
        else:
            self._checkpointed.discard(lease.id)
        lease.expires_at = max(lease.expires_at, self._clock() + self._extension_seconds + _left_seconds(lease))

    def _is_current(self, lease: Lease) -> bool:
        """True unless it was revoked; there may be another one with its ID."""
        return self._leases.find(lease.id) is lease

    # -- keeping alive

    def find(self, lease_id: int) -> Lease | None:
        """A lease with its time; None if it does not exist, and on a member that does not lead."""
        return self._leases.find(lease_id) if self.term is not None else None

    def is_expired(self, lease: Lease) -> bool:
        """True if the lease has expired: it is about to be revoked and cannot be renewed."""
        return lease.expires_at <= self._clock()

    def is_checkpointed(self, lease: Lease) -> bool:
        """True if the log may hold a remaining time for the lease, which a keep-alive has to clear first."""
        return lease.id in self._checkpointed

    @contextmanager
    def clearing(self, lease: Lease) -> Iterator[None]:
        """Within the block the log's remaining time for a lease is cleared, and no checkpoint is taken."""
        clearing, checkpointed = self._clearing, self._checkpointed  # of this term
        clearing[lease.id] += 1
        try:
            yield
        finally:
            clearing[lease.id] -= 1
            if not clearing[lease.id]:
                del clearing[lease.id]
        checkpointed.discard(lease.id)

    def renew(self, lease: Lease) -> int:
        """Give a lease that has not expired its whole TTL again, from now on; return that."""
        now = self._clock()
        lease.expires_at = now + lease.ttl_seconds
        self._plan_checkpoint(lease, now)
        self._renewed += 1
        return lease.ttl_seconds

    def remaining_seconds(self, lease: Lease) -> float:
        """The remaining time, from 0 to the granted TTL: the extension of a promotion is not shown."""
        return max(0.0, min(lease.expires_at - self._clock(), float(lease.ttl_seconds)))

    async def wait_gone(self, lease: Lease) -> None:
        """Return when the lease was revoked, or this member leads no more."""
        await self._gone.setdefault(lease.id, trio.Event()).wait()

    def lease_ids(self) -> list[int]:
        """List all leases: on the leader in the order of expiry, elsewhere in the order of grants."""
        if self.term is None:
            return list(self._machine.leases.all)
        return [lease.id for lease in sorted(self._leases.all.values(), key=_expiry)]

    def key_count(self, lease_id: int) -> int:
        """Number of keys attached to a lease, on any member."""
        lease = self._machine.leases.find(lease_id)
        return 0 if lease is None else len(lease.keys)

    # -- what is due

    def take_expired(self, limit: int) -> list[Lease]:
        """Expired leases, to be revoked in `term`. One that still exists after 3 seconds is returned again."""
        due: list[Lease] = []
        if self.term is None:
            return due
        now = self._clock()
        for lease in self._expiries.take(now):
            if not self._is_current(lease):
                continue
            if lease.expires_at > now:
                self._expiries.add(lease.expires_at, lease)
                continue
            self._expiries.add(now + RETRY_SECONDS, lease)
            due.append(lease)
            if len(due) == limit:
                break
        return due

    def count_expired(self) -> None:
        """Count a lease that was revoked because its time was over."""
        self._expired += 1

    def take_checkpoints(self, limit: int) -> list[m.LeaseCheckpoint]:
        """The checkpoints that are due, with the remaining time of each lease, to be proposed in `term`."""
        taken: list[m.LeaseCheckpoint] = []
        if self.term is None or self._checkpoint_interval_seconds is None:
            return taken
        now = self._clock()
        for lease in self._checkpoints.take(now):
            if not self._is_current(lease):
                continue
            self._to_checkpoint.discard(lease.id)
            # Rounded up: a checkpoint may never shorten a lease.
            remaining = ceil(lease.expires_at - now)
            if 0 < remaining < lease.ttl_seconds and not self._clearing[lease.id]:
                self._checkpointed.add(lease.id)
                taken.append(m.LeaseCheckpoint(ID=lease.id, remaining_TTL=remaining))
            self._plan_checkpoint(lease, now)
            if len(taken) == limit:
                break
        return taken

    def _plan_checkpoint(self, lease: Lease, now: float) -> None:
        """A lease that ends before the next checkpoint would be needs none."""
        interval = self._checkpoint_interval_seconds
        if interval is not None and lease.id not in self._to_checkpoint and lease.expires_at - now > interval:
            self._to_checkpoint.add(lease.id)
            self._checkpoints.add(now + interval - _MOMENT_SECONDS, lease)  # not too late for the look that comes then

    def status(self) -> LessorStatus:
        """The number of leases, and counts since the start."""
        return LessorStatus(
            leases=len(self._machine.leases),
            granted=self._granted,
            renewed=self._renewed,
            revoked=self._revoked,
            expired=self._expired,
        )


def _left_seconds(lease: Lease) -> int:
    return lease.remaining_ttl_seconds or lease.ttl_seconds


def _expiry(lease: Lease) -> float:
    return lease.expires_at


def _spread(leases: list[Lease]) -> None:
    """Let no more leases expire in a second than can be revoked, some of them later than they would have."""
    free_at = 0.0
    for lease in leases:
        lease.expires_at = free_at = max(lease.expires_at, free_at)
        free_at += 1 / _SPREAD_RATE
