"""Whatever one client floods a member with, another client's calls wait for a bounded amount of work.

Each `heavy` flood of `bench stress`, over gRPC and JSON and on 1 and 100 connections, meets another client's put, get,
list and call of the flood's own kind. Members run on real sockets, one event loop iteration at a time. Further cases
turn off the budget, the write window and the round-robin lock, and must exceed the bound.

The work is counted by Python's profiler, so the bounds do not rely on the costs that the member itself assigns.
"""

import select
from contextvars import ContextVar

import pytest

from bench.floods.connections import Call, JsonConnection
from bench.floods.traffic import FLOODS, GET, PUT, Flood
from tests.bench.flooded import PROTOCOLS, Wait, stepped_cluster
from trioetcd.api import messages as m
from trioetcd.node.consensus import waiting_writes
from trioetcd.scheduling.fairness import flows, lock

BOUND = Wait(function_calls=500_000, iterations=100, password_checks=8, handshake_steps=40)
"""For each member. Without turns, a flood of 100 connections exceeds at least one of these."""

LIST = Call(m.RangeRequest(b"/objects/", b"/objects0", limit=1_200))
"""Needs several slices even when it is cached, so it waits for several turns."""

CELLS = [
    (name, protocol, connections)
    for name, flood in FLOODS.items()
    for protocol in PROTOCOLS
    for connections in ((100,) if flood.needs_handshakes else (1, 100))
]


def count_waits(folder, name, calls, *, protocol="grpc", size=100, connections=100, members=1):
    """Return the wait of each light call. `calls` has its protocol and its name."""
    flood = FLOODS[name]
    kinds = {"put": PUT, "get": GET, "list": LIST, "own": flood.light if name == "logins" else flood.call}
    with stepped_cluster(folder, members) as cluster:
        light = {
            (wire, kind): cluster.open_light(wire, kinds[kind], is_tls=kind == "own" and flood.needs_handshakes)
            for wire, kind in calls
        }
        heavy = cluster.flood(PROTOCOLS[protocol], flood, size=size, connections=connections)
        waits = {call: cluster.count_wait(connection) for call, connection in light.items()}
        cluster.wait_for_success(heavy)
    return waits


def excesses(waits):
    return {
        (*call, measure): count
        for call, wait in waits.items()
        for measure, count, bound in zip(Wait._fields, wait, BOUND, strict=True)
        if count > bound
    }


@pytest.mark.skipif(not hasattr(select, "epoll"), reason="this system has no epoll")
@pytest.mark.parametrize(("name", "protocol", "connections"), CELLS)
def test_a_light_client_waits_for_a_bounded_amount_of_work(tmp_path, name, protocol, connections):
    calls = [(wire, kind) for wire in PROTOCOLS for kind in ("put", "get", "list", "own")]
    assert excesses(count_waits(tmp_path, name, calls, protocol=protocol, connections=connections)) == {}


@pytest.mark.parametrize("connections", [1, 100])
def test_costly_transactions_at_a_follower_do_not_hold_up_the_leader(tmp_path, connections):
    calls = [("grpc", "get"), ("grpc", "put")]
    assert excesses(count_waits(tmp_path, "txns", calls, connections=connections, members=3)) == {}


class Scraper(JsonConnection):
    def _queue(self, calls):
        self._output += b"GET /metrics HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n" * calls


@pytest.mark.parametrize(
    ("kind", "call"),
    [
        pytest.param(PROTOCOLS["grpc"], Call(m.LeaseLeasesRequest()), id="leases"),
        pytest.param(PROTOCOLS["grpc"], Call(m.LeaseTimeToLiveRequest(1, keys=True)), id="keys of a lease"),
        pytest.param(Scraper, GET, id="metrics"),
    ],
)
def test_large_responses_that_are_not_sliced_wait_for_their_turn(tmp_path, kind, call):
    with stepped_cluster(tmp_path) as cluster:
        traffic, heavy = cluster.traffic, cluster.traffic.heavy(cluster.ports[0])
        for number in range(1, 501):
            traffic.post(heavy, Call(m.LeaseGrantRequest(TTL=600, ID=number)))
            traffic.post(heavy, Call(m.PutRequest(b"/leased/%d" % number, lease=1)))
        light = cluster.open_light("grpc", LIST)
        flood = cluster.flood(kind, Flood(call, 1, LIST), size=100, connections=100)
        assert excesses({("grpc", "list"): cluster.count_wait(light)}) == {}
        cluster.wait_for_success(flood)


@pytest.mark.parametrize(
    ("module", "attribute", "value", "name", "kind", "measure"),
    [
        pytest.param(flows, "BUDGET", 1 << 40, "reads", "list", "function_calls", id="budget"),
        pytest.param(waiting_writes, "WINDOW_COST", 1 << 40, "txns", "put", "function_calls", id="window"),
        pytest.param(
            lock, "current_flow", ContextVar("one", default=flows.OWN), "lists", "list", "iterations", id="slices"
        ),
        pytest.param(
            lock,
            "current_flow",
            ContextVar("one", default=flows.OWN),
            "logins",
            "own",
            "password_checks",
            id="passwords",
        ),
    ],
)
def test_the_bound_is_exceeded_without_each_mechanism(
    tmp_path, monkeypatch, module, attribute, value, name, kind, measure
):
    monkeypatch.setattr(module, attribute, value)
    size = 10 if name == "txns" else 100  # the light put would wait for all 1,000 transactions, which takes long
    waits = count_waits(tmp_path, name, [("grpc", kind)], size=size, connections=size)
    assert ("grpc", kind, measure) in excesses(waits)
