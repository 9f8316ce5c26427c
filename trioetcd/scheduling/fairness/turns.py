"""Gives each client a budget of work in each iteration of the event loop.

A call needs several iterations, so long ones raise its latency. Without a budget, an iteration serves all that a
flood has sent. With one, a step runs immediately while its client has budget left, and is otherwise deferred to
`Turns.run`. A deferred socket is not read, so the excess stays in the kernel and TCP slows the client down.

Trio does not report iterations. A budget therefore runs down over any number of them, and is renewed in the iteration
after half of it is spent. A step's cost may be known only afterward, so a client can go into debt and skip turns.

Short iterations mean small batches, which cost a flood a tenth of its rate. So a client that has been alone for a while
gets several budgets at a time. That lengthens only the first iteration that a newcomer waits for.
"""

from collections import deque
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import Final

import trio

from trioetcd.scheduling.fairness import flows
from trioetcd.scheduling.fairness.flows import Client, Flow, Scheduler
from trioetcd.scheduling.fairness.queue import FairQueue
from trioetcd.scheduling.hangups import HELD_SECONDS

_BUDGETS_PER_ITERATION: Final = 4
"""Further busy clients wait for the next iteration, so that Raft's ticks are on time however many there are.

A client that is alone gets all of them.
"""
_DEBT_BUDGETS_MAX: Final = 16
_ALONE_AFTER_ITERATIONS: Final = 32
"""More than an ordinary call of another client needs to finish."""


class Turns(Scheduler):
    """Renews budgets and runs deferred steps. Requires `run` to be running."""

    def __init__(self, *, outbox: AbstractContextManager[None] | None = None) -> None:
        """`outbox` sends the responses of an iteration's steps when its block ends."""
        self._outbox = outbox or nullcontext()
        self._deferred: FairQueue[Callable[[], object]] = FairQueue()
        self._renewing: deque[Client] = deque()  # includes every client that has deferred steps
        self._idle = trio.lowlevel.ParkingLot()
        self.latest: Client | None = None
        self._iterations_alone = 0

    def switch_to(self, client: Client) -> None:
        self.latest, self._iterations_alone = client, 0

    def renew(self, client: Client) -> None:
        """Renew a client's budget in the next iteration."""
        if not client.is_renewing:
            client.is_renewing = True
            self._renewing.append(client)
            self._idle.unpark_all()

    def defer(self, flow: Flow, step: Callable[[], object], *, first: bool) -> None:
        steps = self._deferred.items_of(flow)
        if first:
            steps.appendleft(step)
        else:
            steps.append(step)
        if flow.waiting_since is None:
            flow.waiting_since = trio.current_time()
            self.renew(flow.client)

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Give the clients their turns until cancelled."""
        task_status.started()
        while True:
            if self._renewing:
                await trio.lowlevel.checkpoint()
            else:
                await self._idle.park()
            with self._outbox:
                self._serve_clients()

    def _serve_clients(self) -> None:
        budget, waiting = flows.BUDGET, self._deferred.clients
        cost_left = _BUDGETS_PER_ITERATION * budget
        self._iterations_alone = self._iterations_alone + 1 if len(self._renewing) == 1 else 0
        granted = cost_left if self._iterations_alone > _ALONE_AFTER_ITERATIONS else budget
        for _ in range(len(self._renewing)):
            client = self._renewing.popleft()
            client.spent = debt = min(max(client.spent - granted, budget - granted), _DEBT_BUDGETS_MAX * budget)
            while client.spent < budget and client in waiting:
                self._serve_flow(client)
            if 2 * client.spent >= budget:
                self._renewing.append(client)
            else:
                client.is_renewing = False
            cost_left -= client.spent - debt
            if cost_left <= 0:
                return

    def _serve_flow(self, client: Client) -> None:
        """Run a flow's steps until the budget is spent. Its responses then share one write to the socket."""
        flow, steps = self._deferred.next_of(client)
        since, flow.waiting_since = flow.waiting_since, None
        assert since is not None, "a flow with deferred steps is waiting"
        flow.was_held |= trio.current_time() - since >= HELD_SECONDS
        while steps and flow.client.spent < flows.BUDGET and flow.waiting_since is None:
            steps.popleft()()
        client.spent += 1  # even a turn in which nothing was charged to this client must count
        self._deferred.end_turn(flow)
        if steps:
            flow.waiting_since = since
            self.renew(flow.client)
