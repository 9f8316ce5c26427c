import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from trioetcd.scheduling.waiters import Parked, Signal


async def test_wait_returns_immediately_if_the_signal_is_already_set() -> None:
    signal = Signal()
    signal.set()
    signal.set()
    await signal.wait()
    assert not signal.is_set, "one wait() must clear the signal, even after two set() calls"
    with trio.move_on_after(0) as scope:
        await signal.wait()
    assert scope.cancelled_caught


async def test_a_signal_wakes_the_waiting_task(nursery: trio.Nursery) -> None:
    signal = Signal()
    woken: list[int] = []

    async def wait() -> None:
        await signal.wait()
        woken.append(1)

    nursery.start_soon(wait)
    await wait_all_tasks_blocked()
    assert woken == []
    signal.set()
    await wait_all_tasks_blocked()
    assert woken == [1]


async def test_a_cancelled_wait_leaves_the_signal_set() -> None:
    signal = Signal()
    with trio.move_on_after(0):
        await signal.wait()
    signal.set()
    with trio.move_on_after(0) as scope:
        await signal.wait()
    assert scope.cancelled_caught
    assert signal.is_set
    await signal.wait()


async def test_a_parked_task_receives_the_value_passed_to_wake(nursery: trio.Nursery) -> None:
    parked = Parked()
    got: list[object] = []

    async def wait() -> None:
        got.append(await parked.wait())

    nursery.start_soon(wait)
    await wait_all_tasks_blocked()
    assert parked.is_waiting
    parked.wake("value")
    parked.wake("too late")
    await wait_all_tasks_blocked()
    assert got == ["value"]
    assert not parked.is_waiting


async def test_a_parked_task_raises_the_error_passed_to_fail(nursery: trio.Nursery) -> None:
    parked = Parked()

    async def wait() -> None:
        with pytest.raises(ValueError, match="refused"):
            await parked.wait()

    nursery.start_soon(wait)
    await wait_all_tasks_blocked()
    parked.fail(ValueError("refused"))
    parked.fail(ValueError("too late"))


async def test_waking_a_parked_task_after_its_wait_was_cancelled_is_ignored() -> None:
    parked = Parked()
    with trio.move_on_after(0):
        await parked.wait()
    assert not parked.is_waiting
    parked.wake("value")


async def test_wait_returns_the_value_if_wake_was_called_before_wait() -> None:
    parked = Parked()
    parked.wake("value")
    assert not parked.is_waiting
    parked.fail(ValueError("too late"))
    assert await parked.wait() == "value"
