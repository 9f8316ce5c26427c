"""Synthetic workloads for the JSON API."""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

from bench import requests

REQUESTS_MADE = 20_000  # Replayed in a loop. About 10 MB, so that CPU caches do not inflate the results.


def _nothing() -> list[bytes]:
    return []


@dataclass(frozen=True, kw_only=True)
class RequestWorkload:
    """A closed-loop workload: each connection sends its next request when the previous one completes.

    `connections` lists the default connection counts. `prepare` returns requests to send once before measuring.
    """

    name: str
    what: str
    make: Callable[[random.Random], bytes]
    made: int = REQUESTS_MADE
    connections: tuple[int, ...] = (64,)
    prepare: Callable[[], list[bytes]] = field(default=_nothing)

    def requests(self, seed: int = 1) -> list[bytes]:
        """Generate the requests. The fixed seed gives both servers the same ones."""
        rng = random.Random(seed)
        return [self.make(rng) for _ in range(self.made)]


@dataclass(frozen=True, kw_only=True)
class WatchWorkload:
    """Watch streams and the puts that trigger their events. A put rate of 0 means unthrottled.

    All watchers share one key unless `keys_apart` is set.
    """

    name: str
    what: str
    watchers: int
    puts_per_second: int = 0
    streams: int = 0  # 0 means one stream per watcher.
    keys_apart: bool = False
    writers: int = 4

    @property
    def watched_keys(self) -> list[bytes]:
        """The key of each watcher."""
        return [requests.present_key(number if self.keys_apart else 0) for number in range(self.watchers)]


Workload = RequestWorkload | WatchWorkload

KIB, MIB = 1 << 10, 1 << 20
CURVE = (1, 16, 64, 256, 1000)

WORKLOADS: tuple[Workload, ...] = (
    RequestWorkload(
        name="put", what="put, 256-byte values, random 8-byte keys", make=requests.random_put, connections=CURVE
    ),
    RequestWorkload(name="range", what="range of one key, linearizable", make=requests.one_key, connections=CURVE),
    RequestWorkload(
        name="range-serializable", what="range of one key, serializable", make=requests.one_key_serializable
    ),
    RequestWorkload(name="range-100", what="range of 100 keys, linearizable", make=requests.hundred_keys, made=900),
    RequestWorkload(name="mixed", what="90% ranges, 10% puts", make=requests.mixed),
    RequestWorkload(name="txn", what="transaction: compare, put, range", make=requests.transaction),
    RequestWorkload(name="delete", what="delete of mostly absent keys", make=requests.random_delete),
    RequestWorkload(name="lease-grant", what="lease grant", make=requests.random_lease_grant, made=100),
    RequestWorkload(name="lease-keep-alive", what="keep-alive for one of 1,000 leases", make=requests.keep_alive),
    RequestWorkload(
        name="put-64k",
        what="put, 64 KiB values",
        make=partial(requests.large_put, 64 * KIB),
        made=100,
        connections=(16,),
    ),
    RequestWorkload(
        name="range-64k",
        what="range of one key of 64 KiB, linearizable",
        make=requests.large_range,
        made=100,
        connections=(16,),
        prepare=partial(requests.large_keys, 64 * KIB),
    ),
    RequestWorkload(
        name="put-1m", what="put, 1 MiB values", make=partial(requests.large_put, MIB), made=16, connections=(4,)
    ),
    RequestWorkload(
        name="range-1m",
        what="range of one key of 1 MiB, linearizable",
        make=requests.large_range,
        made=100,
        connections=(4,),
        prepare=partial(requests.large_keys, MIB),
    ),
    WatchWorkload(name="watch", what="events from unthrottled puts, 100 watchers", watchers=100),
    WatchWorkload(name="watch-1000", what="events from unthrottled puts, 1000 watchers", watchers=1000),
    WatchWorkload(name="watch-latency", what="100 puts/s delivered to 100 watchers", watchers=100, puts_per_second=100),
    WatchWorkload(
        name="watch-10000",
        what="events from unthrottled puts to 10,000 watchers of 10,000 keys, 100 per stream",
        watchers=10_000,
        streams=100,
        keys_apart=True,
        writers=64,
    ),
)


def workload_of(name: str) -> Workload:
    return next(workload for workload in WORKLOADS if workload.name == name)
