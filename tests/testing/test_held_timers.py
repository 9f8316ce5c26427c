"""Routine timers fire on time, unless a simulated member holds them."""

import math

import pytest
import trio
from trio.testing import MockClock

from trioetcd.scheduling import routine
from trioetcd.testing.timers import HeldTimers


async def poll(times: list[float], needed_in: routine.NeededIn | None = None, work_seconds: float = 0) -> None:
    while True:
        await routine.sleep(2, needed_in=needed_in)
        times.append(trio.current_time())
        await trio.sleep(work_seconds)


@pytest.fixture
def timers() -> HeldTimers:
    return HeldTimers()


async def test_a_real_member_polls_on_time_and_never_asks_for_the_need(
    autojump_clock: MockClock, nursery: trio.Nursery
) -> None:
    times: list[float] = []
    nursery.start_soon(poll, times, lambda: pytest.fail("this would cost CPU time at every poll"))
    with routine.move_on_after(7):
        await trio.sleep_forever()
    assert await routine.sleep_until(7.5) == 7.5
    assert (times, trio.current_time(), routine.resumed_at()) == ([2, 4, 6], 7.5, -math.inf)


async def test_a_held_timer_fires_once_more_and_resumes_in_phase(
    autojump_clock: MockClock, nursery: trio.Nursery, timers: HeldTimers
) -> None:
    times: list[float] = []
    others: list[float] = []
    with routine.using(timers):
        nursery.start_soon(poll, times)
    nursery.start_soon(poll, others)
    await trio.sleep(3)
    with timers.held():
        await trio.sleep_until(100.5)
    await trio.sleep_until(105)
    assert (times, timers.resumed_at) == ([2, 4, 102, 104], 100.5)
    assert others == list(range(2, 105, 2))


async def test_a_check_that_began_before_the_hold_is_repeated(
    autojump_clock: MockClock, nursery: trio.Nursery, timers: HeldTimers
) -> None:
    times: list[float] = []
    with routine.using(timers):
        nursery.start_soon(poll, times, None, 1)
    await trio.sleep(2.5)
    with timers.held():
        await trio.sleep(100)
    assert times == [2, 5]


async def test_a_held_poll_fires_at_the_first_repetition_that_finds_work(
    autojump_clock: MockClock, nursery: trio.Nursery, timers: HeldTimers
) -> None:
    times: list[float] = []
    due_at = math.inf
    with routine.using(timers):
        nursery.start_soon(poll, times, lambda: due_at - trio.current_time())
    with timers.held():
        await trio.sleep(3)
        for due_at, until in ((math.inf, 20), (30.5, 25), (60.5, 63), (0, 65)):  # noqa: B007 # the poll reads it
            timers.update(trio.current_time())
            await trio.sleep_until(until)
    assert times == [2, 62, 64]


async def test_a_postponed_tick_reports_its_new_time(autojump_clock: MockClock, timers: HeldTimers) -> None:
    async def hold() -> None:
        with timers.held():
            await trio.sleep(10.5)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(hold)
        with routine.using(timers):
            assert await routine.sleep_until(1) == 1
            assert await routine.sleep_until(2) == trio.current_time() == 11
