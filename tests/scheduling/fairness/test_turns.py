"""Budgets, deferred steps and the round-robin lock, without a member."""

from collections import defaultdict
from functools import partial
from itertools import groupby
from random import Random

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from trioetcd.scheduling.fairness.flows import BUDGET, STEP_COST, Client, Flow, current_flow
from trioetcd.scheduling.fairness.lock import FairLock
from trioetcd.scheduling.fairness.turns import Turns


class Iterations:
    """Stands in for the outbox, whose block spans one iteration's deferred steps."""

    def __init__(self):
        self.steps = [[]]

    def __enter__(self):
        self.steps.append([])

    def __exit__(self, *_):
        self.steps.append([])

    def submit(self, flow, name, cost=STEP_COST):
        def step():
            flow.charge(cost)
            self.steps[-1].append(name)

        if flow.take_turn(0):
            step()
        else:
            flow.defer(step)

    @property
    def order(self):
        return [name for steps in self.steps for name in steps]


@pytest.fixture
def iterations():
    return Iterations()


@pytest.fixture
async def turns(nursery, iterations):
    turns = Turns(outbox=iterations)
    await nursery.start(turns.run)
    return turns


@pytest.mark.parametrize("connections", [1, 100])
async def test_a_client_spends_one_budget_per_iteration_however_many_connections_it_has(turns, iterations, connections):
    heavy = Client("heavy")
    for _ in range(connections):
        flow = Flow(heavy, turns)
        for _ in range(10_000 // connections):
            iterations.submit(flow, "heavy")
    iterations.submit(Flow(Client("light"), turns), "light")
    await wait_all_tasks_blocked()
    assert iterations.order.index("light") == BUDGET // STEP_COST
    assert max(len(steps) for steps in iterations.steps[1:60]) == BUDGET // STEP_COST
    assert len(iterations.order) == 10_001
    assert sum(map(bool, iterations.steps)) <= 1.02 * 10_000 * STEP_COST / BUDGET, "a lone client has every iteration"


async def test_a_client_gets_four_budgets_per_iteration_only_while_it_is_alone(turns, iterations):
    heavy = Flow(Client("heavy"), turns)
    for _ in range(300):
        iterations.submit(heavy, "heavy", BUDGET)
    while len(iterations.order) < 100:
        await trio.lowlevel.checkpoint()
    iterations.submit(Flow(Client("light"), turns), "light")
    await wait_all_tasks_blocked()
    sizes = [steps.count("heavy") for steps in iterations.steps if "heavy" in steps]
    runs = [(size, len([*run])) for size, run in groupby(sizes)]
    assert [size for size, _ in runs[:4]] == [1, 4, 1, 4]
    assert runs[2] == (1, 32)


async def test_a_turn_that_has_begun_may_overdraw_one_budget(turns):
    flow = Flow(Client("heavy"), turns)
    assert sum(flow.continue_turn(STEP_COST) for _ in range(10_000)) == 2 * BUDGET // STEP_COST
    assert not flow.take_turn(STEP_COST)


async def test_a_light_connection_waits_for_one_turn_of_its_clients_heavy_one(turns, iterations):
    client = Client("shared")
    heavy, light = Flow(client, turns), Flow(client, turns)
    for _ in range(10_000):
        iterations.submit(heavy, "heavy")
    iterations.submit(light, "light")
    await wait_all_tasks_blocked()
    assert iterations.order.index("light") == 2 * BUDGET // STEP_COST


async def test_a_client_that_pauses_between_its_steps_is_never_deferred(turns):
    flow = Flow(Client("light"), turns)
    for _ in range(500):
        assert all(flow.take_turn(STEP_COST) for _ in range(10))
        await trio.lowlevel.checkpoint()


async def test_clients_get_equal_shares_of_cost_rather_than_of_steps(turns, iterations):
    cheap, costly = Flow(Client("cheap"), turns), Flow(Client("costly"), turns)
    for _ in range(5000):
        iterations.submit(cheap, "cheap", BUDGET // 8)
        iterations.submit(costly, "costly", BUDGET * 4)
    await wait_all_tasks_blocked()
    assert iterations.order[:3300].count("costly") == pytest.approx(100, abs=1), "one step may be on credit"


async def test_an_iteration_stays_short_however_many_clients_are_busy(turns, iterations):
    for number in range(200):
        flow = Flow(Client(str(number)), turns)
        for _ in range(4):
            iterations.submit(flow, number, BUDGET)
    await wait_all_tasks_blocked()
    assert max(len(steps) for steps in iterations.steps[1:]) == 4
    assert iterations.order == [*range(200)] * 4


@pytest.mark.parametrize("seed", range(20))
async def test_every_step_runs_once_and_in_its_connections_order_while_users_change(turns, iterations, seed):
    random = Random(seed)
    clients = [Client(str(number)) for number in range(3)]
    flows = [Flow(random.choice(clients), turns) for _ in range(6)]
    submitted, done = defaultdict(list), defaultdict(list)

    def step(flow, number):
        if random.random() < 0.1:
            flow.client = random.choice(clients)
        flow.charge(random.choice([0, STEP_COST, BUDGET // 2, BUDGET * 30]))
        if random.random() < 0.2:  # it is interrupted
            flow.defer(partial(step, flow, number), first=True)
        else:
            done[flow].append(number)

    for number in range(500):
        flow = random.choice(flows)
        submitted[flow].append(number)
        if flow.take_turn(STEP_COST):
            step(flow, number)
        else:
            flow.defer(partial(step, flow, number))
        if random.random() < 0.1:  # by a call in a task
            random.choice(flows).client = random.choice(clients)
        for _ in range(random.choice([0, 0, 1, 20])):
            await trio.lowlevel.checkpoint()
    await wait_all_tasks_blocked()
    assert done == submitted
    assert all(flow.waiting_since is None and flow.take_turn(0) for flow in flows)


async def hold(lock, flow, name, order, times=1):
    current_flow.set(flow)
    for _ in range(times):
        async with lock:
            order.append(name)
            await trio.sleep(1)


@pytest.mark.parametrize("connections", [1, 50])
async def test_a_client_gets_every_second_turn_at_a_lock_however_many_tasks_another_has(
    autojump_clock, turns, connections
):
    lock, order, heavy = FairLock(), [], Client("heavy")
    async with trio.open_nursery() as nursery:
        for flow in [Flow(heavy, turns) for _ in range(connections)] * (50 // connections):
            nursery.start_soon(hold, lock, flow, "heavy", order)
        await wait_all_tasks_blocked()
        nursery.start_soon(hold, lock, Flow(Client("light"), turns), "light", order, 3)
    assert order == ["heavy", "light"] * 3 + ["heavy"] * 47


async def test_the_connections_of_one_client_take_turns_at_a_lock(autojump_clock, turns):
    lock, order, client = FairLock(), [], Client("shared")
    heavy = Flow(client, turns)
    async with trio.open_nursery() as nursery:
        for _ in range(50):
            nursery.start_soon(hold, lock, heavy, "heavy", order)
        await wait_all_tasks_blocked()
        nursery.start_soon(hold, lock, Flow(client, turns), "light", order)
    assert order.index("light") == 2


@pytest.mark.parametrize("seed", range(10))
async def test_cancellations_neither_lose_nor_add_places_in_a_lock(autojump_clock, turns, seed):
    random, lock, holders, counts = Random(seed), FairLock(3), set(), []
    clients = [Client(str(number)) for number in range(3)]
    flows = [Flow(random.choice(clients), turns) for _ in range(6)]

    async def use(patience):
        current_flow.set(flow := random.choice(flows))
        with trio.move_on_after(patience):
            async with lock:
                holders.add(task := trio.lowlevel.current_task())
                counts.append(len(holders))
                flow.client = random.choice(clients)
                try:
                    await trio.sleep(1)
                finally:
                    holders.remove(task)

    for patiences in ([random.randrange(20) for _ in range(100)], [100] * 10):
        counts.clear()
        async with trio.open_nursery() as nursery:
            for patience in patiences:
                nursery.start_soon(use, patience)
        assert max(counts) == 3
    assert len(counts) == 10
