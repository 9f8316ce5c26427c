"""The table of benchmarks, by name, in the order of the page."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from bench import catch_up, clients, durability, failover, grpc, keys, layers, scale, waits, workloads
from bench.load import LOADS, measure_members
from bench.options import Options


class Piece(NamedTuple):
    """One part of a run, with figures and a section of the page of its own."""

    name: str
    what: str
    measure: Callable[[Options], dict[str, Any]]
    page: Callable[[dict[str, Any]], str]


PIECES = (
    Piece("workloads", "Kubernetes, registry and lock traffic over gRPC with TLS", workloads.measure, workloads.page),
    Piece(
        "load",
        "one member under load: puts, ranges, transactions, leases",
        partial(measure_members, "load"),
        LOADS["load"].page,
    ),
    Piece("three", "three members under load, through the leader", LOADS["three"].measure, LOADS["three"].page),
    Piece("watch", "watch: fan-out, latency, many watchers", LOADS["watch"].measure, LOADS["watch"].page),
    Piece("large", "large values", LOADS["large"].measure, LOADS["large"].page),
    Piece(
        "neighbours",
        "a busy neighbour on each processor",
        partial(measure_members, "neighbours"),
        LOADS["neighbours"].page,
    ),
    Piece("quota", "half a processor for each member", partial(measure_members, "quota"), LOADS["quota"].page),
    Piece("auth", "with auth on, as a user who is not root", LOADS["auth"].measure, LOADS["auth"].page),
    Piece("grpc", "over gRPC, by etcd's own benchmark tool", grpc.measure, grpc.page),
    Piece("clients", "the library beside other Python clients", clients.measure, clients.page),
    Piece("keys", "many keys: memory, start-up time, sizes on disk", keys.measure, keys.page),
    Piece("scale", "many leases, watchers and keys: what each costs", scale.measure, scale.page),
    Piece("waits", "how long others wait while one large request runs", waits.measure, waits.page),
    Piece("failover", "time without a leader after kill -9", failover.measure, failover.page),
    Piece("catch-up", "a follower that was away", catch_up.measure, catch_up.page),
    Piece("layers", "CPU time of an operation by layer", layers.measure, layers.page),
    Piece("durability", "what was acknowledged survives", durability.measure, durability.page),
)


def piece_of(name: str) -> Piece:
    """The piece of that name."""
    return next(piece for piece in PIECES if piece.name == name)
