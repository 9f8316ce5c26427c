"""The tasks that belong to a client."""

import trio
import trio.testing

from trioetcd.client.blocks import Tasks


async def test_tasks_are_cancelled_in_the_order_in_which_they_started():
    """An order that depends on memory addresses would make two simulations with the same seed differ."""
    started, cancelled = [], []

    async def wait(number):
        def abort(_):
            cancelled.append(number)
            return trio.lowlevel.Abort.SUCCEEDED

        started.append(number)
        await trio.lowlevel.wait_task_rescheduled(abort)

    async with trio.open_nursery() as nursery:
        tasks = Tasks(nursery)
        for number in range(100):
            tasks.start_soon(wait, number)
        await trio.testing.wait_all_tasks_blocked()
        tasks.cancel()
    assert cancelled == started
