"""Busy polling stops at its time limit or when the CPU is contended, and resumes later."""

import os

import pytest

from trioetcd.net.sockets.busy_poll import ITERATIONS_MAX, LATE_YIELDS_MAX, REVIEW_SECONDS, YIELD_SECONDS_MAX, BusyPoll

POLL_SECONDS = 0.00001


class Machine:
    """A fake clock that advances on each poll and yield."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now = 0.0
        self.yield_seconds = 0.0
        self.is_scarce = False
        self.reviews = 0
        monkeypatch.setattr(os, "sched_yield", self._yield)

    def _yield(self) -> None:
        self.now += self.yield_seconds

    def review(self) -> bool:
        self.reviews += 1
        return self.is_scarce

    def looks(self, poll: BusyPoll, seconds_max: float = 20.5 * POLL_SECONDS) -> int:
        found = 0
        for _ in poll.turns(seconds_max):
            found += 1
            self.now += POLL_SECONDS
        return found


@pytest.fixture
def machine(monkeypatch: pytest.MonkeyPatch) -> Machine:
    return Machine(monkeypatch)


@pytest.fixture
def poll(machine: Machine) -> BusyPoll:
    return BusyPoll(stopwatch=lambda: machine.now, is_processor_scarce=machine.review)


def test_polling_stops_at_its_time_limit(machine: Machine, poll: BusyPoll) -> None:
    assert machine.looks(poll) == 21
    assert machine.looks(poll, seconds_max=1.0) == ITERATIONS_MAX


def test_cpu_contention_pauses_polling(machine: Machine, poll: BusyPoll) -> None:
    machine.yield_seconds = 0.003
    assert machine.looks(poll) == 0
    machine.yield_seconds = 0.0
    assert machine.looks(poll) == 21, "a single slow sched_yield() must not pause polling"
    machine.yield_seconds = 0.003
    for _ in range(LATE_YIELDS_MAX - 1):
        before = machine.now
        assert machine.looks(poll) == 0
        assert machine.now > before, "polling must continue until LATE_YIELDS_MAX sched_yield() calls were slow"
    given_away = machine.now
    machine.now += 0.9 * REVIEW_SECONDS
    assert machine.looks(poll) == 0
    assert machine.now == given_away + 0.9 * REVIEW_SECONDS, "sched_yield() must not be called while polling is paused"
    machine.now += 0.2 * REVIEW_SECONDS
    machine.yield_seconds = 0.5 * YIELD_SECONDS_MAX
    assert machine.looks(poll) > 0


def test_the_polling_pause_grows_exponentially_under_sustained_cpu_contention(machine: Machine, poll: BusyPoll) -> None:
    pauses = []
    machine.yield_seconds = 0.003
    for _ in range(7):
        for _ in range(LATE_YIELDS_MAX):
            start = machine.now
            machine.looks(poll)
            assert machine.now > start, "polling must continue until LATE_YIELDS_MAX sched_yield() calls were slow"
        pause = 0.0
        while not poll._is_free(machine.now):  # private, because polling would end the pause
            machine.now += 0.25
            pause += 0.25
        pauses.append(round(pause))
    assert pauses == [1, 2, 4, 8, 16, 32, 32]


def test_busy_polling_is_suspended_while_a_cpu_quota_applies(machine: Machine, poll: BusyPoll) -> None:
    machine.is_scarce = True
    for _ in range(5):
        assert machine.looks(poll) == 0
    assert machine.reviews == 1
    machine.is_scarce = False
    machine.now += REVIEW_SECONDS
    assert machine.looks(poll) == 21


def test_polling_can_be_disabled(machine: Machine) -> None:
    assert machine.looks(BusyPoll(stopwatch=lambda: machine.now, is_enabled=False)) == 0
