"""Linearizable reads: one ReadIndex round serves everyone who asks while the round before it runs (thesis 6.4).

A round asks the core for an index under an id of its own. A retry has a new id: an answer to an old one may have been
given by a leader that is none any more, and taking it was how stale reads came about (etcd issue 20418).
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple, Protocol

import trio

from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.node.consensus.gathering import RecentAnswers, gather
from trioetcd.node.consensus.leadership import Leadership
from trioetcd.node.parking import Parked, Signal, Waiter
from trioetcd.raft.types import ReadState, make

RETRY_SECONDS: Final = 0.5
_TURN_SECONDS: Final = 0.02
"""A thousand small reads take half of it. 500 of 900 kB took so long that the leader lost its office."""
_READS_A_LOOK: Final = 8


class ReadIndexSource(Protocol):
    """Source of read indexes: the core."""

    def read_index(self, context: bytes) -> None:
        """Ask; a `ReadState` with the same context follows, or nothing."""


class AppliedIndex(Protocol):
    """The index that the state machine has applied."""

    @property
    def applied_index(self) -> int:
        """The index of the last applied entry."""
        ...

    @property
    def applied_term(self) -> int:
        """The term of that entry."""
        ...

    def when_applied(self, index: int, call: Callable[[], None]) -> None:
        """Have `call` called once `index` is applied."""


class SoleVoter(Protocol):
    """Tells if this member decides without others."""

    @property
    def is_only_voter(self) -> bool:
        """True if no other member votes."""
        ...


class ReadsStatus(NamedTuple):
    """Counts of rounds since the start."""

    rounds: int
    failed: int
    late_answers: int  # to an attempt that was given up, and asked again


class _Round(NamedTuple):
    """A round that runs: whom it serves, and what was known of the leader when it began."""

    served: Sequence[Waiter]
    began_at: float
    had_leader: bool
    changes_seen: int


class LinearizableReads:
    """Confirms that reads of the local state are linearizable.

    The driver begins rounds and passes on the core's answers, so that a lone read wakes no task.
    """

    def __init__(
        self,
        *,
        core: ReadIndexSource,
        work: Signal,
        leadership: Leadership,
        applied: AppliedIndex,
        next_id: Callable[[], int],
        membership: SoleVoter,
        timeout_seconds: float,
        slow_seconds: float = math.inf,
    ) -> None:
        self._core = core
        self._work = work
        self._leadership = leadership
        self._applied = applied
        self._next_id = next_id
        self._membership = membership
        self._timeout_seconds = timeout_seconds
        self._slow_seconds = slow_seconds
        self._waiting: list[Waiter] = []
        self._round: _Round | None = None
        self._expected: bytes | None = None  # the id that the core was last asked with, until it answers
        self._asked_at = 0.0
        self._recent = RecentAnswers()
        self._rounds = 0
        self._failed = 0
        self._late_answers = 0

    def may_read_now(self) -> bool:
        """True if the local state is linearizable as it stands.

        So it is for a leader that is the only voter: whatever was acknowledged was applied here first, and nobody
        else can acknowledge anything. After a start that holds once an entry of its own term is applied: all that an
        earlier run acknowledged is before that one.
        """
        leadership = self._leadership
        return leadership.is_leader and self._applied.applied_term == leadership.term and self._membership.is_only_voter

    async def wait_linearizable(self) -> None:
        """Return once a read of the local state is linearizable, at once if it is.

        Raises `ApiError`: leader changed, request timed out. Cancelling it leaves the round to the others in it.
        """
        if not self.may_read_now():
            parked = Parked()
            self.join(parked)
            await parked.wait()

    def join(self, waiter: Waiter) -> None:
        """Wake `waiter` once a read of the local state is linearizable, or fail it as `wait_linearizable` fails."""
        self._waiting.append(waiter)
        if self._round is None:
            self._work.set()

    @property
    def is_due(self) -> bool:
        """True if somebody waits for a round to begin."""
        return self._round is None and bool(self._waiting)

    @property
    def is_burst(self) -> bool:
        """True if a round is due, and more requests are to be expected than those that wait for it."""
        return bool(self._waiting) and self._round is None and self._recent.is_burst(len(self._waiting))

    @property
    def is_answer_near(self) -> bool:
        """True if a round runs whose answer is worth polling for."""
        return self._expected is not None and self._recent.is_next_near

    async def gather(self) -> None:
        """Let a burst that is being read join the round that is due."""
        if self._round is None:
            await gather(self._waiting)

    def begin(self) -> None:
        """Begin a round for those who wait, unless one runs."""
        if self._waiting and self._round is None:
            served, self._waiting = self._waiting, []
            self._rounds += 1
            leadership = self._leadership
            self._ask()
            self._round = make(_Round, (served, self._asked_at, leadership.has_leader, leadership.changes_seen))

    def _ask(self) -> None:
        self._asked_at = trio.current_time()
        self._expected = self._next_id().to_bytes(8, "big")
        self._core.read_index(self._expected)

    def take(self, read_states: Sequence[ReadState]) -> None:
        """Take the core's answers; only the one that the running round expects counts."""
        for state in read_states:
            if state.request_context != self._expected:
                self._late_answers += 1
                continue
            self._expected = None
            if self._applied.applied_index >= state.index:
                self._end()
            else:
                self._applied.when_applied(state.index, partial(self._end_of, self._round))

    def _end_of(self, confirmed: _Round | None) -> None:
        if confirmed is self._round:  # else it failed meanwhile
            self._end()

    def _end(self) -> None:
        """The running round is confirmed, and the state has come that far."""
        assert self._round is not None, "an answer was expected"
        served, began_at, _, _ = self._round
        self._leave()
        now = trio.current_time()
        seconds = now - began_at
        self._recent.note(seconds=seconds, requests=len(served))
        if seconds > self._slow_seconds:
            self._note_slow(served, seconds)
        self._wake(served, now + _TURN_SECONDS)

    def _wake(self, served: Sequence[Waiter], end: float) -> None:
        """Let the waiters read; after the time `end` the rest wait for another round, so that other tasks run."""
        for number, waiter in enumerate(served, 1):
            waiter.wake(None)
            if number % _READS_A_LOOK == 0 and trio.current_time() > end and number < len(served):
                self._waiting[:0] = served[number:]
                self._work.set()
                return

    def _leave(self) -> None:
        self._round = self._expected = None
        if self._waiting:
            self._work.set()

    def note_leader(self) -> None:
        """Another leader is known: the one that was asked does not answer any more, or must not be believed.

        Called before `take` for the same round. A read that had a leader fails at once, as etcd's does, so that its
        client asks again; one that had none goes on with the new one.
        """
        if self._expected is not None:
            self._ask_again()

    def _ask_again(self) -> None:
        assert self._round is not None, "an answer was expected"
        if self._round.had_leader and self._leadership.changes_seen != self._round.changes_seen:
            self._fail(ErrorKind.LEADER_CHANGED)
        else:
            self._ask()
            self._work.set()

    def tick(self) -> None:
        """Ask again where the answer is overdue; fail a round that takes too long."""
        if self._round is None:
            return
        now = trio.current_time()
        if now >= self._round.began_at + self._timeout_seconds:
            self._note_slow(self._round.served, self._timeout_seconds)
            self._fail(ErrorKind.TIMEOUT)
        elif self._expected is not None and now >= self._asked_at + RETRY_SECONDS:
            self._ask_again()

    def _note_slow(self, served: Sequence[Waiter], seconds: float) -> None:
        for waiter in served:
            if waiter.is_waiting:
                waiter.note_slow(seconds)

    def _fail(self, kind: ErrorKind) -> None:
        assert self._round is not None, "only a round that runs can fail"
        served = self._round.served
        self._leave()
        self._failed += 1
        for waiter in served:
            waiter.fail(ApiError.of(kind))  # one object each: raising it adds a traceback to it

    def status(self) -> ReadsStatus:
        """Counts since the start."""
        return ReadsStatus(self._rounds, self._failed, self._late_answers)
