"""Batching waits for the rest of a burst, but not for a few requests or a slow trickle."""

import pytest
import trio
from trio.testing import assert_no_checkpoints, wait_all_tasks_blocked

from trioetcd.node.consensus.gathering import gather


async def arrive(waiting: list[int], *, size: int, times: int, turns: int) -> None:
    """Add `size` requests every `turns` event loop iterations."""
    for _ in range(times):
        waiting += [0] * size
        for _ in range(turns):
            await trio.lowlevel.checkpoint()


@pytest.mark.parametrize("size", [0, 1, 3, 512, 5000])
async def test_very_small_and_very_large_batches_are_proposed_without_waiting(size: int) -> None:
    with assert_no_checkpoints():
        await gather([0] * size)


@pytest.mark.parametrize("size", [2, 8, 40])
async def test_a_batch_waits_for_the_end_of_a_burst_of_requests(nursery: trio.Nursery, size: int) -> None:
    waiting = [0] * 4
    nursery.start_soon(lambda: arrive(waiting, size=size, times=10, turns=1))
    await trio.lowlevel.checkpoint()
    await gather(waiting)
    assert len(waiting) == 4 + 10 * size


async def test_a_batch_stops_waiting_for_more_requests_at_its_size_limit(nursery: trio.Nursery) -> None:
    waiting = [0] * 4
    nursery.start_soon(lambda: arrive(waiting, size=64, times=1000, turns=1))
    await gather(waiting)
    assert 512 <= len(waiting) < 512 + 3 * 64
    nursery.cancel_scope.cancel()


@pytest.mark.parametrize("size", [2, 8, 20])
async def test_a_steady_flood_of_costly_requests_delays_a_batch_only_briefly(nursery: trio.Nursery, size: int) -> None:
    waiting = [0] * 4
    nursery.start_soon(lambda: arrive(waiting, size=size, times=1000, turns=1))
    await gather(waiting)
    assert len(waiting) <= 4 + 20 * size
    nursery.cancel_scope.cancel()


async def test_infrequent_requests_are_not_delayed(nursery: trio.Nursery) -> None:
    """One request every two iterations is not a burst."""
    waiting = [0] * 4
    nursery.start_soon(lambda: arrive(waiting, size=1, times=1000, turns=2))
    await trio.lowlevel.checkpoint()
    await gather(waiting)
    assert len(waiting) < 10
    await wait_all_tasks_blocked()
