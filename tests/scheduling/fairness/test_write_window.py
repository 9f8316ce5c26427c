"""Each client's share of the log and of the queue of waiting writes."""

from collections import Counter, defaultdict
from itertools import count
from random import Random

import pytest
import trio

from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.node.consensus.proposals import RESERVED_REQUESTS, WAITING_REQUESTS_MAX, Proposals
from trioetcd.node.consensus.waiting_writes import WINDOW_COST
from trioetcd.scheduling.fairness.flows import OWN, Client, Flow
from trioetcd.scheduling.fairness.turns import Turns
from trioetcd.scheduling.waiters import Parked, Signal
from trioetcd.storage.requests import RaftRequest


@pytest.fixture
async def proposals():
    """A put costs as much as its lease ID."""
    return Proposals(
        next_id=count(1).__next__,
        work=Signal(),
        clock=trio.current_time,
        timeout_seconds=7,
        probe_seconds=1,
        request_bytes_max=1 << 20,
        cost_of=lambda op: op.lease,
        explain_timeout=lambda _: ApiError.of(ErrorKind.TIMEOUT),
    )


def connect(client):
    return Flow(client, Turns())


def offer(proposals, flow, times=1, *, cost=1, key=b""):
    """Return the number of writes that were accepted."""
    accepted = 0
    for _ in range(times):
        waiter = Parked()
        waiter.flow = flow
        try:
            proposals.enqueue(RaftRequest(m.PutRequest(key=key, lease=cost)), waiter)
        except ApiError as error:
            if error != ApiError.of(ErrorKind.REQUEST_TOO_MANY_REQUESTS):
                raise
        else:
            accepted += 1
    return accepted


def take_all(proposals, term=1):
    return list(iter(lambda: proposals.take_batch(term), None))


def writers(batches):
    return Counter(waiter.flow.client.name for batch in batches for waiter in batch.waiters)


@pytest.mark.parametrize("connections", [1, 100])
async def test_a_light_write_passes_the_writes_beyond_a_heavy_clients_window(proposals, connections):
    heavy = Client("heavy")
    for _ in range(connections):
        offer(proposals, connect(heavy), 1000 // connections, cost=WINDOW_COST // 32)
    first = take_all(proposals)
    assert [len(batch.waiters) for batch in first] == [8] * 4, "several entries keep replication and apply both busy"
    offer(proposals, connect(Client("light")))
    assert writers(take_all(proposals)) == {"light": 1}
    proposals.resolve(first[0].id, [None] * 8)
    assert writers(take_all(proposals)) == {"heavy": 8}


async def test_a_write_that_costs_more_than_the_window_is_proposed_alone(proposals):
    offer(proposals, connect(Client("heavy")), 2, cost=10 * WINDOW_COST)
    assert writers(take_all(proposals)) == {"heavy": 1}


async def test_the_members_own_writes_have_no_window(proposals):
    offer(proposals, OWN, 5, cost=WINDOW_COST)
    assert writers(take_all(proposals)).total() == 5


@pytest.mark.parametrize("connections", [1, 100, 6000])
async def test_floods_leave_places_in_the_queue_for_a_light_client(proposals, connections):
    for name in range(5):
        heavy = Client(str(name))
        flows = [connect(heavy) for _ in range(connections)]
        accepted = sum(offer(proposals, flow, 6000 // connections) for flow in flows)
        assert name or accepted >= WAITING_REQUESTS_MAX - RESERVED_REQUESTS
    assert offer(proposals, connect(Client("light")), 5) == 5


async def test_too_many_waiting_bytes_refuse_only_the_clients_that_have_writes_waiting(proposals):
    heavy = Client("heavy")
    offer(proposals, connect(heavy))
    proposals.note_unapplied(0, is_crowded=True)
    assert (offer(proposals, connect(heavy), 3), offer(proposals, connect(Client("light")), 3)) == (0, 1)


@pytest.mark.parametrize("seed", range(20))
async def test_every_write_is_applied_once_and_in_order_while_leaders_and_users_change(mock_clock, proposals, seed):
    random, term, log = Random(seed), 1, []
    clients = [Client(str(number)) for number in range(3)]
    flows = [connect(random.choice(clients)) for _ in range(5)]
    submitted, applied = defaultdict(list), defaultdict(list)

    def apply_next():
        batch = log.pop(0)
        for request, waiter in zip(batch.requests, batch.waiters, strict=True):
            applied[waiter.flow].append(request.op.key)
        proposals.resolve(batch.id, [None] * len(batch.waiters))

    for number in range(300):
        flow = random.choice(flows)
        submitted[flow].append(b"%d" % number)
        assert offer(proposals, flow, cost=random.choice([1, WINDOW_COST // 5, WINDOW_COST]), key=submitted[flow][-1])
        mock_clock.jump(random.choice([0, 0.001]))
        if random.random() < 0.1:
            flow.client = random.choice(clients)
        if random.random() < 0.5:
            log += take_all(proposals, term)
        if log and random.random() < 0.3:
            apply_next()
        if random.random() < 0.03:
            log, term = [], term + 1
            proposals.note_applied_term(term)
    while log := log + take_all(proposals, term):
        apply_next()
    assert applied == submitted
    assert proposals.status() == (0, 0, 0)
    offer(proposals, flows[0], 8, cost=WINDOW_COST // 4)
    assert writers(take_all(proposals, term)).total() == 4, "the window is intact"
