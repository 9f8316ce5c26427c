"""A lock that clients get in turn. `trio.Lock` is fair to tasks, so a client's share would grow with its calls."""

import trio

from trioetcd.scheduling.fairness.flows import current_flow
from trioetcd.scheduling.fairness.queue import FairQueue


class FairLock:
    """Admits up to `holders_max` tasks at a time to an `async with` block. Entering is a checkpoint."""

    def __init__(self, holders_max: int = 1) -> None:
        self._free = holders_max  # zero while any task waits
        self._waiting: FairQueue[trio.lowlevel.Task] = FairQueue()

    async def __aenter__(self) -> None:
        await trio.lowlevel.checkpoint_if_cancelled()
        flow = current_flow.get()
        flow.take_turn(0)  # the holder's work is not charged, but other clients are no longer alone
        if self._free:
            self._free -= 1
            await trio.lowlevel.cancel_shielded_checkpoint()
            return
        task = trio.lowlevel.current_task()
        tasks = self._waiting.items_of(flow)
        tasks.append(task)

        def abort(_: object) -> trio.lowlevel.Abort:
            tasks.remove(task)
            self._waiting.drop_if_empty(flow)
            return trio.lowlevel.Abort.SUCCEEDED

        await trio.lowlevel.wait_task_rescheduled(abort)

    async def __aexit__(self, *_: object) -> None:
        clients = self._waiting.clients
        if not clients:
            self._free += 1
            return
        own = current_flow.get().client  # it has just had a turn, so a client that arrived meanwhile goes first
        flow, tasks = self._waiting.next_of(next((one for one in clients if one is not own), own))
        trio.lowlevel.reschedule(tasks.popleft())
        self._waiting.end_turn(flow)
