"""The registry of benchmarks, in report order."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from bench import (
    catch_up,
    clients,
    durability,
    failover,
    fixtures,
    grpc,
    keys,
    layers,
    rewrite,
    scale,
    standby,
    waits,
    workloads,
)
from bench.load import LOADS, measure_members
from bench.options import Options


class Piece(NamedTuple):
    """A benchmark: `measure` returns JSON-compatible results, and `page` formats them as Markdown."""

    name: str
    what: str
    measure: Callable[[Options], dict[str, Any]]
    page: Callable[[dict[str, Any]], str]


PIECES = (
    Piece("workloads", "Kubernetes, registry and lock traffic over gRPC with TLS", workloads.measure, workloads.page),
    Piece(
        "load",
        "JSON API on one member: puts, ranges, transactions, leases",
        partial(measure_members, "load"),
        LOADS["load"].page,
    ),
    Piece("three", "JSON API on three members, through the leader", LOADS["three"].measure, LOADS["three"].page),
    Piece("watch", "JSON watches: fan-out, latency, many watchers", LOADS["watch"].measure, LOADS["watch"].page),
    Piece("large", "JSON API with large values", LOADS["large"].measure, LOADS["large"].page),
    Piece(
        "neighbours",
        "JSON API with a busy process on every CPU",
        partial(measure_members, "neighbours"),
        LOADS["neighbours"].page,
    ),
    Piece(
        "quota",
        "JSON API with a quota of half a CPU per member",
        partial(measure_members, "quota"),
        LOADS["quota"].page,
    ),
    Piece("auth", "JSON API with authentication, as a non-root user", LOADS["auth"].measure, LOADS["auth"].page),
    Piece("grpc", "gRPC with etcd's own benchmark tool", grpc.measure, grpc.page),
    Piece("clients", "the client library compared with other Python clients", clients.measure, clients.page),
    Piece("fixtures", "the pytest fixtures compared with three etcd processes", fixtures.measure, fixtures.page),
    Piece("keys", "many keys: memory, startup time, disk use", keys.measure, keys.page),
    Piece("rewrite", "rewriting and compacting: bytes written, disk use, pauses", rewrite.measure, rewrite.page),
    Piece("scale", "cost per lease, watcher and key", scale.measure, scale.page),
    Piece("waits", "latency of other clients during one large request", waits.measure, waits.page),
    Piece("failover", "time without a leader after kill -9", failover.measure, failover.page),
    Piece("catch-up", "time for a restarted follower to catch up", catch_up.measure, catch_up.page),
    Piece("standby", "lag of a standby of etcd, and the write pause at promotion", standby.measure, standby.page),
    Piece("layers", "CPU time per operation, by layer", layers.measure, layers.page),
    Piece("durability", "survival of acknowledged writes after crashes", durability.measure, durability.page),
)


def piece_of(name: str) -> Piece:
    return next(piece for piece in PIECES if piece.name == name)
